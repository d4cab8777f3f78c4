"""What all matchers have in common, so that each need show only what its paper says."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, NamedTuple

import numpy as np

from peer.matching.base import Evidence, MatcherSettings
from peer.matching.selection import check_keys, check_round

Similarities = Mapping[int, float]
"""s_ij by j."""


class Round(NamedTuple):
    """Round t as one peer sees it: the arguments of `Matcher.settle`, checked.

    `known` is the sorted indices of the others that take part. `similarities` has s_ij of every
    candidate that was heard from; in `hear` it is still empty. All randomness comes from `rng`.
    """

    t: int
    known: Sequence[int]
    similarities: Similarities
    rng: np.random.Generator


class BaseMatcher(ABC):
    """A `Matcher` of which only `choose` is left to write. A matcher need not inherit from it.

    `candidates` and `settle` refuse a round that cannot be, and ask `hear` and `choose`. The
    peer's `MatcherSettings` are `self._settings`. Override what the method has of its own:

    - `evidence` and `hear`, both, to compare with others; by default nobody is heard from.
    - `bag`, which is empty by default.
    - `state` and `restore`, both, if anything is remembered from one round to the next.

    What `choose` puts into the dictionary `self._notes` is the round's `notes`. There is neither
    `weights` nor `weigh`: a method that has them adds them, as any matcher does.
    """

    evidence: ClassVar[Evidence] = Evidence.NONE

    def __init__(self, settings: MatcherSettings) -> None:
        self._settings = settings
        self._notes: dict[str, Any] = {}

    def hear(self, now: Round) -> list[int]:  # noqa: ARG002
        """Return the known peers to hear from, without repetition; by default nobody."""
        return []

    @abstractmethod
    def choose(self, now: Round) -> list[int]:
        """Return the known peers N_i^t to average with, sorted, and update the bag."""

    def candidates(self, t: int, known: Sequence[int], rng: np.random.Generator) -> list[int]:
        """Return the answer of `hear`. Raises ValueError for a round that cannot be."""
        check_round(self._settings, t, known)
        return self.hear(Round(t, known, {}, rng))

    def settle(
        self, t: int, known: Sequence[int], similarities: Similarities, rng: np.random.Generator
    ) -> list[int]:
        """Return the answer of `choose`. Raises ValueError for a round that cannot be."""
        check_round(self._settings, t, known, similarities)
        self._notes = {}  # a new one: the caller may have kept the last round's
        return self.choose(Round(t, known, similarities, rng))

    @property
    def bag(self) -> frozenset[int]:
        """Those this peer takes for its own cluster; by default nobody."""
        return frozenset()

    @property
    def notes(self) -> dict[str, Any]:
        """What the last round has to say for the metrics (JSON-able; may be empty)."""
        return self._notes

    def state(self) -> dict[str, Any]:
        """Return what must survive a restart, JSON-able; by default nothing."""
        return {}

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        check_keys(state)
