"""Hands a peer's finished rounds to the bootstrap node, the program, and whoever else watches."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random

from peer.joining.errands import Conclusions
from peer.joining.joining import Joining
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_figures import verdict_in
from peer.network.wire.coding import split
from peer.network.wire.fields import MAX_UPDATES
from peer.network.wire.messages import Conclusion, Observe, Observed, Response
from peer.plan import Plan
from peer.rounds.live.context import PeerContext
from peer.rounds.result import Result
from peer.storage.recorder import Recorder

LAST_LOOK = 3.0
"""Seconds that an observed peer stays for its verdict: observers ask once a second."""


class Reporter:
    """Reports the rounds of one start of a peer. `on_round` is that of `Peer`."""

    def __init__(
        self, joining: Joining, on_round: Callable[[Plan, MetricRow], None] | None
    ) -> None:
        self._joining = joining
        self._on_round = on_round
        self._conclusions = Conclusions(joining.transport, joining.settings.bootstrap)
        self._is_observed = False

    async def run(self) -> None:
        """Bring the verdicts to the bootstrap nodes until cancelled."""
        await self._conclusions.run()

    async def end(self, result: Result) -> None:
        """Give the nodes and the observers their chance to get the last verdict."""
        await self._conclusions.tell()
        if self._is_observed and result.scores.verdict is not None:
            await asyncio.sleep(LAST_LOOK)

    def report(self, recorder: Recorder, row: MetricRow) -> None:
        """Pass on the row of a round whose checkpoint is written."""
        if names := self._joining.names:
            recorder.rename(names)
        plan = recorder.plan
        if recorder.last and (found := verdict_in(plan, *recorder.last)) is not None:
            partners = found.partners or ()
            if len(partners) > MAX_UPDATES:
                # If all named the first ones, nobody would seem to keep the last ones.
                partners = tuple(sorted(Random(row.index).sample(partners, MAX_UPDATES)))
            if not plan.hides_scores:
                told = Conclusion(round=row.t, verdict=found.verdict, partners=partners)
                self._conclusions.add(told)
            # Whoever gets the row alone must know whether the peer has learned with nobody.
            row = row.model_copy(update={"verdict": found.verdict})
        if row.overall is not None:
            self._conclusions.add(Conclusion(round=row.t, overall=row.overall))
        if self._on_round is not None:
            self._on_round(plan, row)
        self._joining.report(plan, row)

    def observe(self, context: PeerContext, request: Observe) -> Response:
        """Answer an observer with the journal's lines that it lacks."""
        self._is_observed = True
        lines = context.recorder.journal.after(request.after)
        left_out = tuple(context.swarm.left_out()[:MAX_UPDATES])
        return Observed(index=context.index, size=len(lines), left_out=left_out), split(lines)
