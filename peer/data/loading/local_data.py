"""Data that were read, and the one rule for which encoding they get."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from peer import wording
from peer.data.dataset.calling import Calling
from peer.data.dataset.dataset import Array, Dataset
from peer.data.dataset.schema import Statistics
from peer.data.dataset.splits import Keys, Sides, keys_of, renamed
from peer.data.encoding.scales import encoding_of
from peer.data.encoding.summary import LEAST_ROWS, Summary, merge
from peer.data.loading.advice import advise
from peer.data.loading.array_classes import ArrayClasses
from peer.data.loading.disclosure import Disclosure
from peer.data.loading.reading import Reading
from peer.data.sources.spec import flag
from peer.errors import UserError
from peer.plan.tables.data import Encoding, TablePlan, Targets

_IN_THE_PLAN = "give the plan an [encoding]: peer inspect --toml makes one of a public table"


class UnknownClasses(NamedTuple):
    """The `counts` of the samples in each class that a model lacks, whether a module that is built
    anew still `needs_outputs` for them, and the `remedy` in words, if one is known."""

    counts: Mapping[str, int]
    needs_outputs: bool
    remedy: str = ""


class LocalData(ABC):
    """Data before their encoding: that of the stored model, else the plan's, else the one that the
    peers agree on. Under privacy nothing is summarised.

    Each kind of data has a subclass; see `peer.data.loading.kinds`.
    """

    roles: TablePlan = TablePlan()
    """See `RawData`."""
    classes: ArrayClasses | None = None
    """Set for a device's own samples, each of one class: their classes need no encoding."""

    def __init__(self, reading: Reading) -> None:
        """Raises UserError for a scale that the plan's privacy forbids."""
        self.reading, self.plan = reading, reading.plan
        self.name, self.targets = reading.request.text, reading.request.targets
        options = reading.request.options
        self.standardise = flag(options, "standardise") if "standardise" in options else None
        self._fixed = reading.request.encoding
        self._open = self._fixed is None and reading.card is None and not self.plan.has_noise
        if self.plan.has_noise and self.standardise and not self.plan.encoding.columns:
            raise UserError(
                "privacy: mean and deviation of the training samples would be told without noise",
                f"leave out #standardise, or {_IN_THE_PLAN}",
            )

    @property
    @abstractmethod
    def summaries(self) -> list[Summary]:
        """The summary of each site; none of data that need no encoding."""

    @property
    @abstractmethod
    def size(self) -> tuple[int, dict[str, int]]:
        """The number of a device's rows, and by the name of a label how many of them have it."""

    @property
    @abstractmethod
    def disclosure(self) -> Disclosure:
        """What leaves the device of these data."""

    @abstractmethod
    def unknown_classes(self, dataset: Dataset) -> UnknownClasses | None:
        """Return the classes that the model of a `dataset` of these data lacks, if any."""

    def known_sides(self, stored: Sides | None) -> Sides | None:
        """Return the `stored` sides of a peer's rows, with the hashes that these have today."""
        return stored

    def rescaled_sides(self, stored: Sides, before: Encoding | None, dataset: Dataset) -> Sides:
        """Return sides that were `stored` under the encoding of `before`, with the hashes that
        their samples have in a `dataset` of these data."""
        now = dataset.encoding
        if before is None or now is None or before.columns == now.columns:
            return stored
        try:
            of_inputs = {key: getattr(before, key) for key in ("columns", "clip", "double")}
            old = keys_of(self._encoded(now.model_copy(update=of_inputs)))
        except UserError:  # a column is gone, so no sample can be recognised
            return stored
        return renamed(stored, np.concatenate(old), np.concatenate(keys_of(dataset)))

    def row_keys(self, dataset: Dataset) -> list[Keys]:
        """Return a key [m] of each sample of a `dataset` of these data, once for each way in which
        they can be recognised under another path."""
        return [np.concatenate(keys_of(dataset))]

    @abstractmethod
    def _encoded(self, encoding: Encoding) -> Dataset:
        """Return the data set by an encoding."""

    @abstractmethod
    def _unencoded(self, hint: str) -> Dataset:
        """Return the data set of complete numbers as they are; `hint` is for other data."""

    def _without_other_units(self, encoding: Encoding) -> list[Summary] | None:  # noqa: ARG002
        """Return the `summaries` without the scales of sites that seem to have another unit than
        their merged `encoding`; None if no site does. A device with such data is refused."""
        return None

    def summary(self) -> Summary | None:
        """Return what this peer tells the others, None where there is nothing to agree on."""
        if not self._open or self.reading.dealt:
            return None
        return next(iter(self.summaries), None)

    def dataset(self, encoding: Encoding | None = None, *, quiet: bool = False) -> Dataset:
        """Return the data set; `encoding` is the agreed one, by default that of these data alone.

        Unless `quiet`, warns of scales and classes that will harm. Raises UserError when the data
        do not fit.
        """
        encoding = self._fixed or encoding
        if encoding is None and self._open and self.summaries:
            summaries = dict(enumerate(self.summaries))
            # The peers of any other partition have the same data, and so no scale to sum.
            is_apart = self.reading.dealt and self.plan.partition.kind == "sites"
            encoding = (encoding_of if is_apart else merge)(summaries, self.plan)
            # Masked sums need three sites for a scale, and a mixture is better than none.
            if not self.plan.by_sums and (fitting := self._without_other_units(encoding)):
                encoding = merge(dict(enumerate(fitting)), self.plan)
        if encoding is not None:
            dataset = self._encoded(encoding)
        elif self.reading.card is not None:
            dataset = self._by_itself(
                "give the data of before, or another " + wording.flag("state")
            )
        else:
            key = "epsilon" if self.plan.epsilon else "[privacy]"
            dataset = self._by_itself(f"under {key} no summary is made; {_IN_THE_PLAN}")
        request = self.reading.request
        is_thinned = "shard" in request.options or self.roles.train_rows is not None
        dataset = replace(
            dataset,
            reads_by_position=request.by_position,
            has_plain_split=request.has_plain_split,
            has_surplus=request.has_plain_split and is_thinned,
        )
        if request.as_written and dataset.calling is None:
            dataset = replace(dataset, calling=Calling())
        if not quiet:
            advise(dataset, self.reading.spec, self.plan, dealt=self.reading.dealt)
        return dataset

    def dataset_without_encoding(self) -> Dataset:
        """Return the data set for a federation whose model has no encoding. Raises UserError."""
        return self._by_itself("the federation's model takes complete numbers only")

    def _by_itself(self, hint: str) -> Dataset:
        dataset = self._unencoded(hint)
        statistics = None if self.reading.card is None else self.reading.card.statistics
        if not self.standardise:
            return dataset
        return standardised(dataset, statistics or Statistics.of(dataset.train_x))


def statistics_of(encoding: Encoding) -> Statistics:
    """Return the centres and scales of an encoding of numbers."""
    columns = encoding.columns
    return Statistics(tuple(c.centre for c in columns), tuple(c.scale for c in columns))


def standardised(dataset: Dataset, statistics: Statistics) -> Dataset:
    """Return the data set with standardised inputs. Raises UserError for another width."""
    width = dataset.shape[0] if len(dataset.shape) == 3 else int(np.prod(dataset.shape))
    if width != len(statistics.mean):
        raise UserError(
            f"the model's scale is of {len(statistics.mean)} features, the data have {width}",
            "the inputs of all peers must have the same shape, and all or none "
            + wording.option("standardise", True),
        )
    train_x, test_x = map(statistics.apply, (dataset.train_x, dataset.test_x))
    return replace(dataset, train_x=train_x, test_x=test_x, scale=1.0, statistics=statistics)


def scaled_target(y: Array, targets: Targets, encoding: Encoding | None, name: str) -> Array:
    """Return numeric labels y [m, labels] as a task takes them. Raises UserError."""
    if targets == "numbers":
        return y.astype(np.float32)
    if encoding is None or encoding.target is None:
        raise UserError(
            f"{name}: the label has no scale: summaries need {LEAST_ROWS} training rows at a site, "
            "and a plan without [privacy] or [encoding]",
            "give the plan an [encoding] with target = { centre = ..., scale = ... }",
        )
    scaled: Array = (y[:, 0] - encoding.target.centre) / encoding.target.scale
    return scaled.clip(-1e30, 1e30).astype(np.float32)
