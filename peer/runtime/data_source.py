"""A live peer's data set: read, encoded as its stored model or the federation says, split as at its
last start, and read again when its files change."""

from __future__ import annotations

import glob
import logging
import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.schema import Schema, difference
from peer.data.dataset.splits import Sides, keep_sides
from peer.data.encoding.summary import Summary
from peer.data.sources.spec import split_spec
from peer.errors import ConsentError, StateError, UserError
from peer.learning.learner import Learner, LocalState, local_state, restore
from peer.learning.training.prior import PRIOR
from peer.plan import Plan
from peer.plan.catalog import DATA_SETS
from peer.plan.tables.data import Encoding
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint
from peer.storage.owner.consent import Consent
from peer.storage.state import CARD_COPY, MODEL_CARD, StateDirectory

if TYPE_CHECKING:
    from peer.data.loading.local_data import LocalData
    from peer.runtime.owner.guard import Guard

log = logging.getLogger(__name__)

SETTLED: Final = 2.0
"""Seconds for which changed files must be left alone before they are read: a writer may be busy."""
AS_BEFORE = "give the data and the model of before, or another --state"


def check_schema(stored: Schema, schema: Schema, state: Path) -> None:
    """Raise StateError when the data's `schema` is not that of the model in `state`."""
    if (parted := difference(stored, schema)) is not None:
        raise StateError(
            f"the model in {state} has {parted.theirs}, the data now have {parted.ours}", AS_BEFORE
        )


class DataSource:
    """Call `read`, then `encode` if there is a summary, then `take`. All raise UserError.

    `start` is the card of the model that the federation starts from. The `guard` sees each reading
    of the device's own data, before the caller gets anything of it; by default it is the device's.
    """

    def __init__(
        self,
        plan: Plan,
        settings: PeerSettings,
        state: StateDirectory,
        start: ModelCard | None = None,
        guard: Guard | None = None,
    ) -> None:
        self._guard = guard
        self._start = start
        self.is_own = settings.data is not None and not settings.dealt
        self.dataset: Dataset | None = None
        self._plan, self._settings, self._state = plan, settings, state
        self._local: LocalData | None = None
        self._encoded_by: Encoding | None = None
        self._sides: Sides | None = None
        self._splits_by_row = False

    def read(self, index: int, checkpoint: Checkpoint | None) -> Summary | None:
        """Read the data, and return their summary if the peers must agree on an encoding.

        Raises StateError when the encoding of the checkpoint's model is lost.
        """
        from peer.data.loading.loading import read_data
        from peer.data.loading.mended_sides import mended_sides
        from peer.learning.build import check_model
        from peer.learning.training.tasks import task_for

        plan, settings = self._plan, self._settings
        check_model(plan, settings.model)
        targets = task_for(plan, settings.task).targets
        card = self._card_of_version_1() if checkpoint is None else self._stored_card(checkpoint)
        card = card or self._start
        spec = settings.data or plan.data
        bound = card and (
            card.encoding or card.schema.standardised or card.schema.features or card.data_version
            or card.base
        )  # fmt: skip
        _, source, options = split_spec(spec)
        is_former = checkpoint is not None and checkpoint.has_former_split
        is_former = is_former and source not in DATA_SETS and "version" not in options
        if spec == "own" or not (self.is_own or bound or is_former):
            return None  # `prepare` loads them, once for all peers of the process
        if card is None and checkpoint is not None and checkpoint.is_version_1:
            spec += "&version=1" if "#" in spec else "#version=1"
        elif is_former:  # the card keeps this for later starts
            spec += "&version=3" if "#" in spec else "#version=3"
        local = read_data(
            spec,
            plan,
            targets,
            dealt=not self.is_own,
            index=index,
            card=card,
            model=settings.model,
            device=settings.device,
            is_new=checkpoint is None,
        )
        self._splits_by_row = local.reading.is_private and local.reading.splits_by_row
        if (summary := local.summary()) is None:
            self.dataset = local.dataset()
            if card is not None and checkpoint is not None and checkpoint.is_version_1:
                # That checkpoint has no schema of its own; its card only guesses the colour mode.
                schema = self.dataset.schema
                check_schema(replace(card.schema, colour=schema.colour), schema, self._state.path)
            self._sides = None if checkpoint is None else mended_sides(local, self._state.sides())
        elif checkpoint is None:
            self._local = local
        else:
            raise StateError(
                f"the encoding of the model in {self._state.path} is lost: neither {MODEL_CARD} "
                f"nor {CARD_COPY} can be read",
                f"restore {MODEL_CARD}, or copy it from another peer of this federation",
            )
        self._check(local, self.dataset)
        return summary

    def _check(self, local: LocalData, dataset: Dataset | None) -> None:
        from peer.runtime.owner.guard import Guard

        if self.is_own:
            self._guard = self._guard or Guard(self._settings)
            self._guard.check(local, dataset)

    def read_again(self, index: int, card: ModelCard) -> tuple[Dataset, Sides | None]:
        """Return what `take` does, of the peer's own data as they are now and a model's card.

        Raises UserError, or StateError when they no longer fit that model.
        """
        from peer.data.loading.loading import read_data
        from peer.learning.training.tasks import task_for

        plan, settings = self._plan, self._settings
        assert settings.data is not None
        targets = task_for(plan, settings.task).targets
        local = read_data(
            settings.data,
            plan,
            targets,
            index=index,
            card=card,
            model=settings.model,
            device=settings.device,
        )
        dataset = local.dataset(quiet=True)
        self._check(local, dataset)
        check_schema(card.schema, dataset.schema, self._state.path)
        return keep_sides(dataset, self._state.sides())

    def encode(self, encoding: Encoding | None) -> None:
        """Encode the data; None reads them as earlier releases do."""
        assert self._local is not None
        if encoding is None:
            self.dataset = self._local.dataset_as_before()
        elif encoding != self._encoded_by:
            self.dataset = self._local.dataset(encoding)
        self._check(self._local, self.dataset)
        self._encoded_by = encoding

    def take(self) -> tuple[Dataset | None, Sides | None]:
        """Return the data set, None where `prepare` loads it, and the sides to store."""
        dataset, self.dataset, self._local = self.dataset, None, None
        if dataset is None or not self.is_own:
            return dataset, None
        return keep_sides(dataset, self._sides)

    def store_sides(self, sides: Sides) -> None:
        """Write the sides to the state. Raises StateError.

        A split by row needs no memory, and must have none: an earlier row would decide the side of
        its later copies. Only the split of a model from release 0.4.0 or before is then kept.
        """
        self._state.keep_sides(sides, is_binding=self._sides is not None or not self._splits_by_row)

    def _card_of_version_1(self) -> ModelCard | None:
        """Return a card that release f270cb2 left in round 1: others may have finished it."""
        card = self._state.card()
        return card if card is not None and card.data_version == 1 else None

    def _stored_card(self, checkpoint: Checkpoint) -> ModelCard | None:
        """Return the card of a checkpoint's model; None where its encoding is lost."""
        card, schema = self._state.card(), checkpoint.schema
        if card is not None or schema is None or schema.encoding is not None:
            return card
        if schema.standardised:
            log.warning(
                "%s is lost: the scale is computed again, and is the model's only if the data "
                "have not changed",
                self._state.path / MODEL_CARD,
            )
        return ModelCard(self._plan.model, self._settings.model, self._plan.seed, schema)


class DataWatch:
    """Tells whether the files and folders of a data spec have changed. Make it before reading."""

    def __init__(self, spec: str) -> None:
        from peer.data.dataset.classes import ClassPlan
        from peer.data.sources.registry import parse_spec

        self._parts = parse_spec(spec, ClassPlan())[1].parts
        self._read = self._seen = self._stamps()
        self._seen_at = time.monotonic()
        self._asking: Path | None = None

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
        newest = max((changed for changed, _ in stamps.values()), default=0.0)
        if stamps == self._read or max(now - self._seen_at, time.time() - newest) < SETTLED:
            return False
        self._read = stamps
        return True

    def _stamps(self) -> dict[str, tuple[float, int]]:
        """Return time and size by path. A folder changes with the files that come and go in it."""
        stamps = {}
        for part in self._parts:
            is_plain = Path(part).exists()
            for path in [part] if is_plain else glob.glob(part, recursive=True):  # noqa: PTH207
                for own in (path, *(folder for folder, _, _ in os.walk(path))):
                    with suppress(OSError):
                        status = Path(own).stat()
                        stamps[own] = status.st_mtime, status.st_size
        return stamps


def prior_of(learner: Learner) -> LocalState:
    """Return an unused learner's prior, which is that of its present data."""
    return {name: value for name, value in local_state(learner).items() if name == PRIOR}


@dataclass(frozen=True)
class NewData:
    """The data of peer `index`, whose model has the `card`; `make` builds a learner of them."""

    watch: DataWatch
    source: DataSource
    index: int
    card: ModelCard
    make: Callable[[Dataset], tuple[Learner, ModelCard | None]]
    state: StateDirectory

    def learner_after(self, learner: Learner) -> Learner | None:
        """Return a learner of the changed data that goes on where `learner` is, or None.

        Data that cannot be used end no peer: it keeps those that it has.
        """
        if not self.watch.has_changed():
            return None
        try:
            dataset, sides = self.source.read_again(self.index, self.card)
            newer, _ = self.make(dataset)
            if newer.manifest != learner.manifest:
                raise UserError("they would change the model's layout")
        except (UserError, StateError) as error:
            log.warning("the changed data cannot be used, so the rows of before stay: %s", error)
            if isinstance(error, ConsentError):
                log.warning("hint: %s", error.hint)
                self.watch.await_consent(self.state.path)
            return None
        restore(newer, local_state(learner) | prior_of(newer))
        if sides is not None:
            self.source.store_sides(sides)
        log.info("learning from %d training samples now", newer.samples)
        return newer
