"""The model that a device makes alone while it waits for the others.

It has a learner of its own, which knows neither the network nor the privacy budget, and a folder of
its own, which the rounds never read. So nothing of it leaves, and it changes no federated model.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from peer.base.condition import Cause
from peer.base.files.shelf import is_set_aside
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.splits import keep_sides
from peer.errors import StateError, UserError
from peer.learning.learner import Learner, LocalState, local_state
from peer.plan import Plan
from peer.plan.methods import ALONE
from peer.rounds import rules
from peer.rounds.blending import BLENDING
from peer.rounds.live.hang_watch import HangWatch
from peer.rounds.live.race import race_alone
from peer.runtime.module.new_code import with_fitting
from peer.runtime.module.probes import ProbeMaker, can_be_probed
from peer.storage import made_alone
from peer.storage.checkpoint import Checkpoint, newest_round
from peer.storage.generations import has_federated_model
from peer.storage.made_alone import MARK, drop_models_alone, keep_model_alone
from peer.storage.state import StateDirectory

log = logging.getLogger(__name__)

PATIENCE: Final = 30.0
"""[choice] Seconds without a finished round after which a device makes its model alone."""
LOOKS: Final = 6
"""Looks at the rounds in that time."""
_OF_LEARNING: Final = {
    "name", "n", "seed", "rounds", "generation", "start", "model", "data", "classes", "class_names",
    "task", "table", "encoding", "pretrained", "partition", "training",
}  # fmt: skip
"""The keys of a plan that say what is learned, and not with whom or what is sent."""
Rows = Callable[[], Dataset | None]
"""Returns a device's samples; None where only the user's code reads them."""


def plan_without_others(plan: Plan) -> Plan:
    """Return the plan of the same kind of model, from T rounds alone and without noise."""
    keys = {key: getattr(plan, key) for key in _OF_LEARNING}
    final = plan.final.model_copy(update={"blend": plan.blends, "verdict": False, "sums": False})
    return Plan(method=ALONE, final=final, **keys)


class ModelAlone:
    """Makes the model of peer `index` from the rows that it is offered, if the rounds stand still.

    `build` returns an unused learner and its card. `in_worker` runs a function in the thread that
    also trains for the rounds.
    """

    def __init__(
        self,
        state: StateDirectory,
        index: int,
        build: Callable[[Plan, Dataset | None], tuple[Learner, ModelCard]],
        in_worker: Callable[..., Any],
    ) -> None:
        self._state = state
        self._index = index
        self._build = build
        self._in_worker = in_worker
        self._offer: tuple[Plan, Rows] | None = None
        self._is_needed = True
        self._is_offline = False
        self._round = 0  # the federation's last finished round, at the last look
        self._idle_looks = 0

    @property
    def has_offer(self) -> bool:
        """Whether there are rows of which a model may yet be made."""
        return self._offer is not None

    def offer(self, plan: Plan, rows: Rows) -> None:
        """Name the table for the next model, as a plan reads it. Any thread may call this."""
        if self._is_needed:
            self._offer = (plan, rows)

    async def run(self, *, is_offline: bool = False) -> None:
        """Make a model of each offer, until the federation has given the device one.

        A device that `is_offline` does not wait for rounds first.
        """
        self._is_offline = is_offline
        if await self._in_worker(has_federated_model, self._state.path):
            # Not sooner, because a prediction may be reading it just as it is replaced.
            await self._in_worker(drop_models_alone, self._state.path)
        while await self._await_standstill():
            if self._offer is None:
                await asyncio.sleep(PATIENCE)
                continue
            plan, rows = self._offer
            self._offer = None
            try:
                await self._make(plan, rows)
            except (UserError, StateError) as error:
                log.warning("this device cannot make a model alone: %s", error.message)
        self._is_needed = False
        self._offer = None

    async def _await_standstill(self) -> bool:
        """Return True once the rounds stand still, or False once they have made a usable model.

        Looks are counted in place of seconds. They queue behind the worker's training, so a long
        round of this device does not pass for a wait. Nor does a model that is under way.
        """
        while not await self._in_worker(has_federated_model, self._state.path):
            if await self._stands_still():
                return True
            self._idle_looks += 1
            await asyncio.sleep(PATIENCE / LOOKS)
        return False

    async def _stands_still(self) -> bool:
        """Look at the rounds once, and tell whether they have not moved for long enough."""
        condition = self._state.condition
        t = await self._in_worker(newest_round, self._state.path)
        if (t and t != self._round) or condition.is_moving:
            self._round = t
            self._idle_looks = 0
        # A fit or a race is usually over soon, but a slow link or device takes many minutes.
        is_busy = Cause.FITTING in condition.notices or Cause.RACING in condition.notices
        return self._is_offline or self._idle_looks >= (4 * LOOKS if is_busy else LOOKS)

    async def stand_in(self, tensors: LocalState | None) -> None:
        """Make a model of the last offer at once, from those of the `tensors` that fit, to stand in
        for one that needs older module code. None only builds its learner, which tries a step.

        Raises UserError or StateError.
        """
        if self._offer is None:
            return
        plan, rows = self._offer
        self._offer = None
        if tensors is None:
            await self._in_worker(lambda: self._build(plan_without_others(plan), rows()))
        else:
            await self._make(plan, rows, tensors)

    async def _make(self, served: Plan, rows: Rows, tensors: LocalState | None = None) -> None:
        """Train round by round. All but a stand-in give way when the federation's rounds move."""
        plan = plan_without_others(served)
        watch = HangWatch(served, self._state.condition, self._in_worker)
        dataset = await self._in_worker(rows)
        learner, card = await watch.run(self._build, plan, dataset)
        carried = with_fitting(learner, learner.initial(), tensors or {}, even_all=True)
        model = learner.initial() if carried is None else carried
        is_large = is_set_aside(learner.initial())
        await race_alone(learner, watch.run)
        for t in range(1, plan.rounds + 1):
            fit = partial(learner.fit, t=t)
            trained = await watch.run(rules.train, fit, model, model, plan, learner.manifest)
            if trained.diverged and not plan.blends:  # a blend has other candidates
                raise UserError("its training has diverged")
            model = trained.model
            if tensors is None and is_large and not await self._stands_still():
                self.offer(served, rows)  # its memory is needed for the rounds
                return
            if tensors is None and not await self._await_standstill():
                return
        for step in BLENDING.steps(plan, plan.rounds, own_only=True):
            model = await watch.run(step, learner, model)
        checkpoint = Checkpoint(
            plan=plan.digest,
            index=self._index,
            t=plan.rounds,
            model=model,
            own=model,
            matcher=MARK,
            counters={},
            schema=card.schema,
            frozen=learner.manifest.frozen_digest,
            local=local_state(learner),
        )
        if can_be_probed(card):
            probes = await self._in_worker(ProbeMaker, card)
            with_probes = partial(probes.with_probes, is_usable=True)
            checkpoint = await self._in_worker(with_probes, checkpoint)
        sides = None
        if dataset is not None:
            _, sides = await self._in_worker(keep_sides, dataset, None)
        kind = made_alone.ALONE if tensors is None else made_alone.STAND_IN
        # Not in the worker, which might still write after a stop has given up the state.
        keep_model_alone(self._state.path, plan, card, checkpoint, sides, kind=kind)
        log.info(
            "made a model of this site's rows alone, and sent nothing for it; predictions and "
            "exports use it until the federation has one"
        )
