"""The rounds of one peer: train, publish, match, aggregate (PANM, Algorithm 1).

They begin when the quorum is present, or with catching up with a federation that has begun. After
the last round the peer serves the others until they have finished, too.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.errors import RefusedError, StateError, UserError
from peer.files.offload import Offloaded, offload
from peer.files.user_files import user_path
from peer.headline import ACCURACY, Headline, headline_of
from peer.learning.learner import (
    UNTESTED,
    Scores,
    Vector,
    columns_of,
    local_state,
    proximal,
    restore,
)
from peer.learning.trial import SCALE_HINT
from peer.matching.base import Evidence, Matcher, MatcherSettings
from peer.matching.local import Local
from peer.matching.registry import create_matcher
from peer.matching.similarity import GradientEvidence
from peer.metrics import MetricRow
from peer.network.messages import Await, Lookup, Probe, Pull, Reason, Reply, Request, Status
from peer.network.quantisation import Quantised
from peer.network.transport import Buffer
from peer.rng import Purpose, generator
from peer.rounds import rules
from peer.rounds.context import PeerContext
from peer.rounds.exchange import Probed, Received, SnapshotExchange
from peer.rounds.hooks import Hooks
from peer.rounds.rules import Aggregated, Trained
from peer.rounds.snapshots import Snapshot, SnapshotStore
from peer.storage.recorder import Stopwatch
from peer.storage.state import Checkpoint

log = logging.getLogger(__name__)

WAITING_UNTOLD = 2.0
"""Seconds of waiting for the others that nothing is said of."""
ACQUAINTANCE = 3.0
"""Seconds in which a peer that comes to a running federation surely hears of all its members."""


@dataclass(frozen=True)
class Result:
    """A peer's result: index, finished rounds, model [e] (w^T, or its personal model), scores on
    its test set, bag, directory.

    `keeps` keeps a temporary directory alive. `diverged` counts rounds with diverged training;
    `untrained`: all diverged. `headline` is the metric that the plan names.
    """

    index: int
    rounds: int
    model: Vector
    scores: Scores
    bag: frozenset[int]
    state: Path
    keeps: object = field(default=None, repr=False, compare=False)
    diverged: int = 0
    untrained: bool = False
    headline: Headline = ACCURACY

    @property
    def score(self) -> float | None:
        """The headline metric on the peer's test set; None where that set does not define it."""
        return self.headline.of(
            MetricRow(t=self.rounds, index=self.index, **columns_of(self.scores))
        )

    def predict(self, inputs: Any) -> npt.NDArray[Any]:
        """Return the class number [m] of each input, or in regression a value in the label's unit.

        Inputs are a data frame of raw rows, or [m, *shape], scaled as the training inputs were.
        """
        from peer.storage.export import load_model

        return load_model(self.state).predict(inputs)

    def export(self, out: Path | str, form: str | None = None) -> None:
        """Write the model for use elsewhere: .safetensors, .pt2 (torch.export) or .onnx."""
        from peer.storage.export import export_model

        export_model(self.state, user_path(out), form)


def check_trained(results: Sequence[Result]) -> None:
    """Raise UserError when every training of one of these peers diverged."""
    lost = [result.index for result in results if result.untrained]
    if lost:
        peers = f"peer {lost[0]}" if len(lost) == 1 else f"peers {', '.join(map(str, lost))}"
        raise UserError(f"training diverged in every round of {peers}", SCALE_HINT)


class GossipRounds:
    """The rounds of one peer whose sockets, plan and learner are ready."""

    def __init__(self, context: PeerContext, hooks: Hooks | None = None) -> None:
        plan, learner = context.plan, context.learner
        self.plan = plan
        self.index = context.index
        self.learner = learner
        self.state = context.state
        self.swarm = context.swarm
        self._recorder = context.recorder
        self._in_worker = context.in_worker
        self._initial = learner.initial()
        self._trainable = learner.manifest.trainable
        self._quorum = plan.quorum if hooks is None else hooks.quorum
        self._forge = None if hooks is None else hooks.forge
        self.snapshots = SnapshotStore(plan.network.history)
        self.exchange = SnapshotExchange(
            plan=plan,
            transport=context.transport,
            swarm=context.swarm,
            snapshots=self.snapshots,
            initial=self._initial,
            trainable=self._trainable,
            samples=learner.samples,
            folder=context.state.path,
            credentials=context.credentials,
        )
        self._matcher: Matcher = create_matcher(
            plan.method,
            MatcherSettings.from_plan(plan, context.index, hooks.degrees if hooks else None),
        )
        self._model = self._own = self._initial
        self._previous: Vector | None = None  # w^{t-2}, where outer momentum needs it
        self._personal: Vector | None = None
        self._restored: int | None = None
        self._scores = UNTESTED
        self._notes: dict[str, Any] = {}

    @property
    def status(self) -> Status:
        """This peer's status."""
        return self.snapshots.status

    @property
    def _exported(self) -> Vector:
        return self._model if self._personal is None else self._personal

    async def handle(self, request: Request) -> tuple[Reply, Sequence[Buffer]]:
        """Answer one request. Raises RefusedError."""
        if isinstance(request, Probe | Lookup | Pull | Await):
            if request.plan != self.plan.digest:
                raise RefusedError(Reason.PLAN_MISMATCH, f"this is {self.plan.digest}")
            return await self.exchange.serve(request)
        return await self.swarm.handle(request)

    def restore(self, checkpoint: Checkpoint) -> None:
        """Take up a checkpoint before the run. Raises StateError for one that is of no use."""
        self._restored = checkpoint.t
        self._model = self._own = checkpoint.model
        if checkpoint.own is not checkpoint.model:
            self._own = self._set_aside(checkpoint.own)
        if checkpoint.previous is not None:
            self._previous = self._set_aside(checkpoint.previous)
        self._personal = checkpoint.personal
        self._recorder.resume(checkpoint)
        try:
            self._matcher.restore(checkpoint.matcher)
            restore(self.learner, checkpoint.local)
        except ValueError as error:
            raise StateError(f"the checkpoint in {self.state.path} is of no use: {error}") from None
        if checkpoint.t < self.plan.rounds:
            log.info("resuming after round %d", checkpoint.t)

    async def run(self) -> Result:
        """Run from the first or next round to the plan's last, then serve the others."""
        t = await self._begin()
        while t <= self.plan.rounds:
            await self._round(t)
            # Asynchronous peers may be any number of rounds apart.
            t = t + 1 if self.plan.network.staleness == "async" else await self._keep_up(t + 1)
        await self._finish()
        return Result(
            index=self.index,
            rounds=self.snapshots.status.finished,
            model=self._exported,
            scores=self._scores,
            bag=self._matcher.bag,
            state=self.state.path,
            diverged=self._recorder.diverged,
            untrained=self._recorder.untrained,
            headline=headline_of(self.plan),
        )

    async def _begin(self) -> int:
        """Wait until the federation has begun, and return the round to run next."""
        finished = self._restored or 0
        if self._restored is not None:
            self.snapshots.first = finished + 1
            await self._advance(Status(finished=finished))
        if finished >= self.plan.rounds:
            self._scores = await self._in_worker(self.learner.evaluate, self._exported)
            return finished + 1
        await self._gather_quorum(restarted=self._restored is not None)
        return await self._keep_up(finished + 1)

    def _living(self) -> list[Status]:
        """Return the status of every live peer."""
        return self._statuses(self.swarm.known(self.plan.rounds))

    def _statuses(self, indices: Iterable[int]) -> list[Status]:
        members = map(self.swarm.member, indices)
        return [member.status for member in members if member is not None]

    async def _gather_quorum(self, *, restarted: bool) -> None:
        """Return once the federation has begun.

        It begins when the quorum is present. It has begun when any peer has published a snapshot
        since that peer started: rounds before its start prove nothing, as all peers may have
        restarted at once. Only peers that answered at their addresses count. A late peer first
        learns of all members, so that it chooses among the same peers as they do. A restarted peer
        does not wait for ever: the others may be gone. Raises UserError at a new peer when they
        have finished and gone.
        """
        loop = asyncio.get_running_loop()
        started = loop.time()
        noted = started + WAITING_UNTOLD
        begun = math.inf
        while True:
            living, now = self._living(), loop.time()
            met = self._statuses(self.swarm.met(self.plan.rounds))
            if len(met) + 1 >= self._quorum:
                return
            if any(status.published or status.done for status in met):
                begun = min(begun, now)
            if now >= begun + ACQUAINTANCE or (
                now >= begun and len(self.swarm.members()) + 1 >= self._quorum
            ):
                return
            over = not living and any(member.status.done for member in self.swarm.members())
            if over and self._alone:
                return
            if over and not restarted:
                raise UserError(
                    f"the federation {self.plan.name} has finished: its peers are done and gone",
                    "start it anew, every node with a new --state",
                )
            if restarted and now >= started + 3 * self.plan.network.request_timeout:
                log.warning("no other peer of this federation found; continuing alone")
                return
            if now >= noted:
                log.info("waiting for the start: %d of %d present", len(met) + 1, self._quorum)
                noted = now + 15
            await self.swarm.changed(1.0)

    async def _keep_up(self, t: int) -> int:
        """Return the round to run next: `t`, or a later one if this peer has fallen behind.

        While the others still store the snapshots of its next round, a peer was only slow and goes
        on. After a longer absence (late, restarted, stopped, cut off) it continues at the others'
        round. A method without exchange has nothing to catch up with. Gossip may lie about the
        others' rounds, so each of them is asked.
        """
        if self._alone:
            return t
        gossip = rules.typical(status.reached for status in self._living())
        if not rules.has_fallen_behind(self.plan, t, gossip):
            return t
        front = rules.confirmed(status.reached for status in await self.exchange.progress())
        if not rules.has_fallen_behind(self.plan, t, front):
            return t
        t = await self._catch_up(rules.round_to_join(self.plan, front) - 1)
        log.info("caught up with the federation: next is round %d", t)
        return t

    async def _catch_up(self, front: int) -> int:
        """Continue from the most suitable model; return the round after the others'.

        [choice] Models come from the bag, or else from l random peers; the least loss on the peer's
        training data decides. All peers are asked for the present round, as one could lie.
        """
        models = {self.index: self._model} if self.snapshots.status.finished else {}
        # From here on nobody needs to wait for this peer's earlier rounds.
        await self._skip_to(front + 1)
        async with asyncio.TaskGroup() as group:
            progress = group.create_task(self.exchange.progress(), name="ask-progress")
            received = await self.exchange.gather(
                self._advisers(front), lambda index: self.exchange.pull(index, front, newest=True)
            )
        now = rules.confirmed(status.reached for status in progress.result())
        t = rules.round_to_join(self.plan, front, now)
        await self._skip_to(t)
        self.swarm.set_first_round(t)
        models |= {index: item.model for index, item in received.items()}
        if not models:
            log.warning("no peer sent a model to start from; starting from the initial model")
            return t
        chosen: int = await self._in_worker(
            rules.choose_catch_up_model, self.plan, self.index, t, models,
            lambda own: self.learner.train_losses(own, t),
        )  # fmt: skip
        self._model, self._previous = models[chosen], None
        self._notes = {"caught_up_with": chosen}
        return t

    async def _skip_to(self, t: int) -> None:
        """Declare that this peer has no snapshots of rounds before `t`."""
        self.snapshots.first = t
        await self._advance(self.snapshots.status.model_copy(update={"finished": t - 1}))

    def _advisers(self, t: int) -> list[int]:
        known = self.swarm.trusted(self.plan.rounds)
        return rules.catch_up_sources(self.plan, self.index, t, known, self._matcher.bag)

    async def _round(self, t: int) -> None:
        """Round t of Algorithm 1: train, publish, match, aggregate."""
        clock = Stopwatch()
        known = self.swarm.trusted(t)
        if left_out := self.swarm.left_out():
            self._notes["left_out"] = left_out
        rng = generator(self.plan.seed, Purpose.CANDIDATES, index=self.index, t=t)
        candidates = self._matcher.candidates(t, known, rng)
        training, encoded = await self._train(t)
        self._model, self._own = training.start, training.model
        trained = training.model
        step = rules.outer_step(self.plan, t, training, self._previous, self._trainable)
        if self.plan.outer_momentum:
            self._previous = await self._in_worker(self._set_aside, training.start)
        clock.lap("train")
        if self.plan.lockstep and not self._alone and t > self.plan.network.history:
            # The oldest snapshot must not be dropped while another peer still needs it.
            await self.exchange.wait_for_stragglers(t - self.plan.network.history)
        self.exchange.begin_round()
        snapshot, own = await self._in_worker(self._snapshot, t, training, encoded)
        await self.snapshots.publish(snapshot)
        if not self.plan.defence.measures:
            # Nobody asks for w^{t-1} any more: it makes room for the others' models.
            self._model, training = trained, training._replace(start=trained)
        self.swarm.set_status(self.snapshots.status)
        similarities, probed, models = await self._hear(snapshot, candidates, own)
        rng = generator(self.plan.seed, Purpose.SETTLE, index=self.index, t=t)
        neighbours = self._matcher.settle(t, known, similarities, rng)
        models |= await self.exchange.gather(
            [index for index in neighbours if index not in models],
            lambda index: self.exchange.pull(index, t, probed=probed.get(index)),
        )
        used = [index for index in neighbours if index in models]
        clock.lap("match")
        mixed = await self._aggregate(t, training, {index: models[index] for index in used}, step)
        self._model = mixed.model
        models.clear()
        if mixed.took_over:
            self._previous = self._personal = None
        if self.plan.has_personal_model:
            self._personal = await self._in_worker(
                rules.personal_model, self.plan, self._personal, self._model,
                lambda model, anchor: proximal(self.learner).fit_near(model, anchor, t),
            )  # fmt: skip
        clock.lap("aggregate")
        await self._close_round(t, training, mixed, clock)

    async def _close_round(
        self, t: int, training: Trained, mixed: Aggregated, clock: Stopwatch
    ) -> None:
        """Evaluate, write the row and the checkpoint, and tell the others."""
        self._scores = await self._in_worker(self.learner.evaluate, self._exported)
        clock.lap("evaluate")
        # The row first: a round whose row was not written is run again after a crash.
        self._recorder.record(
            t,
            scores=self._scores,
            neighbours=mixed.used,
            bag=self._matcher.bag,
            clock=clock,
            diverged=training.diverged,
            notes=rules.notes_of(self._matcher.notes, mixed.refused, went_back=training.went_back)
            | self._notes,
            exchanges=self.exchange.tally.exchanges,
            late=self.exchange.tally.late,
            missing=self.exchange.tally.missing,
        )
        self._notes = {}
        local = local_state(self.learner)
        save = partial(
            self._recorder.save, own=self._own, previous=self._previous, personal=self._personal
        )
        await self._in_worker(save, t, self._model, self._matcher.state(), local)
        self._own = await self._in_worker(self._set_aside, self._own)
        await self._advance(self._recorder.status(t, self._scores))

    async def _train(self, t: int) -> tuple[Trained, memoryview | None]:
        """Return the local training of round t, and its model's bytes if it is quantised."""
        training: Trained = await self._in_worker(
            rules.train, lambda model: self.learner.fit(model, t), self._model, self._own, self.plan
        )
        await self._in_worker(self._recorder.keep_spent)
        if training.went_back:
            self._recorder.warn_of_divergence(t, "this peer's own last model was trained instead")
        elif training.diverged:
            self._recorder.warn_of_divergence(t, "this peer's own last model stays as it is")
        if not self.plan.quantisation:
            return training, None
        model, encoded = await self._in_worker(self._quantised, t, training.start, training.model)
        return training._replace(model=model), encoded

    def _quantised(self, t: int, before: Vector, model: Vector) -> Quantised:
        initial = self._initial[: self._trainable]
        return rules.quantised(
            self.plan, self.index, t, before=before, model=model, initial=initial
        )

    def _snapshot(
        self, t: int, training: Trained, encoded: memoryview | None
    ) -> tuple[Snapshot, GradientEvidence | None]:
        """Return what this peer publishes of its training, and its own evidence."""
        before, shown = training.start, training.model
        if self._forge is not None:
            shown = self._forge(t, before, shown)
        if encoded is not None and shown is not training.model:
            shown, encoded = self._quantised(t, before, shown)
        return self.exchange.snapshot(t, before, shown, self._matcher.evidence, encoded)

    def _set_aside(self, vector: Vector) -> Vector:
        """Return the same vector [e]; a large one is moved to disk, and mapped while it is read."""
        kept = offload(np.ascontiguousarray(vector).data, self.state.path)
        return kept.vector() if isinstance(kept, Offloaded) else vector

    @property
    def _alone(self) -> bool:
        """Whether the method has no exchange at all."""
        return isinstance(self._matcher, Local)

    async def _hear(
        self, snapshot: Snapshot, candidates: list[int], own: GradientEvidence | None
    ) -> tuple[dict[int, float], dict[int, Probed], dict[int, Received]]:
        """Return similarities, probes and models of the candidates that answered."""
        exchange, evidence, t = self.exchange, self._matcher.evidence, snapshot.t
        compare = partial(rules.similarities, self.plan, evidence, own)
        match evidence:
            case Evidence.GRADIENT | Evidence.DIRECTION if rules.sketches(self.plan, evidence):
                if evidence is Evidence.DIRECTION:
                    probed = await exchange.read_directory(candidates, snapshot)
                else:
                    probed = await exchange.gather(candidates, lambda j: exchange.probe(j, t))
                told = [(j, item.sketches) for j, item in probed.items()]
                return await self._in_worker(compare, told), probed, {}
            case Evidence.GRADIENT:
                models = await exchange.gather(
                    candidates, lambda j: exchange.pull(j, t, gradient=True)
                )
                similar = await self._in_worker(compare, self._exact_evidence(models))
                return similar, {}, models
            case Evidence.LOSS:
                models = await exchange.gather(candidates, lambda j: exchange.pull(j, t))
                similar = await self._in_worker(
                    rules.similarities_by_loss,
                    {j: item.model for j, item in models.items()},
                    lambda vectors: self.learner.train_losses(vectors, t),
                )
                return similar, {}, models
        return {}, {}, {}

    def _exact_evidence(
        self, models: dict[int, Received]
    ) -> Iterator[tuple[int, GradientEvidence]]:
        """Yield g and h of each peer heard, one at a time: each is as large as a model."""
        for j, item in models.items():
            if item.gradient is not None:
                yield j, GradientEvidence(item.gradient, self.exchange.drift(item.model))

    async def _aggregate(
        self, t: int, training: Trained, received: dict[int, Received], step: Vector | None
    ) -> Aggregated:
        """Return w^t [e] from w^{t-1/2} and the neighbours' models, as the plan defends it, and the
        outer step."""
        mixed: Aggregated = await self._in_worker(
            partial(
                rules.aggregate,
                self.plan,
                training,
                {index: item.model for index, item in received.items()},
                matcher=self._matcher,
                index=self.index,
                t=t,
                trainable=self._trainable,
                samples=lambda j: self.learner.samples if j == self.index else received[j].samples,
                train_losses=lambda models: self.learner.train_losses(models, t),
                held_losses=self.learner.held_losses,
                step=step,
            )
        )
        return mixed

    async def _advance(self, status: Status) -> None:
        await self.snapshots.advance(status)
        self.swarm.set_status(status)

    async def _finish(self) -> None:
        """Write the final model and summary, and serve until the others have finished."""
        published = self.snapshots.status.published
        await self._advance(
            self._recorder.status(self.plan.rounds, self._scores, published=published)
        )
        await self._in_worker(self._recorder.write_model, self._exported, local_state(self.learner))
        self._recorder.write_account()
        linger = self.plan.network.linger
        if not await self.exchange.wait_for_all(self.plan.rounds, linger):
            log.info("other peers have not finished after %g s; leaving", linger)
        self._recorder.write_account()
