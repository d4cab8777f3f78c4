"""What a round asks of some built-in matchers beyond `Matcher`, so that it need name none of them.

A matcher shows an ability by having its attributes. A method of one's own needs none of them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol, TypeGuard

import numpy as np
import numpy.typing as npt

from peer.base.blocks import Sliced
from peer.base.contrast import Contrast
from peer.base.profile import Profile
from peer.matching.accounts import Account
from peer.matching.base import Matcher, PulledModels, Vector
from peer.plan import Plan

Arrays = dict[str, npt.NDArray[Any]]
Mixer = Callable[[Sequence[int], Collection[int]], Vector]
"""Returns the mean [e] of some pulled networks, whose head is the mean of those in a bag."""


@dataclass(frozen=True)
class Networks:
    """`PulledModels.model` with what the round knows of these networks. It is no further field of
    `PulledModels`, since users' methods may unpack its five.

    `values` gives a peer's model as the round holds it, of which slices cost little memory.
    `trainable` is the number of a vector's first values that are weights; None for all. The round
    will average by `mixer`; without one, only whole networks are shared. `contrast` compares a
    model [e] with a rival [e], on the round's training samples or on those that are held out.
    `head` is where a vector has its last layer, if that is known. Losses that `read_statistics`
    depend on the values behind the weights, whereas panmesh's own measure takes these anew.
    `fixed_losses` of a model are the same in every call of a round. `initial` is w_0 [e], and
    `samples` are the numbers of training samples by peer. The models of the peers that have a
    renaming are renamed already; `as_sent` is the mean of some peers' models before that.
    """

    values: Callable[[int], Sliced]
    trainable: int | None = None
    mixer: Mixer | None = None
    contrast: Callable[[Vector, Vector, bool], Contrast] | None = None
    head: Sequence[slice] = ()
    read_statistics: bool = False
    fixed_losses: bool = False
    initial: Vector | None = None
    samples: Mapping[int, int] = field(default_factory=dict)
    as_sent: Callable[[Sequence[int]], Vector] | None = None

    def __call__(self, j: int) -> Vector:
        """Return the model [e] of peer j."""
        model = self.values(j)
        return model if isinstance(model, np.ndarray) else model[:]

    @staticmethod
    def of(pulled: PulledModels) -> Networks:
        """Return the networks that were pulled, of which the round may have told nothing more."""
        return pulled.model if isinstance(pulled.model, Networks) else Networks(pulled.model)


class Descriptions(Protocol):
    """What a round can tell a `GroupingMatcher` of its own site. Each answer costs some work."""

    def profile(self) -> Profile | None:
        """Return the site's profile; None if panmesh cannot see its classes, or they are small."""
        ...

    def update(self) -> npt.NDArray[np.float16] | None:
        """Return the values of the round's update that an account has; None if they are zeros."""
        ...

    def classes(self) -> int:
        """Return the number of classes if the head has a row for each, 1 for other classifiers,
        and 0 if the learner is not known to classify."""
        ...


class GroupingMatcher(Matcher, Protocol):
    """Tests which peers it pays to leave. Its `weigh` gets `Networks`, and may choose peers outside
    its bag: the round takes the bodies of their networks, but not the heads."""

    @property
    def apart(self) -> frozenset[int]:
        """The peers that a search has tested, and left out of the bag."""
        ...

    @property
    def damping(self) -> Mapping[int, float]:
        """Factors below 1 for the weights that some of the chosen networks have in the mean."""
        ...

    @property
    def renamings(self) -> Mapping[int, Mapping[int, int]]:
        """By peer, the labels that it gives to some of this site's classes. The round puts the rows
        of these peers' heads into this site's order."""
        ...

    @property
    def is_unlike_all(self) -> bool:
        """Whether the peer has no partner, and had none in most rounds. Its federated model is then
        only a worse way of training alone, and is left out of its ensemble."""
        ...

    @property
    def heads(self) -> frozenset[int]:
        """The peers whose heads count: the bag, and those with a renaming that do no harm."""
        ...

    @property
    def differ(self) -> str | None:
        """What seems to set the other groups apart: "labels", "inputs" or "both"; if known."""
        ...

    def conferees(self, t: int, known: Sequence[int], rng: np.random.Generator) -> list[int]:
        """Return the known peers whose accounts round t hears."""
        ...

    def account(self, t: int, site: Descriptions) -> Account:
        """Return what the peer tells the others, once it has trained in round t."""
        ...

    def confer(self, t: int, accounts: Mapping[int, Account]) -> None:
        """Take in the others' accounts of round t, between `account` and `settle`."""
        ...

    def search_next(self) -> None:
        """Search in the next round. The round calls this when the peer has missed rounds."""
        ...


class SummingMatcher(Matcher, Protocol):
    """Chooses nobody, since only masked sums leave its peer. Its bag is the other members of the
    last mean of all networks, which was taken in round `averaged`; that is 0 before the first."""

    averaged: int

    def note_mean(self, t: int, members: Sequence[int]) -> None:
        """Note the members of the mean of round t."""
        ...


class Mixed(NamedTuple):
    """What an algorithm has made of a round: the trained weights [trainable] of its `model`, None
    if they are of no use, and the `weights` by peer if that is a weighted mean."""

    model: Vector | None
    weights: dict[int, float] | None
    diverged: bool


class AlgorithmMatcher(Matcher, Protocol):
    """Runs a user's algorithm, which sends its own messages and mixes them itself. `saved` is its
    state between two rounds. `peer.algorithms.host` has the contracts."""

    saved: Arrays

    def meet(self, t: int, known: Sequence[int], takers: Sequence[int]) -> list[int]:
        """Begin round t, and return the senders."""
        ...

    def messages(
        self, plan: Plan, learner: Any, before: Vector, trained: Vector
    ) -> dict[int, Arrays]:
        """Return the round's messages by receiver."""
        ...

    def unreadable(self, plan: Plan, received: Mapping[int, Arrays]) -> dict[int, str]:
        """Return the errors, by sender, of the messages that the algorithm cannot read."""
        ...

    def mix(self, plan: Plan, received: Mapping[int, Arrays]) -> Mixed:
        """End the round with the messages that have arrived."""
        ...

    def resume(self, saved: Arrays) -> None:
        """Go on from what was `saved`."""
        ...


def runs_algorithm(matcher: Matcher) -> TypeGuard[AlgorithmMatcher]:
    """Tell whether a matcher is an `AlgorithmMatcher`."""
    return all(hasattr(matcher, name) for name in ("meet", "messages", "unreadable"))


def seeks_groups(matcher: Matcher) -> TypeGuard[GroupingMatcher]:
    """Tell whether a matcher is a `GroupingMatcher`."""
    return hasattr(matcher, "search_next") and hasattr(matcher, "apart")


def takes_sums(matcher: Matcher) -> TypeGuard[SummingMatcher]:
    """Tell whether a matcher is a `SummingMatcher`."""
    return hasattr(matcher, "note_mean")


def needs_nobody(matcher: Matcher) -> bool:
    """Tell whether a matcher never names another peer, so that its peer need not keep pace."""
    return getattr(matcher, "never_exchanges", False)
