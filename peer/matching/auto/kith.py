"""`kith`: a method of panmesh's own. The bag is everybody who learns in the same direction.

Peer i reads the directory of sketches, and corrects the cosines of all h for each peer's noise
(`peer.matching.auto.direction`). A peer that is similar enough joins the bag B_i.
Peer i averages with k random members. There are no stages, and no number of clusters is needed.

h remembers the whole past, so it cannot show that a peer's data have changed. Losses show it: the
members' models suddenly fit badly. The peer then tries the models of strangers, and takes over one
that is far better. Its h is now that of the new cluster.

The defaults (outer momentum, gate, merging, quantisation) are in `peer.plan.methods`.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from peer.matching.base import Choice, Evidence, MatcherSettings, PulledModels
from peer.matching.common import BaseMatcher, Round
from peer.matching.indices import Without, among
from peer.matching.registry import method
from peer.matching.selection import check_keys, draw, read_count, read_scores

ENTER = 0.9
"""[choice] A peer joins from this corrected cosine on. It is about 1 within a cluster, and was 0.8
at most between clusters."""
ENTER_SMALL = 0.85
"""[choice] The same while the bag has fewer than k members. A noisy peer then learns from its
cluster first, and the cluster takes it in later. If it is wrong, it cannot join two clusters."""
LEAVE = 0.8
"""[choice] A member leaves when its average over rounds is below this."""
MEMORY = 0.7
"""[choice] Weight of the average so far. A model that learns late differs for a few rounds from its
cluster; without memory it was left out for good."""
HEARD = 128
"""[choice] Sketches heard a round at most: the correction needs some of every cluster, not all."""
INTERVAL = 5
"""[choice] A peer checks its bag, by the directory and by losses, in every so many rounds. At the
start and after a warning sign it checks in so many rounds in a row."""
RISE, MARGIN = 2.0, 0.3
"""[choice] A loss is far above another when it exceeds RISE times that one plus MARGIN nats."""
SEARCHES = 6
"""[choice] A peer tries strangers after each of so many alarms in a row. Later it tries when their
number has doubled: some peers have data that no other model serves."""
BETTER = 0.5
"""[choice] A stranger's model is taken over if its loss is below this share of every member's."""
OFTEN = 0.05
"""[choice] A peer whose gate refused all members in more than this share of the rounds has data of
its own kind, such as its own mix of labels. It does not average in the last round."""


@dataclass
class _Counts:
    """Rounds since the last warning sign, alarms in a row, rounds in which all were refused."""

    quiet: int = 0
    alarms: int = 0
    unserved: int = 0


@method("kith")
class Kith(BaseMatcher):
    """Keeps a bag of those whose corrected cosine says that they are of one cluster.

    The notes say whose model the peer took over in this round, if any.
    """

    evidence: ClassVar[Evidence] = Evidence.DIRECTION

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self._likeness: dict[int, float] = {}
        self._counts = _Counts()
        self._checks = False
        self._usual: float | None = None  # the least loss of a member, smoothed

    def hear(self, now: Round) -> list[int]:
        """Return everybody known when a check is due; of many, some of the bag and of all."""
        self._checks = self._counts.quiet < INTERVAL or now.t % INTERVAL == 0
        if not self._checks:
            return []
        if len(now.known) <= HEARD:
            return [*now.known]
        members = draw(among(self._likeness, now.known), HEARD // 4, now.rng)
        return sorted({*members, *draw(now.known, HEARD - len(members), now.rng)})

    def choose(self, now: Round) -> list[int]:
        """Update the bag; return k random members, and l strangers if the peer searches."""
        counts = self._counts
        counts.quiet += 1
        self._update_bag(now.similarities)
        members = among(self._likeness, now.known)
        if not members:
            counts.quiet = 0
            return []
        if now.t == self._settings.rounds and counts.unserved > max(1, OFTEN * now.t):
            return []
        pulled = draw(members, self._settings.k, now.rng)
        searches = 0 < counts.alarms <= SEARCHES or counts.alarms.bit_count() == 1
        if searches and not self._settings.robust:
            pulled += draw(Without(now.known, members), self._settings.l, now.rng)
        return sorted(pulled)

    def _update_bag(self, similarities: Mapping[int, float]) -> None:
        """Let peers join and leave, the most similar first; a peer not heard stays what it was."""
        for j, s in sorted(similarities.items(), key=lambda pair: (-pair[1], pair[0])):
            so_far = self._likeness.pop(j, None)
            mean = s if so_far is None else MEMORY * so_far + (1 - MEMORY) * s
            enter = ENTER if len(self._likeness) >= self._settings.k else ENTER_SMALL
            if s >= enter or (so_far is not None and mean >= LEAVE):
                self._likeness[j] = mean
                if s < LEAVE:
                    self._counts.quiet = 0

    def weigh(self, pulled: PulledModels, rng: np.random.Generator) -> Choice:  # noqa: ARG002
        """Return the members whose models fit, or one stranger whose model the peer takes over."""
        counts = self._counts
        accepted = [j for j in pulled.accepted if j in self._likeness]
        members = accepted + [j for j in pulled.refused if j in self._likeness]
        # With privacy no loss is looked at: epsilon does not cover such choices.
        if self._settings.private or not members or not (self._checks or pulled.refused):
            return Choice(accepted)
        peers = sorted({*members, *pulled.accepted})
        losses = dict(zip(peers, pulled.train_losses([*map(pulled.model, peers)]), strict=True))
        least, best = min(losses[j] for j in members), min(peers, key=losses.__getitem__)
        if losses[best] < BETTER * least:
            self._likeness, self._counts = {best: ENTER}, _Counts()
            self._notes = {"took_over": best}
            return Choice([best], take_over=True)
        counts.alarms = counts.alarms + 1 if self._has_jumped(least) or not accepted else 0
        counts.unserved += not accepted
        fitting = [j for j in members if losses[j] <= RISE * least + MARGIN]
        if counts.alarms or fitting != members:
            counts.quiet = 0
        return Choice([j for j in accepted if j in fitting])

    def _has_jumped(self, loss: float) -> bool:
        """Tell whether the least loss of a member is far above the usual one; else note it."""
        # After a search without success the high loss is the usual one.
        usual = loss if self._usual is None or self._counts.alarms >= SEARCHES else self._usual
        if not math.isfinite(loss) or loss > RISE * usual + MARGIN:
            return True
        self._usual = min(loss, (usual + loss) / 2)
        return False

    @property
    def bag(self) -> frozenset[int]:
        """B_i."""
        return frozenset(self._likeness)

    def state(self) -> dict[str, Any]:
        """Return B_i with each member's mean similarity, the counts of rounds, the usual loss."""
        likeness = [[j, s] for j, s in sorted(self._likeness.items())]
        return {"likeness": likeness, "usual": self._usual, **vars(self._counts)}

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        check_keys(state, "likeness", "usual", *vars(self._counts))
        if not isinstance(usual := state["usual"], float | None):
            raise ValueError(f"{usual!r} is not a loss")
        likeness = read_scores(state["likeness"], self._settings)
        self._counts = _Counts(*(read_count(state[name]) for name in vars(self._counts)))
        self._likeness, self._usual = likeness, usual
