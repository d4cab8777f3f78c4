"""What panmesh can see of a learner's network: its head, its classes, and its site's profile.

It sees these wherever it calls the module itself, also if the user's code trains or scores it.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import accumulate
from operator import attrgetter, methodcaller
from typing import Any, Protocol, TypeVar, runtime_checkable

from peer.base.profile import Profile
from peer.learning.learner import Entry, Learner, Proxy, innermost
from peer.plan.catalog import HEAD

Item = TypeVar("Item")


@runtime_checkable
class Transparent(Protocol):
    """A learner that calls its module itself. `classes` is 0 unless each sample has one class."""

    classes: int

    def groups(self) -> dict[str, list[str]]:
        """Return the tensors that each word of training.personal stands for."""
        ...

    def profile(self) -> Profile | None:
        """Return the profile of the site's training samples on w_0, if they give one."""
        ...


def head_of(learner: Learner) -> list[slice]:
    """Return where a learner's vector has its last layer. If that is not known, all of it is."""
    if (head := _head_entries(learner)) is None:
        return [slice(None)]
    entries = learner.manifest.entries
    ends = zip(entries, accumulate(entry.size for entry in entries), strict=True)
    return [slice(end - entry.size, end) for entry, end in ends if entry in head]


def classes_of(learner: Learner) -> int:
    """Return the number of classes if each tensor of the head has a row for each, 1 for another
    classifier, and 0 if the learner is not known to classify."""
    classes: int = _seen(learner, attrgetter("classes")) or 0
    rows = {entry.shape[:1] for entry in _head_entries(learner) or ()}
    return classes if rows == {(classes,)} else min(classes, 1)


def profile_of(learner: Learner) -> Profile | None:
    """Return the profile of a learner's site, if it gives one."""
    return _seen(learner, methodcaller("profile"))


def _head_entries(learner: Learner) -> list[Entry] | None:
    """Return the tensors of the head that are in the vector; None if the head is not known."""
    names = (_seen(learner, methodcaller("groups")) or {}).get(HEAD)
    return [entry for entry in learner.manifest.entries if entry.name in names] if names else None


def _seen(learner: Any, look: Callable[[Transparent], Item]) -> Item | None:
    if isinstance(learner, Proxy):
        return learner.at_learner(_seen, look)
    inner = innermost(learner)
    return look(inner) if isinstance(inner, Transparent) else None
