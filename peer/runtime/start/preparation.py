"""From a peer's data to its learner: read them, agree on their encoding, and build the model."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from peer.base.condition import Cause
from peer.base.logs import collected_warnings, warn_once
from peer.base.parts import part
from peer.base.tasks import Start
from peer.data.dataset.card import ModelCard, with_order_of
from peer.data.dataset.dataset import Dataset
from peer.data.encoding.summary import Summary
from peer.data.loading.reading import takes_changes
from peer.errors import ModuleFailsError, PlanChanged, UserError
from peer.export.own_code import remember_code
from peer.joining.agreement.classes import ClassAgreement
from peer.joining.agreement.contacts import Contacts
from peer.joining.agreement.protocol import Agreement, Check
from peer.joining.errands import fetch_start
from peer.joining.joining import Joining
from peer.joining.task_guess import awaits_task, decided_task, guess_task, tell_guess, with_task
from peer.learning.learner import Learner, Proxy
from peer.learning.personal import PartlyPersonal, with_personal
from peer.learning.training.budget import Budget, SharedBudget
from peer.learning.trial import try_learner
from peer.network.wire.fields import PeerRecord, Stage
from peer.network.wire.messages import Guess
from peer.plan import Plan
from peer.plan.tables.data import Encoding
from peer.runtime.data.data_source import DataSource, UnusableDataError, blaming_data
from peer.runtime.data.last_classes import for_rollout, last_classes
from peer.runtime.data.table_keeper import TableKeeper
from peer.runtime.health.slow_start import watching_start
from peer.runtime.owner.floors import Floors
from peer.runtime.owner.last_data import remember_sources
from peer.runtime.owner.same_rows import take_over_spent
from peer.runtime.start.flower_start import app_learner
from peer.runtime.start.offline import OfflinePreparation, build_learner
from peer.runtime.start.plan_check import check_own_learner
from peer.runtime.start.start_checks import check_learner
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint, completed, follow_layout
from peer.storage.state import StateDirectory
from peer.wording import flag

if TYPE_CHECKING:
    from peer.storage.start import Start as StartModel

LearnerFactory = Callable[[Plan, int], Learner]
Item = TypeVar("Item")
MakeAgreement = Callable[[Contacts, tuple[str, ...]], Agreement]
"""Returns the agreement by masked sums, of a peer whose floor lists some members or none."""


class SpentMore(PlanChanged):
    """The rows have spent more epsilon than the budget knows, so the peer starts again."""


class Preparation(OfflinePreparation):
    """Makes the learner of the peer whose record, still without a model, is `own`.

    `make_learner` is that of `Peer`. `in_worker` runs a function off the event loop.

    Attributes:
        budget: what may be spent of the samples' privacy; None without noise.
        members: the ids of the members that count, if the owner's floor lists any.
        is_answering: whether the others can ask this peer about the encoding yet.
        newer_learner: see `PeerContext`; set by `run` where the plan takes up changed data.
        next_card: the learner's card, if the stored one must stay until its model is replaced.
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
        super().__init__(joining.settings, state, plan, own.index, in_worker)
        self._joining = joining
        self._make_learner = make_learner
        self._runs_app = make_learner is None and self._settings.flower is not None
        if self._runs_app:
            self._make_learner = partial(app_learner, self._settings, condition=state.condition)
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
        self._keeper: TableKeeper | None = None
        self._card: ModelCard | None = None
        self.next_card: ModelCard | None = None
        self.is_answering = False
        self.has_agreed_encoding = False  # and not one that the plan gives
        self.newer_learner: Callable[[Learner], Learner | None] | None = None

    async def run(
        self, checkpoint: Checkpoint | None, start: Start
    ) -> tuple[Learner, ModelCard | None]:
        """Return the learner and its card, which is stored with the split and the data's notes.

        From here on the peer answers requests about the encoding; `start` runs its own requests.
        Raises UserError or StateError when data, model and checkpoint do not fit each other.
        """
        with collected_warnings() as notes:
            self._keeper = await self._in_worker(self._make_keeper, checkpoint)
            if self._keeper is not None:
                await self._check_code(checkpoint)
            if self._make_learner is None:
                await self._settle_measure()
            prepared = await self._prepare(checkpoint, start)
        if self._runs_app or (self._settings.data is None and self._make_learner is None):
            remember_sources(self._settings)
        self._state.keep_notes(notes)
        await self.module.give_precedence()
        return prepared

    async def _settle_measure(self) -> None:
        await self._first_reading(self._decide_measure)
        if self._keeper is not None:
            await self._in_worker(self._keeper.follow, self._settings)

    async def _prepare(
        self, checkpoint: Checkpoint | None, start: Start
    ) -> tuple[Learner, ModelCard | None]:
        plan, index, state, contacts = self._plan, self._index, self._state, self.contacts
        if self._settings.is_invited and awaits_task(plan):
            await self._guess_task(start)
        self._start = await self._fetch_start()
        source = self._source(plan)
        summary = None
        if self._make_learner is None:
            summary = await self._first_reading(partial(source.read, index, checkpoint))
            await self._check_spent(source)
            self._look_after(source, start)
        agreement = self._agreement_for(source, summary)
        if source.dataset is not None and checkpoint is not None:
            agreement.fix(source.dataset.encoding)
        planned = plan.has_noise or plan.encoding != Encoding() or plan.start is not None
        meets = source.is_own and self._make_learner is None and not planned
        self.has_agreed_encoding = meets
        if meets:
            agreement.serve()
            self.is_answering = True
            contacts.recall(state.remembered())
            self._joining.meet(contacts)
            start(contacts.run(), "contacts")
        if summary is not None:
            encode = partial(self._in_worker, source.encode)
            await encode(await self._reach(agreement, encode))
        made = None
        if isinstance(agreement, ClassAgreement):
            made = await self._agree_on_classes(agreement, source)
        dataset, sides = await self._in_worker(source.take)
        learner, card = made or await self._in_worker(self._learner, dataset)
        await self._in_worker(fit_to_checkpoint, learner, card, checkpoint, self._settings)
        await self._in_worker(self.module.accept, learner, card)
        if card is not None:
            card = self._keep_card(card, checkpoint)
        self._card = card
        if sides is not None:
            source.store_sides(sides)
        if contacts.standing.stage is Stage.NO_TABLE:
            if card is not None and card.encoding is not None:
                agreement.fix(card.encoding)
            elif meets:
                await agreement.give_way()
        agreement.serve()
        self.is_answering = True
        if self._keeper is not None and takes_changes(plan) and card is not None:
            self.newer_learner = partial(self._keeper.learner_after, source, card, self._learner)
        return learner, card

    async def _check_spent(self, source: DataSource) -> None:
        """Raise SpentMore if the rows of a source have spent epsilon elsewhere."""

        def has_news() -> bool:
            return take_over_spent(self._state, self._settings, self._plan, source.row_keys())

        if self._plan.has_noise and await self._in_worker(has_news):
            raise SpentMore

    def _keep_card(self, card: ModelCard, checkpoint: Checkpoint | None) -> ModelCard:
        """Store the learner's card, or make it the `next_card`, and return it as it is stored."""
        stored = self._state.card() if checkpoint else None
        _warn_of_lost_step(stored, card)
        if stored is not None:  # it keeps the order in which the site's programs pass arrays
            card = with_order_of(stored, card)
        if stored is not None and stored.is_opaque != card.is_opaque:
            self.next_card = card
        else:
            self._state.keep_card(card)
        remember_code(card)
        return card

    def _agreement_for(self, source: DataSource, summary: Summary | None) -> Agreement:
        """Return the agreement that the data need, with their summary on offer."""
        last: tuple[str, ...] = ()
        if summary is not None or source.classes is not None:
            last = last_classes(self._state.path, self._plan)
        agreement: Agreement
        if source.classes is not None:
            summary = source.classes.summary()
            agreement = ClassAgreement(self.contacts, partial(source.classes.merged, last=last))
        elif self._plan.by_sums:
            masked: MakeAgreement = part("masked agreement")
            agreement = masked(self.contacts, self.members)
        else:
            agreement = Agreement(self.contacts)
        if summary is not None:
            agreement.offer(for_rollout(summary, last, self._plan))
        return agreement

    async def _reach(self, agreement: Agreement, check: Check) -> Encoding | None:
        text = f"waiting for others, to agree on the {agreement.subject}"
        self._state.condition.note(Cause.AWAITS_START, text)
        if self._plan.pace:
            check = watching_start(check, self._state.condition)
        encoding = await agreement.reach(check)
        self._state.condition.clear(Cause.AWAITS_START)
        return encoding

    async def _agree_on_classes(
        self, agreement: ClassAgreement, source: DataSource
    ) -> tuple[Learner, ModelCard | None] | None:
        """Give the data the federation's classes. Return their learner and card, if made already.

        A learner of the device's own classes comes first, so that a mistake shows before the wait.
        """
        classes = source.classes
        own = source.dataset
        assert classes is not None
        made = None
        if own is not None:
            learner, card = await self._in_worker(self._learner, own)
            made = (learner, card)
            if isinstance(learner, PartlyPersonal) and learner.has_own_head:
                self.contacts.leave_classes()
                return made

        async def take(encoding: Encoding | None) -> None:
            await self._in_worker(source.take_classes, encoding and classes.agreed(encoding))

        encoding = await self._reach(agreement, take)
        if agreement.schema is None:
            await take(encoding)
        else:
            await self._in_worker(source.follow, agreement.schema)
        return made if source.dataset is own else None

    async def _guess_task(self, start: Start) -> None:
        """Help the node to decide the task. Its next plan ends this start by `PlanChanged`."""
        plan, settings, transport = self._plan, self._settings, self._joining.transport
        if settings.data is None and self._make_learner is None:
            return  # `prepare` says what is missing
        guess, source = await self._first_reading(self._guess)
        self._look_after(source, start)
        transport.plan = plan.digest
        self._state.condition.note(Cause.AWAITS_START, "waiting for others, to decide the task")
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

    def _guess(self) -> tuple[Guess, DataSource]:
        """Return this device's guess of the task, and its data as that task reads them."""
        with blaming_data():
            guess = guess_task(self._settings.sources, self._plan)
        source = self._source(with_task(self._plan, decided_task([guess])))
        if self._make_learner is None and Floors.stored(self._state.path) != Floors():
            # Even the guess tells something of the label, so the owner's consent comes first.
            source.read(self._index, None)
        elif self._keeper is not None:
            # The federation may decide on the other task.
            with suppress(UnusableDataError, ModuleFailsError):
                source.read_alone(self._index)
        return guess, source

    def _make_keeper(self, checkpoint: Checkpoint | None) -> TableKeeper | None:
        if checkpoint is not None and checkpoint.t >= self._plan.last:
            return None  # nothing is left that would be worth a wait
        if self._settings.data is None or self._settings.dealt or self._make_learner:
            return None
        return TableKeeper(self._settings, self._state, self._plan, self._index, self._in_worker)

    async def _first_reading(self, read: Callable[[], Item]) -> Item:
        if self._keeper is not None:
            return await self._keeper.first_reading(read, self._joining.transport.router)
        found: Item = await self._in_worker(read)
        return found

    def _look_after(self, source: DataSource, start: Start) -> None:
        """Start the tasks that go beside every wait, once the data have been read."""
        source.store_size()
        if self._alone.has_offer:
            start(self._alone.run(), "alone")
        if self._keeper is not None and takes_changes(self._plan):
            start(self._keeper.run(partial(self._read_changed, source)), "table")

    def _read_changed(self, source: DataSource) -> None:
        if self._card is None:
            source.read_alone(self._index)
        else:
            source.read_by(self._index, self._card)
        if self._alone.has_offer:  # a model is made of these rows before any round takes them
            source.store_size()

    def _learner(self, dataset: Dataset | None) -> tuple[Learner, ModelCard | None]:
        """Return the learner and, unless it is a person's own, how to build its model again."""
        plan, index, budget = self._plan, self._index, self.budget
        if self._make_learner is not None and self._settings.flower is not None:
            # A trial would be a training that the app's own code does not expect.
            return self._make_learner(plan, index), None
        if self._make_learner is not None:
            if budget is not None:
                raise UserError(
                    "privacy: what a learner of your own spends of epsilon cannot be counted",
                    "leave out make_learner, or the plan's [privacy] or epsilon",
                )
            learner = self._make_learner(plan, index)
            if not isinstance(learner, Proxy):  # which stands for a built-in one, in a scenario
                check_own_learner(plan)
                for name in ("train", "evaluate"):
                    if getattr(self._settings, name) is not None:
                        message = f"{name} and make_learner exclude each other"
                        raise UserError(message, "leave one out")
            try_learner(learner, plan)
            return with_personal(learner, plan), None
        own = budget if isinstance(budget, Budget) else None
        return build_learner(plan, index, self._settings, dataset, budget=own, start=self._start)


def _warn_of_lost_step(stored: ModelCard | None, card: ModelCard) -> None:
    had_step = stored is not None and stored.calling is not None and stored.calling.has_step
    if had_step and card.calling is not None and not card.calling.has_step:
        warn_once(
            "a step of your own has trained this model so far; without "
            + flag("train")
            + ", panmesh's step goes on, and your optimiser's state is dropped"
        )


def fit_to_checkpoint(
    learner: Learner, card: ModelCard | None, checkpoint: Checkpoint | None, settings: PeerSettings
) -> None:
    """Give an unused learner the layout of its checkpoint. Raises UserError or StateError."""
    if checkpoint is not None:
        follow_layout(learner, checkpoint)
        schema = card.schema if card and not card.is_opaque else None
        check_learner(completed(checkpoint, learner), learner, schema, settings.state)
