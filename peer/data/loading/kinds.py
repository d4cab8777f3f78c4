"""The kinds of data, and the one place where a reading chooses between them.

Samples are the plain kind: arrays, images, texts, and what a user's Dataset gives. Tables are the
other. A kind answers for itself at each stage, so nobody else needs to know which one it has:

    `RawData`     what a source has read
    `LocalData`   with labels and a split; it gives the summary, and by an encoding the `Dataset`
    `Disclosure`  what of those data leaves the device
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import NamedTuple, Protocol

import numpy as np

from peer import wording
from peer.base.logs import warn_once
from peer.base.parts import part
from peer.data.dataset.card import Reads
from peer.data.dataset.classes import task_of_numbers
from peer.data.dataset.dataset import Samples
from peer.data.dataset.lazy_rows import unread
from peer.data.loading.array_data import ArrayData, check_image_size
from peer.data.loading.local_data import LocalData
from peer.data.loading.reading import Reading
from peer.data.pretrained.base import Base
from peer.data.pretrained.items import ArrayImages
from peer.data.sources.registry import Reader
from peer.data.sources.spec import Request
from peer.data.sources.tabular import Tabular
from peer.errors import UserError
from peer.plan import PartitionPlan
from peer.plan.tables.data import TablePlan


class LabelHints(NamedTuple):
    """What the labels of so many `rows` say about a task that is not decided yet."""

    is_quantity: bool
    has_names: bool
    rows: int


class RawData(ABC):
    """What a source has read, before labels are numbered and rows are split.

    Every method raises UserError for data that cannot be used.
    """

    roles: TablePlan = TablePlan()
    """The columns that have a role, by the plan and by the options of the spec."""

    @abstractmethod
    def local(self, reading: Reading) -> LocalData:
        """Return the data checked and split, for the peers of a reading."""

    @abstractmethod
    def task(self) -> tuple[str, str]:
        """Return classification or regression, as the labels suggest, and the reason in words."""

    def label_hints(self) -> LabelHints | None:
        """Return what a device tells the node about its labels; None if it takes no side."""
        return None

    def site_names(self, column: str, partition: PartitionPlan) -> list[str]:  # noqa: ARG002
        """Return the sites that a column names, in the order of their peers; [] without columns."""
        return []


class TableReader(Protocol):
    """The part "tables"."""

    def __call__(self, given: Tabular, request: Request, *, quiet: bool) -> RawData:
        """Read what a source has passed on. Raises UserError."""


def read_raw(read: Reader, request: Request, *, quiet: bool = False) -> RawData:
    """Return what a source reads for a request. If `quiet`, files give no notes, as is right for a
    look that another reading follows. Raises UserError."""
    found = read(request)
    if isinstance(found, Samples):
        return RawSamples(found)
    read_tables: TableReader = part("tables")
    return read_tables(found, request, quiet=quiet)


class RawSamples(RawData):
    """The `RawData` of the plain kind. Samples have no columns."""

    def __init__(self, samples: Samples) -> None:
        self._samples = samples

    def local(self, reading: Reading) -> LocalData:
        """See `RawData`."""
        if reading.request.pretrained:
            return ArrayData(self._for_base(reading), reading)
        samples = self._samples
        if (x := unread(samples.train[0])) and x.ndim == 4:
            check_image_size(reading.request.text, x.shape[1:], len(x), reading.plan)
        return ArrayData(samples, reading)

    def task(self) -> tuple[str, str]:
        """See `RawData`. In torch, integers are classes."""
        if self._samples.task is not None:
            return self._samples.task
        y = self._samples.train[1]
        if y.dtype.kind != "f" or y.size != len(y):
            return "classification", "the labels are classes"
        return task_of_numbers("the label", y.ravel().astype(np.float64))

    def _for_base(self, reading: Reading) -> Samples:
        """Return the images as the inputs of a pretrained model."""
        found = self._samples
        name = reading.request.text
        if not reading.request.labelled:
            raise UserError(
                f"{name}: a language model takes text, not arrays",
                "give " + wording.flag("data", "text:FILE"),
            )
        parts = [(ArrayImages(x, found.scale, name), y) for x, y in filter(None, found[:2])]
        if (first := unread(found.train[0])) and first.source.draws:
            warn_once(
                f"{name}: a pretrained model sees one fixed draw of each sample's random changes"
            )
        base = base_for(reading, "images")
        train, *test = ((base.inputs(images), y) for images, y in parts)
        found = found._replace(train=train, test=test[0] if test else None)
        return found._replace(scale=1.0, colour=None, base=base.card)


class UnusableBaseError(UserError):
    """The data could be read, but the pretrained model that takes them cannot be used."""


def base_for(reading: Reading, reads: Reads) -> Base:
    """Return the pretrained model of a reading. Raises UnusableBaseError."""
    request = reading.request
    model = request.sources.texts.model
    stored = reading.card.base if reading.card else None
    try:
        return Base.of_plan(reading.plan, model, reads, request.device, stored=stored)
    except UserError as error:
        raise UnusableBaseError(
            error.message, error.hint, option=error.option, value=error.value
        ) from None
