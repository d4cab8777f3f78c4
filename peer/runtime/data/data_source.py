"""A live peer's data set: read, encoded as its stored model or the federation says, split as at its
last start, and read again when it changes."""

from __future__ import annotations

import glob
import logging
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from peer.data.dataset.card import ModelCard
from peer.data.dataset.classes import MAX_CLASSES
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.labels import Classes
from peer.data.dataset.schema import NO_SCHEMA, Schema, difference
from peer.data.dataset.splits import Keys, Sides, keep_sides
from peer.data.encoding.summary import Summary
from peer.data.sources.unreadable import UnreadableSampleError
from peer.errors import StateError, UserError
from peer.learning.learner import Learner, LocalState, local_state
from peer.learning.training.prior import PRIOR
from peer.plan import Plan
from peer.plan.catalog import DATA_SETS
from peer.plan.tables.data import Encoding
from peer.runtime.module.new_code import carried_sides
from peer.runtime.owner.last_data import absolute_spec, has_own_rows
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint
from peer.storage.generations import holds_model
from peer.storage.owner.consent import Consent
from peer.storage.owner.known_table import KnownTable, Size, check_size
from peer.storage.state import CARD_COPY, MODEL_CARD, StateDirectory
from peer.wording import flag

if TYPE_CHECKING:
    from peer.data.loading.array_classes import ArrayClasses
    from peer.data.loading.local_data import LocalData
    from peer.runtime.owner.guard import Guard

log = logging.getLogger(__name__)

SETTLED: Final = 2.0
"""Seconds for which changed files must be left alone before they are read: a writer may be busy."""
AS_BEFORE = "give the data and the model of before, or another " + flag("state")


class UnusableDataError(UserError):
    """The data themselves are absent, cannot be read, or do not fit the stored model."""


class OtherInputsError(StateError):
    """The data can be read, but are not the inputs of the stored model."""


@contextmanager
def blaming_data() -> Iterator[None]:
    """Raise the block's plain UserError as an `UnusableDataError`; most subclasses say more."""
    try:
        yield
    except UserError as error:
        if type(error) not in (UserError, UnreadableSampleError):
            raise
        raise UnusableDataError(
            error.message, error.hint, option=error.option, value=error.value
        ) from error.__cause__


def check_schema(stored: Schema, schema: Schema, state: Path) -> None:
    """Raise StateError when the data's `schema` is not that of the model in `state`."""
    if (parted := difference(stored, schema)) is not None:
        raise StateError(
            f"the model in {state} has {parted.theirs}, the data now have {parted.ours}", AS_BEFORE
        )


def _binds_data(card: ModelCard) -> bool:
    """Tell whether a card has a say in how data are read."""
    has_columns = card.encoding or card.schema.standardised or card.schema.features
    has_own_rules = card.reads_by_position or card.has_plain_split
    return bool(has_columns or has_own_rules or card.base or card.factory)


class DataSource:
    """Call `read`, then `encode` if there is a summary, then `take`. All raise UserError.

    `start` is the card of the model that the federation starts from. The `guard` sees each reading
    of the device's own data, before the caller gets anything of it; by default it is the device's.
    `on_table` gets the plan and the samples of each reading that could make a model. A source that
    `is_trial` stores nothing.
    """

    def __init__(
        self,
        plan: Plan,
        settings: PeerSettings,
        state: StateDirectory,
        start: ModelCard | None = None,
        guard: Guard | None = None,
        *,
        on_table: Callable[[Plan, Callable[[], Dataset | None]], None] | None = None,
        is_trial: bool = False,
    ) -> None:
        self._on_table = on_table
        self._is_trial = is_trial
        self._size: Size | None = None  # of the last reading
        self._guard = guard
        self._start = None if start is None or start.is_opaque else start
        self.is_own = settings.data is not None and not settings.dealt
        self.dataset: Dataset | None = None
        self._plan, self._settings, self._state = plan, settings, state
        self.classes: ArrayClasses | None = None
        """Set if the peers have nothing but these to agree on; see `take_classes` and `follow`."""
        self._local: LocalData | None = None
        self._encoded_by: Encoding | None = None
        self._sides: Sides | None = None
        self._splits_by_row = False

    def read(self, index: int, checkpoint: Checkpoint | None) -> Summary | None:
        """Read the data, and return their summary if the peers must agree on an encoding.

        Raises StateError when the encoding of the checkpoint's model is lost.
        """
        from peer.data.loading.plain_split import settled_sides
        from peer.learning.kinds.kind import kind_of
        from peer.runtime.data.last_classes import within_head

        plan, settings = self._plan, self._settings
        if checkpoint is not None and checkpoint.schema == NO_SCHEMA:
            raise StateError(
                f"only your own step and evaluation can call the model in {self._state.path}",
                "give "
                + flag("train")
                + " and "
                + flag("evaluate")
                + ", or another "
                + flag("state"),
            )
        kind_of(settings.sources).check(plan)
        card = self._stored_card(checkpoint) or self._start
        spec = settings.data or plan.data
        is_bound = card is not None and _binds_data(card)
        if spec == "own" or not (self.is_own or is_bound):
            return None  # `prepare` loads them, once for all peers of the process
        self._local = local = self._read(spec, index, card, is_new=checkpoint is None)
        self._splits_by_row = local.reading.is_private and local.reading.splits_by_row
        summary = local.summary()
        if summary is None and checkpoint is None and (classes := self._open_classes(local)):
            self.classes = classes
            if len(classes.counts) > 1:  # or else there is no model until others bring more
                with blaming_data():
                    self.dataset = local.dataset()
        elif summary is None:
            with blaming_data():
                self.dataset = local.dataset()
            if checkpoint is not None:
                self._check_inputs(card, checkpoint, self.dataset.schema)
                self._sides = local.known_sides(self._state.sides())
            with blaming_data():
                self._sides = settled_sides(local, self._sides)
        elif checkpoint is None:
            summary = within_head(summary, local.reading, self._state.path)
        else:
            raise StateError(
                f"the encoding of the model in {self._state.path} is lost: neither {MODEL_CARD} "
                f"nor {CARD_COPY} can be read",
                f"restore {MODEL_CARD}, or copy it from another peer of this federation",
            )
        self._check(local, self.dataset)
        self._publish(local, self.dataset)
        return summary

    def _open_classes(self, local: LocalData) -> ArrayClasses | None:
        if not has_own_rows(self._settings):
            return None
        return local.classes if local.classes and local.classes.summary() else None

    def take_classes(self, classes: Classes | None) -> None:
        """Give the data the federation's classes in place of their own `classes`, if any."""
        assert self._local is not None and self.classes is not None
        self.classes.wanted = classes
        dataset = self._local.dataset(quiet=True)
        if self.dataset is None or dataset.schema != self.dataset.schema:
            self.dataset = dataset
            self._publish(self._local, dataset)

    def follow(self, theirs: Schema) -> None:
        """Bring the data to the schema of a federation that is under way, as far as they allow."""
        is_complete = theirs.class_names is None or len(theirs.class_names) == theirs.classes
        is_of_samples = not (theirs.text or theirs.features)
        if self.classes and is_of_samples and is_complete and 2 <= theirs.classes <= MAX_CLASSES:
            self.take_classes(Classes(theirs.classes, theirs.class_names))

    def _read(self, spec: str, index: int, card: ModelCard | None, *, is_new: bool) -> LocalData:
        from peer.data.loading.loading import read_data
        from peer.learning.training.tasks import task_for

        targets = task_for(self._plan, self._settings.sources.task).targets
        with blaming_data():
            local = read_data(
                spec,
                self._plan,
                targets,
                dealt=not self.is_own,
                index=index,
                card=card,
                sources=self._settings.sources,
                device=self._settings.device,
                is_new=is_new,
            )
        if self.is_own and has_own_rows(self._settings):
            rows, labelled = local.size
            self._check_size(local.name, Size(rows=rows, labelled=labelled))
        return local

    def _check_inputs(self, card: ModelCard | None, checkpoint: Checkpoint, schema: Schema) -> None:
        """Raise OtherInputsError, or StateError, unless the data's `schema` has the inputs of a
        checkpoint. Other classes are a matter of the module, and not of the data."""
        if checkpoint.is_bare and card is not None and card.schema.shape:
            # Only the card has a schema then, and it has guessed the colour mode.
            check_schema(replace(card.schema, colour=schema.colour), schema, self._state.path)
            return
        if (stored := checkpoint.schema) is None:
            return
        inputs = replace(schema, classes=stored.classes, class_names=stored.class_names)
        try:
            check_schema(stored, inputs, self._state.path)
        except StateError as error:
            raise OtherInputsError(error.message, error.hint) from None

    def _check_size(self, name: str, size: Size) -> None:
        # A start without a model forgets the size, and its trial must foresee that.
        if not self._is_trial or holds_model(self._state.path):
            check_size(name, size, self._state.path, is_trial=self._is_trial)
        self._size = size

    def _check(self, local: LocalData, dataset: Dataset | None) -> None:
        from peer.runtime.owner.guard import Guard

        if self.is_own:
            self._guard = self._guard or Guard(self._settings)
            self._guard.check(local, dataset)

    def _publish(self, local: LocalData, dataset: Dataset | None) -> None:
        """Tell the condition and `on_table` of a usable reading."""
        from peer.runtime.owner.left_out import note_left_out

        if not (self.is_own and has_own_rows(self._settings)):
            return
        if dataset is not None:
            note_left_out(self._state.condition, local, dataset, self._state.path)
        if self._on_table is not None:
            self._on_table(self._plan, lambda: dataset or local.dataset(quiet=True))

    def read_alone(self, index: int) -> None:
        """Read the peer's own data before it has a model's card, for nothing that is sent."""
        assert self._settings.data is not None
        local = self._read(self._settings.data, index, self._start, is_new=True)
        self._publish(local, None)

    def read_by(self, index: int, card: ModelCard) -> Dataset | None:
        """Return the peer's own data as they are now, by a model's card.

        Raises UserError, or StateError when they no longer fit that model.
        """
        assert self._settings.data is not None
        local = self._read(self._settings.data, index, card, is_new=False)
        dataset = local.dataset(quiet=True)
        self._check(local, dataset)
        check_schema(card.schema, dataset.schema, self._state.path)
        self._publish(local, dataset)
        return dataset

    def fits(self, index: int, card: ModelCard) -> bool:
        """Tell whether the peer's own data, as they are now, can be read by a model's card."""
        assert self._settings.data is not None
        try:
            self._read(self._settings.data, index, card, is_new=False).dataset(quiet=True)
        except UserError:
            return False
        return True

    def encode(self, encoding: Encoding | None) -> None:
        """Encode the data; None is for a federation whose model has no encoding."""
        assert self._local is not None
        if encoding is None:
            self.dataset = self._local.dataset_without_encoding()
        elif encoding != self._encoded_by:
            self.dataset = self._local.dataset(encoding)
        self._check(self._local, self.dataset)
        self._publish(self._local, self.dataset)
        self._encoded_by = encoding

    def take(self) -> tuple[Dataset | None, Sides | None]:
        """Return the data set, None where `prepare` loads it, and the sides to store."""
        dataset, local = self.dataset, self._local
        self.dataset = self._local = self.classes = None
        if dataset is None or not (self.is_own or dataset.has_plain_split):
            return dataset, None
        assert local is not None
        return keep_sides(dataset, self._sides or carried_sides(self._state.path, local, dataset))

    def row_keys(self) -> list[Keys]:
        """Return `LocalData.row_keys` of the device's own data, before `take`; none of others."""
        if self._local is None or self.dataset is None or not self._local.reading.is_private:
            return []
        return self._local.row_keys(self.dataset)

    def store_size(self) -> None:
        """Note in the state that the last reading is learned from. Raises StateError."""
        if self._size is not None and self._settings.data is not None:
            path = self._state.path
            size = self._size.at_least(KnownTable.stored(path).size)
            KnownTable(data=absolute_spec(self._settings.data), size=size).keep(path)

    def store_sides(self, sides: Sides) -> None:
        """Write the sides to the state. Raises StateError.

        A split by row needs no memory, and must have none: an earlier row would decide the side of
        its later copies. Only a split that is binding already is then kept.
        """
        self._state.keep_sides(sides, is_binding=self._sides is not None or not self._splits_by_row)

    def _stored_card(self, checkpoint: Checkpoint | None) -> ModelCard | None:
        """Return the card of a checkpoint's model; None where its encoding is lost."""
        card = self._state.card()
        if checkpoint is None:
            # Others may have finished round 1 of a model that no new device could begin.
            return card if card is not None and card.reads_by_position else None
        card = card or self._replaced_card(checkpoint)
        if card is None or not checkpoint.has_plain_split:
            return card
        is_built_in = not has_own_rows(self._settings)
        return card if is_built_in else replace(card, has_plain_split=True)

    def _replaced_card(self, checkpoint: Checkpoint) -> ModelCard | None:
        """Return what a checkpoint tells of a card that is lost; None if that is too little."""
        plan, schema = self._plan, checkpoint.schema
        if checkpoint.is_bare:
            unknown = Schema((), plan.classes or 0)
            factory = self._settings.model
            return ModelCard(plan.model, factory, plan.seed, unknown, reads_by_position=True)
        if schema is None or schema.encoding is not None:
            return None
        if schema.standardised:
            log.warning(
                "%s is lost: the scale is computed again, and is the model's only if the data "
                "have not changed",
                self._state.path / MODEL_CARD,
            )
        return ModelCard(plan.model, self._settings.model, plan.seed, schema)


class DataWatch:
    """Tells whether the files and folders of a data spec have changed. Make it before reading."""

    def __init__(self, spec: str) -> None:
        from peer.data.dataset.classes import ClassPlan
        from peer.data.sources.registry import SOURCES, parse_spec

        request = parse_spec(spec, ClassPlan())[1]
        source = request.text.partition(":")[0]
        self.has_files = source in SOURCES and source not in DATA_SETS
        """Whether the spec names the owner's files, and not a function or a built-in data set."""
        self._parts = request.parts
        self._read = self._seen = self._stamps()
        self._seen_at = time.monotonic()
        self._asking: Path | None = None

    @property
    def is_changing(self) -> bool:
        """Whether the last look has seen a change that has not settled yet."""
        return self._seen != self._read

    @property
    def is_absent(self) -> bool:
        """Whether the last look has found none of the files."""
        return self.has_files and not self._seen

    def await_consent(self, state: Path) -> None:
        """Count it as a change, too, when the owner of a state agrees to what is asked."""
        self._asking = state

    def has_changed(self) -> bool:
        """Tell, once for each change, that the files differ and have `SETTLED`."""
        if self._asking is not None and Consent.stored(self._asking).asked is None:
            self._asking = None
            return True
        stamps, now = self._stamps(), time.monotonic()
        if stamps != self._seen:
            self._seen, self._seen_at = stamps, now
        if stamps == self._read or now - self._seen_at < SETTLED:
            return False
        self._read = stamps
        return True

    def _stamps(self) -> dict[str, tuple[int, ...]]:
        """Return time, size and rights by path. A folder changes as files come and go in it."""
        stamps: dict[str, tuple[int, ...]] = {}
        for part in self._parts:
            # Path.exists would raise where a share has gone stale, or may not be entered.
            is_plain = os.access(part, os.F_OK)
            for path in [part] if is_plain else glob.glob(part, recursive=True):  # noqa: PTH207
                for own in (path, *(folder for folder, _, _ in os.walk(path))):
                    with suppress(OSError):
                        status = Path(own).stat()
                        rights = (status.st_mode, status.st_uid, status.st_gid)
                        stamps[own] = (status.st_mtime_ns, status.st_size, *rights)
        return stamps


def prior_of(learner: Learner) -> LocalState:
    """Return an unused learner's prior, which is that of its present data."""
    return {name: value for name, value in local_state(learner).items() if name == PRIOR}
