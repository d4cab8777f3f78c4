"""How far a federation is, for the log of its bootstrap node, and when it is over."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from statistics import median_low

from bootstrap.registry.peers import Peers
from bootstrap.registry.results import Results
from peer.errors import RefusedError
from peer.metrics.formatting import round_of
from peer.metrics.headline import mean_reported
from peer.network.wire.fields import Reason

log = logging.getLogger(__name__)

RETURN = 60.0
"""Seconds after its start for which a restarted node waits for peers that had finished before."""
FAREWELL = 10.0
"""Seconds for which one that was turned away may come again, before a node ends."""
LAST_CALL = 60.0
"""Seconds after which a node ends, whoever is still there."""
PROGRESS = 10.0
"""Seconds between two lines about how far all are, at least."""
WAITING = 30.0
"""Seconds between two lines about how many are still waited for."""


class Progress:
    """Follows the `peers` to their end. The docstring of `BootstrapNode` explains the rest."""

    def __init__(
        self,
        peers: Peers,
        exit_when_done: bool,
        on_results: Callable[[Results], None] | None,
        clock: Callable[[], float],
    ) -> None:
        self._peers, self._plan, self._results = peers, peers.plan, peers.results
        self._exit_when_done, self._on_results, self._clock = exit_when_done, on_results, clock
        self.is_concluded = False
        self._over_since: float | None = None
        self._return_until = self._turned_away = -math.inf
        self._noted, self._noted_round = clock(), 0

    def begin(self) -> None:
        """Wait for the peers of a federation that had finished before this start, and say so."""
        if self._results.are_complete:
            self._return_until = self._clock() + RETURN
            log.info(
                "the federation %s has finished before; to begin anew, give every node another "
                "--state (containers: docker compose down --volumes); to go on, raise its rounds",
                self._plan.name,
            )

    def note_refusal(self) -> None:
        """Stay a little longer: a peer that was turned away may come again."""
        self._turned_away = self._clock()

    def log_progress(self) -> None:
        """Say now and then who is waited for, or how far those are who are present."""
        now, here = self._clock(), self._peers.here()
        if self.is_concluded or self._results.are_complete:
            return
        waited = [i for i in here if not self._results.has_finished(i)]
        running = [self._peers.registered[i].update.status for i in waited]
        reached = min((status.finished for status in running), default=0)
        if self._plan.pace and running:  # its rounds go on without a slow device
            reached = median_low(status.finished for status in running)
        begun = any(entry.update.status.reached for entry in self._peers.registered.values())
        if not begun and len(here) < self._plan.quorum:
            here = list({*here, *(update.record.index for update in self._peers.roster.present())})
            if now >= self._noted + WAITING and len(here) < self._plan.quorum:
                self._noted = now
                log.info("waiting for peers: %d of %d are here", len(here), self._plan.quorum)
        elif reached > self._noted_round and now >= self._noted + PROGRESS:
            self._noted, self._noted_round = now, reached
            scores = mean_reported(self._plan, running)
            if self._plan.blends and not self._plan.periods.ends(reached):
                scores += " (of the neural networks, not of the models in use)"
            log.info(
                "round %s: %s, %s", round_of(self._plan, reached), self._peers.presence(), scores
            )

    def conclude(self) -> None:
        """Hand over the results once it is over, and those who have finished have left."""
        now, here = self._clock(), self._peers.here()
        if self.is_concluded or not self._results.over(here, now):
            self._over_since = None
            return
        if self._over_since is None:
            self._over_since = now
        if self._sought(here, now) and now < self._over_since + LAST_CALL:
            return
        self.is_concluded = True
        if missing := self._results.missing:
            log.warning(
                "%d of %d peers have not finished, and are gone: %s",
                len(missing),
                len(self._results.indices),
                ", ".join(map(self._plan.name_of, missing)),
            )
        if self._on_results is not None:
            self._on_results(self._results)

    def _sought(self, here: Sequence[int], now: float) -> bool:
        """Return whether anybody is here, or may still come."""
        returning = now < self._return_until and len(self._peers.registered) < len(
            self._results.indices
        )
        return bool(here) or returning or now < self._turned_away + FAREWELL

    def refuse_the_late(self, peer: str) -> None:
        """Raise RefusedError for a new peer when the run is over.

        Nobody is left to learn with, and its index would belong to a peer with a published result.
        A coordinator has a model for newcomers as long as it serves.
        """
        if self._peers.registry.index_of(peer) is not None:
            return
        if self._over_since is not None and self._exit_when_done:
            raise RefusedError(Reason.GONE, "the federation has finished; this node ends")
        if not self._plan.traits.is_central and self._results.are_complete:
            raise RefusedError(
                Reason.GONE,
                "the federation has finished; raise its rounds to go on, or give every node "
                "another --state to begin anew",
            )
