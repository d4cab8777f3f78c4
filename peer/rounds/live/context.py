"""What the rounds of one peer work with, once its sockets, plan and learner are ready."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, replace
from typing import TYPE_CHECKING, Any

from peer.learning.learner import UNTESTED, Learner, Vector, app_in
from peer.learning.training.budget import Budget, SharedBudget
from peer.metrics.headline import headline_of
from peer.network.swarm.swarm import Swarm
from peer.network.transport.transport import Transport
from peer.plan import Plan
from peer.rounds.finisher import Finisher, trained_locally
from peer.rounds.live.hang_watch import HangWatch
from peer.rounds.live.lateness import Lateness
from peer.rounds.live.model_notices import note_missed, note_renewal
from peer.rounds.live.service import Service
from peer.rounds.result import Result
from peer.storage.checkpoint import PeerState
from peer.storage.recorder import Recorder
from peer.storage.state import StateDirectory

if TYPE_CHECKING:
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)

LOOK = 60.0
"""Seconds between two looks at the members when nothing happens: a ban ends without an event."""
LEAST_WAIT = 0.5
"""[choice] Seconds of a transfer that are worth using."""


@dataclass(frozen=True)
class PeerContext:
    """One peer in its federation.

    `in_worker` runs a function with its arguments off the event loop, and is awaited; `budget` is
    what may be spent of the samples' privacy; `credentials` are None without keys. `newer_learner`
    returns a learner of the peer's data if they have changed, in the state of the given one.
    `members` are the ids that the owner's floor lists; without any, all members count.
    `initial` is the federation's w_0 [e]. The first training begins there, or at the model [e] that
    is `carried` over from before a change of the plan.
    """

    plan: Plan
    index: int
    learner: Learner
    state: StateDirectory
    swarm: Swarm
    transport: Transport
    recorder: Recorder
    in_worker: Callable[..., Any]
    budget: Budget | SharedBudget | None
    credentials: Credentials | None = None
    newer_learner: Callable[[Learner], Learner | None] | None = None
    members: tuple[str, ...] = ()
    _: KW_ONLY
    initial: Vector
    carried: Vector | None = None


class LiveRounds:
    """What the live drivers share: the rounds of one peer, whose `context` is ready.

    The `finisher` ends each period. Another `service` must be set before `restore` and `run`.
    """

    def __init__(self, context: PeerContext, finisher: Finisher) -> None:
        self.finisher = finisher
        self.service = Service()
        self.plan, self.index, self.learner = context.plan, context.index, context.learner
        self.state, self.swarm = context.state, context.swarm
        self._recorder = context.recorder
        self._lateness = Lateness(self.plan, self.swarm, self.state.condition, self._waiters)
        self._between_steps = HangWatch(self.plan, self.state.condition, context.in_worker)
        self._context = context
        self._scores = UNTESTED

    @property
    def service_context(self) -> PeerContext:
        """The context for the service, whose waits for the worker count as this device's time."""
        return replace(self._context, in_worker=self._in_worker)

    def _waiters(self) -> frozenset[int]:
        return self.service.waiters()

    async def _in_worker(self, work: Callable[..., Any], *arguments: Any) -> Any:
        with self._lateness.busy():
            if self._lateness.is_in_step:
                return await self._context.in_worker(work, *arguments)
            return await self._between_steps.run(work, *arguments)

    def _outcome(self, rounds: int, model: Vector, bag: frozenset[int]) -> Result:
        return Result(
            index=self.index,
            rounds=rounds,
            model=model,
            scores=self._scores,
            bag=bag,
            state=self.state.path,
            diverged=self._recorder.diverged,
            untrained=self._recorder.untrained,
            headline=headline_of(self.plan),
        )

    async def _use_the_wait(self, t: int, trained_for: float) -> None:
        """Train the model alone while the models of round t travel, if they take longer than the
        seconds that this peer has `trained_for`. Otherwise a large one waits for its turn, which
        spares disk and memory."""
        if self.state.condition.last_transfer > max(trained_for, LEAST_WAIT):
            await self._in_worker(self.finisher.train_alone, self.learner, t)

    def _note_standing(self) -> None:
        """Bring the notices up to date that a finished round can change."""
        note_renewal(self.state.condition, self.learner)
        note_missed(self.state.condition, self._recorder.missed_rounds, self.plan.rounds)

    async def _keep_last_model(self, saved: Callable[[], PeerState]) -> None:
        """Make a usable model of the `saved` state of a device that ends before its first one.

        Its checkpoints stay as they are, so that it can still go on with the others.
        """
        self._lateness.end()
        plan = self.finisher.plan_of(self.learner, self.plan)
        state: PeerState = await self._in_worker(saved)
        if not state.t or self.state.has_usable:
            return
        log.info("ending without the others, from the network of round %d", state.t)
        model = state.exported
        # An early network may be far worse than training alone, and a few validation samples may
        # not show that. Under privacy, more trainings would spend what the later rounds need.
        if not plan.privacy.enabled:
            remaining = range(state.t + 1, plan.rounds + 1)
            model = await self._in_worker(
                trained_locally, plan, self.learner, model, remaining, "the last training"
            )
        for step in self.finisher.steps(plan, plan.rounds):
            model = await self._in_worker(step, self.learner, model)
        final = replace(await self._in_worker(saved), personal=model)
        await self._in_worker(self._recorder.keep_usable, final)

    async def _refreshed(self, learner: Learner) -> Learner:
        """Return the learner for the next round."""
        if self._context.newer_learner is None:
            return learner
        newer: Learner | None = await self._in_worker(self._context.newer_learner, learner)
        return newer or learner

    async def _keep_training(self) -> None:
        """Store an app's state after a training. The trained model may leave only after this."""
        if (app := app_in(self.learner)) is not None:
            await self._in_worker(self._recorder.keep_training, app)

    async def _resume_training(self) -> None:
        """Take up the last `_keep_training`, if its round was cut off. Should the round train once
        more, its model may be another one, so the app's state then counts both."""
        if (app := app_in(self.learner)) is not None:
            await self._in_worker(self._recorder.resume_training, app)

    async def _commit(self, state: Callable[[], PeerState]) -> None:
        """Write the checkpoint of the round just recorded, then tell whoever watches.

        A cancellation waits for both: else a watcher would miss a round that is never run again,
        and the worker would write to a state directory that this peer has given up.
        """
        saving = asyncio.ensure_future(self._in_worker(lambda: self._recorder.save(state())))
        try:
            await asyncio.shield(saving)
        except asyncio.CancelledError:
            await saving
            self._recorder.tell()
            raise
        self._recorder.tell()
