"""What a device does while its data are absent, broken or a stump, and when they change.

A *table* here is any kind of a device's own data: files, a function or a Dataset.
A running device goes on with the rows that it has in memory. One that starts has none, so it waits,
and its stored model stays in use. Both say why in the state's condition.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from peer.base.condition import Cause
from peer.base.sources import Sources, is_object
from peer.base.user_code import HELD, with_place
from peer.data.dataset.card import ModelCard, with_order_of
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.splits import keep_sides
from peer.data.loading.reading import takes_changes
from peer.data.sources.growth import forget_reading, has_other_samples, present_data, watch
from peer.data.sources.objects import Form, form_of
from peer.data.sources.registry import SOURCES, reader_of
from peer.errors import ConsentError, StateError, UserError
from peer.learning.learner import Learner, local_state, restore
from peer.network.transport.router import Router
from peer.plan import Plan
from peer.runtime.data import data_source
from peer.runtime.data.data_source import (
    DataSource,
    DataWatch,
    OtherInputsError,
    UnusableDataError,
    prior_of,
)
from peer.runtime.data.loader_source import kind_of_source, loaders_now
from peer.runtime.health.slow_start import stay_away
from peer.runtime.owner.last_data import absolute_spec
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS
from peer.storage.generations import holds_model, model_directory, stored_plan
from peer.storage.owner.known_table import KnownTable, ShrunkError
from peer.storage.state import StateDirectory, stored_card

log = logging.getLogger(__name__)

LOOK: Final = 20.0
"""Seconds between two looks at the files while all is well."""
LOOK_FOR_REMEDY: Final = 5.0
"""Seconds between two looks while the table cannot be used."""
RETRY: Final = 600.0
"""Seconds after which such a table is read again unchanged: the fault may be a file server's."""
RETRY_FUNCTION: Final = 60.0
"""The same for a function or a Dataset, of which a look sees only a few samples."""
_CAUSES: Final = (Cause.TABLE_ABSENT, Cause.TABLE_REFUSED, Cause.TABLE_SHRUNK)

Item = TypeVar("Item")
LEAST_REST: Final = 15.0
"""Seconds between two calls of a data function, unless a renewal comes first."""
REST_PER_SECOND: Final = 100
"""[choice] Seconds of rest for each second that a call has taken."""


def can_grow(sources: Sources) -> bool:
    """Tell whether the data are a function, Datasets or DataLoaders. Raises UserError."""
    if is_object(sources.data):
        return callable(sources.data) or form_of(sources.data) is Form.LOADERS
    name = reader_of(sources)[1].text.partition(":")[0]
    return name not in SOURCES and not sources.data.startswith(HELD)


def are_known(state: Path, spec: str | None) -> bool:
    """Tell whether the device of a state has learned from the data of a spec."""
    last = KnownTable.stored(state).data
    if spec is None or last is None:
        return False
    # A program's object has another name at every start.
    are_objects = last.startswith(HELD) and spec.startswith(HELD)
    return are_objects or last == absolute_spec(spec)


class FunctionWatch:
    """Tells when sources that `can_grow` must be read again. Use it in the thread that reads.

    All samples are looked at once in `renewal` rounds, however long that takes. `data_now` gives
    them anew, and by default it is the sources' object or function.
    """

    def __init__(
        self, sources: Sources, renewal: int, data_now: Callable[[], Any] | None = None
    ) -> None:
        self._sources = sources
        self._data_now = data_now or partial(present_data, sources, reader_of(sources)[1].argument)
        self._is_function = callable(sources.data) or not is_object(sources.data)
        self._renewal = renewal
        self._rounds = 0  # since the last look at all samples
        self._due = time.monotonic() + LEAST_REST
        if watch(sources):  # under an earlier plan, and the new one may be for a new class
            self._look()

    def count_round(self) -> None:
        """Note that a round begins."""
        self._rounds += 1

    def has_changed(self) -> bool:
        """Tell whether the data have other samples than at the last reading, if a look is due."""
        is_resting = time.monotonic() < self._due and self._rounds < self._renewal
        return not (self._is_function and is_resting) and self._look()

    def forget(self) -> None:
        """Let the next reading call the function and read every sample."""
        forget_reading(self._sources)

    def _look(self) -> bool:
        began = time.monotonic()
        is_whole = self._rounds >= self._renewal
        has_changed = has_other_samples(self._sources, self._data_now, is_whole=is_whole)
        now = time.monotonic()
        self._due = now + max(LEAST_REST, REST_PER_SECOND * (now - began))
        if is_whole or has_changed:
            self._rounds = 0
        if has_changed:
            self.forget()
        return has_changed


class TableKeeper:
    """Watches the own data of peer `index`. Make it before they are first read.

    `in_worker` runs a function in the one thread that reads and trains. Raises UserError.
    """

    def __init__(
        self,
        settings: PeerSettings,
        state: StateDirectory,
        plan: Plan,
        index: int,
        in_worker: Callable[..., Any],
    ) -> None:
        assert settings.data is not None
        self._settings = settings
        self._spec = settings.data
        self._state = state
        self._index = index
        self._in_worker = in_worker
        self._watch = DataWatch(settings.data)
        self._noun = "table" if plan.table.label else "data"
        self._goes_on = takes_changes(plan)
        self._function: FunctionWatch | None = None
        self._plan = plan
        if self._goes_on and not settings.sources.is_opaque and can_grow(settings.sources):
            self._function = FunctionWatch(settings.sources, plan.periods.every)
        self._retry_at = math.inf
        self._has_asked = False  # whether the owner is asked to confirm a smaller table
        self._has_news = False  # whether a look has found usable rows that no learner has yet

    def follow(self, settings: PeerSettings) -> None:
        """Take the settings once it is known whose measure decides."""
        self._settings = settings
        if self._goes_on and (sources := settings.sources).is_opaque:
            data_now = partial(loaders_now, sources, self._plan, self._index)
            self._function = FunctionWatch(sources, self._plan.periods.every, data_now)

    async def first_reading(self, read: Callable[[], Item], router: Router) -> Item:
        """Return what `read` does, as soon as the table lets it.

        Raises its UserError or StateError at a first start, for data that this device has never
        used, and where the fault is not the table's. Another plan ends the wait from outside.
        """
        answer = router.otherwise
        while True:
            try:
                found: Item = await self._in_worker(read)
            except (UserError, OtherInputsError) as error:
                if not await self._in_worker(self._can_await, error):
                    self._clear()
                    raise
                self._refuse(error, f"waiting for the {self._noun}; the last model stays in use")
            else:
                self._accept()
                router.otherwise = answer
                return found
            stay_away(router, "this device waits for its data")
            await self._pause()
            while not await self._in_worker(self._is_due):
                await self._pause()

    async def run(self, read: Callable[[], object]) -> None:
        """Try each change of the table by `read`, so that the condition is true between rounds."""

        def look() -> None:
            if self._is_due():
                self._attempt(read)
                self._has_news = not self._is_refused

        while True:
            await self._pause()
            await self._in_worker(look)

    def learner_after(
        self,
        source: DataSource,
        card: ModelCard,
        make: Callable[[Dataset | None], tuple[Learner, ModelCard | None]],
        learner: Learner,
    ) -> Learner | None:
        """Return a learner of the changed data that goes on where `learner` is, or None.

        Its model has the `card`, and `make` builds it. Data that cannot be used end no peer.
        """

        def renewed() -> Learner:
            dataset, sides = source.read_by(self._index, card), None
            if dataset is not None:
                dataset, sides = keep_sides(dataset, self._state.sides())
            newer, newer_card = make(dataset)
            if newer.manifest != learner.manifest:
                raise UserError("they would change the model's layout")
            restore(newer, local_state(learner) | prior_of(newer))
            source.store_size()
            if newer_card is not None and dataset is not None:  # the new rows may have other ranges
                site = with_order_of(card, newer_card).site
                self._state.keep_card(replace(card, site=site))
            if sides is not None:
                source.store_sides(sides)
            log.info("learning from %d training samples now", newer.samples)
            return newer

        if self._function is not None:
            self._function.count_round()
        if self._is_due() or (self._has_news and not self._watch.is_changing):
            self._has_news = False
            return self._attempt(renewed)
        return None

    @property
    def _is_refused(self) -> bool:
        return self._retry_at != math.inf

    async def _pause(self) -> None:
        if self._watch.is_changing:
            await asyncio.sleep(data_source.SETTLED)
        else:
            await asyncio.sleep(LOOK_FOR_REMEDY if self._is_refused else LOOK)

    def _is_due(self) -> bool:
        """Tell whether the table should be read again now."""
        if self._watch.has_changed() or (self._function and self._function.has_changed()):
            return True
        if self._function is not None and time.monotonic() >= self._retry_at:
            self._function.forget()
        is_confirmed = self._has_asked and KnownTable.stored(self._state.path).asked is None
        return (is_confirmed or time.monotonic() >= self._retry_at) and not self._watch.is_changing

    def _attempt(self, read: Callable[[], Item]) -> Item | None:
        try:
            found = read()
        except (UserError, StateError) as error:
            self._refuse(error, "the changed data cannot be used, so the rows of before stay")
            return None
        self._accept()
        return found

    def _can_await(self, error: UserError | StateError) -> bool:
        """Tell whether an error of the start will pass when the table is as it was."""
        path = self._state.path
        if isinstance(error, ShrunkError):
            return True
        has_other_inputs = isinstance(error, OtherInputsError) and self._goes_on
        is_watched = self._watch.has_files or self._function is not None
        if not (is_watched and (has_other_inputs or isinstance(error, UnusableDataError))):
            return False
        return are_known(path, self._spec) and holds_model(path) and not self._fits_last_model()

    def _fits_last_model(self) -> bool:
        """Tell whether the table still serves the model from before a change of the plan. Then it
        is whole, and what it cannot follow is the new plan."""
        path = self._state.path
        folder = model_directory(path)
        plan = stored_plan(folder)
        card = stored_card(folder)
        if plan is None or card is None or any(path.glob(CHECKPOINTS)):
            return False
        source = kind_of_source(self._settings)(plan, self._settings, self._state, is_trial=True)
        return source.fits(self._index, card)

    def _refuse(self, error: UserError | StateError, consequence: str) -> None:
        path = self._state.path
        self._retry_at = time.monotonic() + (RETRY_FUNCTION if self._function else RETRY)
        self._has_asked = isinstance(error, ShrunkError)
        if self._has_asked:
            cause = Cause.TABLE_SHRUNK
        else:
            cause = Cause.TABLE_ABSENT if self._watch.is_absent else Cause.TABLE_REFUSED
            KnownTable.stored(path).asking(None).keep(path)
        if isinstance(error, ConsentError):
            self._watch.await_consent(path)
        text = f"{consequence}: {with_place(error)}"
        if self._state.condition.note(cause, f"{text}; {error.hint}" if error.hint else text):
            log.warning("%s", text)
            if error.hint:
                log.warning("hint: %s", error.hint)
        self._state.condition.clear(*(other for other in _CAUSES if other is not cause))

    def _accept(self) -> None:
        if self._is_refused:
            log.info("the data can be used again")
        self._clear()

    def _clear(self) -> None:
        self._retry_at = math.inf
        self._has_asked = False
        self._state.condition.clear(*_CAUSES)
