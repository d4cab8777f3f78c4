"""From a peer's data to its learner: read them, agree on their encoding, and build the model."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from peer.base.logs import collected_warnings
from peer.base.tasks import Start
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.errors import UserError
from peer.joining.agreement.contacts import Contacts
from peer.joining.agreement.protocol import Agreement
from peer.joining.errands import fetch_start
from peer.joining.joining import Joining
from peer.joining.task_guess import awaits_task, decided_task, guess_task, tell_guess, with_task
from peer.learning.blend.access import Proxy
from peer.learning.learner import Learner
from peer.learning.personal import with_personal
from peer.learning.training.budget import Budget, SharedBudget
from peer.learning.trial import try_learner
from peer.network.wire.messages import PeerRecord, Stage
from peer.plan import Plan
from peer.plan.tables.data import Encoding
from peer.rounds.live.scales import MaskedAgreement
from peer.runtime.data_source import DataSource, DataWatch, NewData
from peer.runtime.floors import Floors
from peer.runtime.plan_check import check_own_learner
from peer.runtime.start_checks import check_learner
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint, completed, follow_layout
from peer.storage.state import StateDirectory

if TYPE_CHECKING:
    from peer.storage.start import Start as StartModel

LearnerFactory = Callable[[Plan, int], Learner]


class Preparation:
    """Makes the learner of the peer whose record, still without a model, is `own`.

    `make_learner` is that of `Peer`. `in_worker` runs a function off the event loop.

    Attributes:
        budget: what may be spent of the samples' privacy; None without noise.
        members: the ids of the members that count, if the owner's floor lists any.
        is_answering: whether the others can ask this peer about the encoding yet.
        newer_learner: see `PeerContext`; set by `run` where the plan takes up changed data.
    """

    def __init__(
        self,
        joining: Joining,
        state: StateDirectory,
        plan: Plan,
        own: PeerRecord,
        *,
        make_learner: LearnerFactory | None,
        in_worker: Callable[..., Any],
    ) -> None:
        self._joining, self._settings, self._state = joining, joining.settings, state
        self._plan, self._index = plan, own.index
        self._make_learner, self._in_worker = make_learner, in_worker
        self._start: StartModel | None = None
        self.budget: Budget | SharedBudget | None = None
        if plan.privacy.enabled:
            self.budget = Budget(plan.privacy, state.spent())
        elif plan.epsilon:
            self.budget = SharedBudget(plan, own.index, state.spent(), state.keep_spent)
            state.keep_spent(self.budget.spent)  # from now on, a state without it has lost it
        self.contacts = Contacts(
            joining.transport,
            plan,
            own,
            bootstrap=self._settings.bootstrap,
            peers=self._settings.peer,
        )
        self.members = Floors.stored(state.path).members
        self.is_answering = False
        self.newer_learner: Callable[[Learner], Learner | None] | None = None

    async def run(
        self, checkpoint: Checkpoint | None, start: Start
    ) -> tuple[Learner, ModelCard | None]:
        """Return the learner and its card, which is stored with the split and the data's notes.

        From here on the peer answers requests about the encoding; `start` runs its own requests.
        Raises UserError or StateError when data, model and checkpoint do not fit each other.
        """
        with collected_warnings() as notes:
            prepared = await self._prepare(checkpoint, start)
        self._state.keep_notes(notes)
        return prepared

    async def _prepare(
        self, checkpoint: Checkpoint | None, start: Start
    ) -> tuple[Learner, ModelCard | None]:
        plan, index, state, contacts = self._plan, self._index, self._state, self.contacts
        if self._settings.is_invited and awaits_task(plan):
            await self._guess_task()
        self._start = await self._fetch_start()
        source = DataSource(plan, self._settings, state, self._start and self._start.card)
        summary, watch = None, await self._in_worker(self._watch)
        if self._make_learner is None:
            summary = await self._in_worker(source.read, index, checkpoint)
        agreement = MaskedAgreement(contacts, self.members) if plan.by_sums else Agreement(contacts)
        if summary is not None:
            agreement.offer(summary)
        elif source.dataset is not None and checkpoint is not None:
            agreement.fix(source.dataset.encoding)
        planned = plan.has_noise or plan.encoding != Encoding() or plan.start is not None
        meets = source.is_own and self._make_learner is None and not planned
        if meets:
            agreement.serve()
            self.is_answering = True
            contacts.recall(state.remembered())
            self._joining.meet(contacts)
            start(contacts.run(), "contacts")
        if summary is not None:
            encode = partial(self._in_worker, source.encode)
            await encode(await agreement.reach(encode))
        dataset, sides = await self._in_worker(source.take)
        learner, card = await self._in_worker(self._learner, dataset)
        await self._in_worker(fit_to_checkpoint, learner, card, checkpoint, plan, self._settings)
        if card is not None:
            state.keep_card(card)
        if sides is not None:
            source.store_sides(sides)
        if contacts.standing.stage is Stage.NO_TABLE:
            if card is not None and card.encoding is not None:
                agreement.fix(card.encoding)
            elif meets:
                await agreement.give_way()
        agreement.serve()
        self.is_answering = True
        if watch is not None and card is not None:
            new_data = NewData(watch, source, index, card, self._learner, state)
            self.newer_learner = new_data.learner_after
        return learner, card

    async def _guess_task(self) -> None:
        """Help the node to decide the task. Its next plan ends this start by `PlanChanged`."""
        plan, settings, transport = self._plan, self._settings, self._joining.transport
        if settings.data is None and self._make_learner is None:
            return  # `prepare` says what is missing
        guess = await self._in_worker(guess_task, settings.data, plan)
        if self._make_learner is None and Floors.stored(self._state.path) != Floors():
            # Even the guess tells something of the label, so the owner's consent comes first.
            source = DataSource(with_task(plan, decided_task([guess])), settings, self._state)
            await self._in_worker(source.read, self._index, None)
        transport.plan = plan.digest
        await tell_guess(transport, settings.bootstrap[0], guess, plan.quorum)

    async def _fetch_start(self) -> StartModel | None:
        """Return the model that replaces w_0, if the plan names one."""
        plan, transport = self._plan, self._joining.transport
        if plan.start is None:
            return None
        transport.plan = plan.digest  # for its own requests; others are still told to come again
        model = await fetch_start(transport, self._settings.bootstrap, self._state.path, plan.start)
        model.check(plan)
        return model

    def _watch(self) -> DataWatch | None:
        """Return a watch on this peer's own files, where the plan takes up changes of them."""
        plan = self._plan
        data, goes_on = self._settings.data, plan.until is not None or plan.pace
        if not goes_on or plan.privacy.enabled or self._settings.dealt or self._make_learner:
            return None
        return None if data is None else DataWatch(data)

    def _learner(self, dataset: Dataset | None) -> tuple[Learner, ModelCard | None]:
        """Return the learner and, unless it is a person's own, how to build its model again."""
        plan, index, budget = self._plan, self._index, self.budget
        if self._make_learner is not None:
            if budget is not None:
                raise UserError(
                    "privacy: what a learner of your own spends of epsilon cannot be counted",
                    "leave out make_learner, or the plan's [privacy] or epsilon",
                )
            learner = self._make_learner(plan, index)
            if not isinstance(learner, Proxy):  # which stands for a built-in one, in a scenario
                check_own_learner(plan)
            try_learner(learner, plan)
            return with_personal(learner, plan), None
        own = budget if isinstance(budget, Budget) else None
        return build_learner(plan, index, self._settings, dataset, budget=own, start=self._start)


def build_learner(
    plan: Plan,
    index: int,
    settings: PeerSettings,
    dataset: Dataset | None,
    *,
    budget: Budget | None,
    start: StartModel | None,
) -> tuple[Learner, ModelCard]:
    """Return a peer's learner after a trial step, and its card. Raises UserError."""
    from peer.learning.build import prepare

    return prepare(
        plan,
        index,
        data=settings.data,
        dealt=settings.dealt,
        model=settings.model,
        device=settings.device,
        threads=settings.threads,
        task=settings.task,
        dataset=dataset,
        budget=budget,
        verdict=settings.data is not None and not settings.dealt,
        start=start and start.tensors,
    )


def fit_to_checkpoint(
    learner: Learner,
    card: ModelCard | None,
    checkpoint: Checkpoint | None,
    plan: Plan,
    settings: PeerSettings,
) -> None:
    """Give an unused learner the layout of its checkpoint. Raises UserError or StateError."""
    follow_layout(learner, checkpoint, asked=settings.share_frozen, model_digest=plan.model_digest)
    if checkpoint is not None:
        schema = card.schema if card else None
        check_learner(completed(checkpoint, learner), learner, schema, settings.state)
