"""A data set: training and test samples, and their schema."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.data.dataset.calling import Calling
from peer.data.dataset.card import BaseCard, Preprocessing, SiteTable
from peer.data.dataset.fields import Field
from peer.data.dataset.lazy_rows import makes_batches
from peer.data.dataset.schema import Schema
from peer.data.encoding.own import OwnEncoding

Array = npt.NDArray[Any]
Labels = npt.NDArray[np.int64]


@dataclass(frozen=True)
class Dataset(Preprocessing):
    """Inputs x [m, *shape] as stored (bytes, or float32), labels y int64 [m] in 0 to classes - 1.

    `shape` is that of one input, channels first for images; a model takes x * `scale`. Text inputs
    are token ids (int32) in 0 to classes - 1; the label is the next word. `class_names`, `features`
    and `colour` are those of a `Schema`. `groups`: sorted names of natural groups (sites, writers,
    topics), if any; `train_group`, `test_group` [m]: each sample's group number. `left_out`: the
    table's columns that are no features. Byte inputs may be mapped from the disk; what panmesh
    reads itself may be `LazyRows`. `drawn`: the test set was drawn by the seed. Labels that are
    numbers, the units and the cells are as `PeerData` has them. `in_time`, `own` and
    `site_tables` have an entry for each site. The samples of `validation_x` are those of the user's
    validation loaders, if there are any. Data with a plain split have the `train_place` and
    `test_place` [m] of each sample in their source.
    """

    train_x: Array
    train_y: Array
    test_x: Array
    test_y: Array
    classes: int
    shape: tuple[int, ...]
    class_names: tuple[str, ...] | None = None
    scale: float = 1.0
    groups: tuple[str, ...] = ()
    train_group: Labels | None = None
    test_group: Labels | None = None
    left_out: tuple[str, ...] = ()
    features: tuple[str, ...] | None = None
    colour: str | None = None
    drawn: bool = False
    train_unit: Labels | None = field(default=None, kw_only=True)
    test_unit: Labels | None = field(default=None, kw_only=True)
    train_place: Labels | None = field(default=None, kw_only=True)
    test_place: Labels | None = field(default=None, kw_only=True)
    in_time: tuple[bool, ...] = field(default=(), kw_only=True)
    train_cells: Array | None = field(default=None, kw_only=True)
    test_cells: Array | None = field(default=None, kw_only=True)
    own: tuple[OwnEncoding | None, ...] = field(default=(), kw_only=True)
    site_tables: tuple[SiteTable, ...] = field(default=(), kw_only=True)
    validation_x: Array | None = field(default=None, kw_only=True)
    validation_y: Array | None = field(default=None, kw_only=True)
    validation_group: Labels | None = field(default=None, kw_only=True)
    batch_size: int = field(default=1, kw_only=True)
    """That of the median site's DataLoader, for a user's module."""
    has_surplus: bool = field(default=False, kw_only=True)
    """Whether the peer has only some of these samples, which its stored sides name."""

    def in_memory(self) -> Dataset:
        """Return the data set with arrays as its inputs, unless a loader must make their batches.
        Raises UserError."""
        if makes_batches(self.train_x):
            return self
        return replace(self, train_x=np.asanyarray(self.train_x), test_x=np.asanyarray(self.test_x))

    def is_in_time(self, index: int) -> bool:
        """Tell whether the samples of peer `index` are in the order of time."""
        return any(self.in_time[index : index + 1] if len(self.in_time) > 1 else self.in_time)

    def own_of(self, index: int) -> OwnEncoding | None:
        """Return the own encoding of peer `index`, if it has one."""
        return self.own[index if len(self.own) > 1 else 0] if self.own else None

    def site_table_of(self, index: int) -> SiteTable | None:
        """Return what the model of peer `index` remembers of its table, if it has one."""
        tables = self.site_tables
        return tables[index if len(tables) > 1 else 0] if tables else None

    @property
    def schema(self) -> Schema:
        """What inputs and classes mean."""
        encoding = self.encoding
        if encoding is not None and encoding.is_identity and encoding.target is None:
            encoding = None
        return Schema(
            shape=self.shape,
            classes=self.classes,
            class_names=self.class_names,
            features=self.features,
            colour=self.colour,
            scale=self.scale,
            text=is_text(self.train_x),
            standardised=self.statistics is not None,
            encoding=None if encoding is None else encoding.digest,
            base=None if self.base is None else self.base.digest,
            is_ragged=self.calling is not None and self.calling.is_ragged,
            keeps_unit=self.calling is not None and self.calling.unit != "standardised",
        )


class SampleSites(NamedTuple):
    """The `names` of sites, and the site [m] of each training, test and validation sample."""

    names: tuple[str, ...]
    train: Labels
    test: Labels | None = None
    validation: Labels | None = None


class Samples(NamedTuple):
    """What a source has read: (inputs, labels) to train and, if it has them, to test.

    For sources without a test set, `group` names the group of each training sample, and `item`
    numbers the text that it was cut from: whole items are held out for testing. int32 inputs are
    token ids if `text`. `classes`: their number, where labels alone do not show it. The rest is as
    in `Dataset`.
    """

    train: tuple[Array, Array]
    test: tuple[Array, Array] | None = None
    class_names: tuple[str, ...] | None = None
    scale: float = 1.0
    group: Sequence[str] | None = None
    left_out: tuple[str, ...] = ()
    item: Labels | None = None
    text: bool = False
    features: tuple[str, ...] | None = None
    colour: str | None = None
    classes: int | None = None
    base: BaseCard | None = None
    fields: tuple[Field, ...] = ()
    sites: SampleSites | None = None
    calling: Calling | None = None
    decide_unit: Callable[..., Calling] | None = None
    """Completes a regression's `calling`, once the scale of the label is known."""
    batch_size: int = 1
    task: tuple[str, str] | None = None
    """The task that a user's module and the labels make together, and why."""
    lists_classes: bool = False
    """Whether `class_names` are a list of the user's, and not gathered from the labels."""
    outputs_for: Callable[[int], int] | None = None
    """Returns how many classes a user's module tells apart, if it is built for so many."""
    validation: tuple[Array, Array] | None = None
    """The inputs and labels of the user's validation loaders, of the same source as `train`."""


def is_text(x: Array) -> bool:
    """Tell whether inputs of a `Dataset` are token ids."""
    return bool(x.dtype == np.int32)
