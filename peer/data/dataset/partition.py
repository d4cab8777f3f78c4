"""Deal a data set to peers, and transform the data of each cluster.

All functions depend on the data set, the plan and a peer's index only: every peer deals for itself.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.rng import Purpose, generator
from peer.data.dataset.calling import Calling
from peer.data.dataset.dataset import Array, Dataset, Labels, is_text
from peer.data.dataset.fields import Field
from peer.data.dataset.lazy_rows import Indices, as_rows, concatenated, unread
from peer.data.dataset.skews import RULES, Counts, allot_tests, allot_training
from peer.data.dataset.splits import mixed, stratified
from peer.data.encoding.own import OwnEncoding
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.catalog import OWN
from peer.plan.tables.data import Encoding, Scale
from peer.wording import option


class Ties(NamedTuple):
    """What a draw of a peer's training samples must respect: see `PeerData`."""

    unit: Labels | None = None
    in_time: bool = False
    validation: Indices | None = None


UNTIED = Ties()


class LabelledSamples(NamedTuple):
    """Inputs [m, *shape] with their labels [m, ...]."""

    x: Array
    y: Array


@dataclass(frozen=True)
class PeerData:
    """One peer's data: inputs [m, *shape], scaled float32 or token ids int32; labels as
    `peer.plan.tables.data.Targets` says. Where they are numbers, `classes` counts the label
    columns, and `target` is the scale by which they were standardised. The test set may be empty.
    Large inputs are `LazyRows`."""

    train_x: Array
    train_y: Array
    test_x: Array
    test_y: Array
    classes: int
    shape: tuple[int, ...]
    class_names: tuple[str, ...] | None = None
    target: Scale | None = None
    coded: bool = False
    """See `Preprocessing.is_coded`."""
    train_unit: Labels | None = None
    test_unit: Labels | None = None
    """Samples [m] with an equal unit belong together: they are one subject's, or copies. None if
    each sample stands for itself."""
    in_time: bool = False
    """Whether the samples are in the order of time, and the test samples come last."""
    train_cells: Array | None = None
    test_cells: Array | None = None
    own: OwnEncoding | None = None
    """A site's own encoding, and the cells [m, columns] of which it makes inputs."""
    pretrained: bool = False
    """Whether the inputs come of a pretrained model."""
    encoding: Encoding | None = None
    """The federation's encoding, by which the inputs were made."""
    fields: tuple[Field, ...] = ()
    calling: Calling | None = None
    """How a user's module takes the inputs; see `Preprocessing`."""
    is_blank: bool = False
    """Whether the samples are made up, for a model that is only applied."""
    batch_size: int = 1
    """That of the user's DataLoader; 1 without one."""
    validation: Indices | None = None
    """The samples of the user's validation loader, in a random order. They are the last ones of
    `train_x`, and are never trained on. Empty where a step gets a loader of which nothing can be
    taken out; None where the plan draws validation samples from the others."""
    held: LabelledSamples | None = None
    """What `training.hold_out` has taken from the training samples."""

    @property
    def ties(self) -> Ties:
        """The units and the order of the training samples."""
        return Ties(self.train_unit, self.in_time, self.validation)

    @property
    def can_validate(self) -> bool:
        """Whether a blend can have validation samples."""
        return self.validation is None or len(self.validation) > 0

    @property
    def has_validation_loader(self) -> bool:
        """Whether the user has given the site's `validation` samples."""
        return self.validation is not None and len(self.validation) > 0

    def without_validation(self) -> PeerData:
        """Return the data without the samples of a validation loader. `ties` stay as they are."""
        if self.validation is None or not len(self.validation):
            return self
        count = len(self.train_y) - len(self.validation)
        return replace(self, train_x=self.train_x[:count], train_y=self.train_y[:count])


Poison = Callable[[Array, Labels, int], tuple[Array, Labels]]
"""Stored training inputs [m, *shape], labels [m], number of classes -> what an attacker has."""


def deal(
    dataset: Dataset,
    plan: Plan,
    index: int,
    *,
    own: bool,
    poison: Poison | None = None,
    cluster: int | None = None,
    part: float = 1.0,
) -> PeerData:
    """Return the data of peer `index`, transformed as its cluster's.

    `own`: the data set is the peer's own, and it takes all of it. `poison`: an experiment's change
    of its training samples. `cluster`: another cluster whose data it has. `part`, in (0, 1]: share
    of its training samples. Only dealt samples are read and converted. Raises UserError when the
    transform or the partition does not fit the data, or samples are too few for n peers.
    """
    if own and plan.partition.kind != "natural":
        train, test = np.arange(len(dataset.train_y)), np.arange(len(dataset.test_y))
    else:
        train, test = Dealer(dataset, plan).share(index)
    transform = TRANSFORMS[plan.partition.kind]
    number = plan.cluster_of(index) if cluster is None else cluster
    kind = Cluster.of(plan, number, dataset.classes)
    train = thinned(train, part)

    train_x, train_y, validation = _with_validation(dataset, train, plan.seed)
    train_x, train_y = transform(train_x, train_y, kind)
    if poison is not None:
        train_x, train_y = poison(np.asarray(train_x), train_y, dataset.classes)
    test_x, test_y = transform(dataset.test_x[test], dataset.test_y[test], kind)
    test_unit = None if dataset.test_unit is None else dataset.test_unit[test]
    if (rows := unread(test_x)) and dataset.calling and dataset.calling.label_kind == "loss":
        # Such a loss is of a whole batch, so a verdict has one observation for each.
        test_unit = rows.source.batch_numbers(rows.rows)
    return PeerData(
        to_inputs(train_x, dataset.scale),
        train_y,
        to_inputs(test_x, dataset.scale),
        test_y,
        dataset.classes,
        dataset.shape,
        dataset.class_names,
        dataset.target,
        dataset.is_coded,
        None if dataset.train_unit is None else dataset.train_unit[train],
        test_unit,
        dataset.is_in_time(index),
        None if dataset.train_cells is None else dataset.train_cells[train],
        None if dataset.test_cells is None else dataset.test_cells[test],
        dataset.own_of(index),
        dataset.base is not None,
        dataset.encoding,
        dataset.fields,
        dataset.calling,
        batch_size=dataset.batch_size,
        validation=validation,
    )


def _with_validation(
    dataset: Dataset, train: Indices, seed: int
) -> tuple[Array, Array, Indices | None]:
    """Return the inputs and labels of some training samples and of their site's validation loader,
    and `PeerData.validation`."""
    x, y = dataset.train_x[train], dataset.train_y[train]
    if (rows := unread(x)) is None:
        return x, y, None
    if dataset.validation_x is None or dataset.validation_y is None:
        return x, y, np.empty(0, np.int64) if rows.source.must_stay_whole(rows.rows) else None
    chosen = np.arange(len(dataset.validation_y))
    if dataset.train_group is not None:
        chosen = np.flatnonzero(dataset.validation_group == dataset.train_group[train[0]])
    given = unread(dataset.validation_x[chosen])
    assert given is not None
    batches = given.source.batch_numbers(given.rows) if given.source.scores_in_batches else None
    # Some choices take only the last samples, and the loader may be sorted by class.
    keys = mixed(chosen - chosen[:1] if batches is None else batches, seed)
    order = len(y) + np.argsort(keys, kind="stable")
    labels = np.concatenate([y, dataset.validation_y[chosen]])
    return concatenated([x, as_rows(given)]), labels, order


def thinned(dealt: Indices, part: float) -> Indices:
    """Return a part of the dealt samples, at least one. [choice] Evenly spaced, so as balanced."""
    count = max(1, round(part * len(dealt)))
    return dealt[np.arange(count) * len(dealt) // count]


def to_inputs(x: Array, scale: float) -> Array:
    """Return inputs as models take them: stored values times `scale`, but token ids as they are.

    `LazyRows` are read now, unless they are to be read batch by batch.
    """
    if rows := unread(x):
        rows = replace(rows, scale=scale)
        return as_rows(rows.spooled()) if rows.is_streamed else rows.read()
    if is_text(x):
        return np.ascontiguousarray(x)
    return np.multiply(x, np.float32(scale), dtype=np.float32, order="C")


def blank_inputs(count: int, shape: tuple[int, ...], *, text: bool) -> Array:
    """Return `count` inputs [count, *shape] of zeros, as `to_inputs` makes them."""
    return np.zeros((count, *shape), dtype=np.int32 if text else np.float32)


class Dealer:
    """Says which training and test samples of a data set each peer of a plan gets.

    In a natural partition peer i gets its part of group i mod K, train and test; of sites it gets
    all of site i. What the peers of a group share, such as the shuffled samples, is computed once.
    """

    def __init__(self, dataset: Dataset, plan: Plan) -> None:
        """Raises UserError when the data have not the groups of a natural partition."""
        self._dataset = dataset
        self._plan = plan
        self._train_y, self._test_y = dataset.train_y, dataset.test_y
        if is_text(dataset.train_x):
            if plan.partition.skews_classes:
                raise UserError(f"the skew {plan.partition.skew} needs classes: a text has words")
            # [choice] Words are dealt as often as they occur: that is what a model of them learns.
            self._train_y, self._test_y = map(np.zeros_like, (self._train_y, self._test_y))
        if plan.partition.kind == "natural":
            _check_groups(dataset, plan)
        if plan.partition.kind == "sites":
            _check_sites(dataset, plan)
        if dataset.train_y.dtype.kind == "f":  # numbers are dealt as one class
            self._train_y, self._test_y = (
                np.zeros(len(y), dtype=np.int64) for y in (dataset.train_y, dataset.test_y)
            )
        # The papers balance their test sets; a user's test set keeps its class shares.
        self._balanced = plan.data != OWN and dataset.features is None
        self._decks: dict[int, tuple[Deal, Deal]] = {}

    def share(self, index: int) -> tuple[Indices, Indices]:
        """Return the training and the test samples of peer `index`.

        Raises UserError when there are too few.
        """
        if self._plan.partition.kind == "sites":
            return self._samples_of(index)
        natural = self._plan.partition.kind == "natural"
        group, rank = self._place(index) if natural else (0, index)
        if group not in self._decks:
            self._decks[group] = self._group(group) if natural else self._everyone()
        train, test = (deck(rank) for deck in self._decks[group])
        return (np.sort(train), np.sort(test)) if self._dataset.is_in_time(index) else (train, test)

    def common_test(self) -> Indices:
        """Return at most `test_per_peer` test samples of all groups or sites, without any skew."""
        plan, y = self._plan, self._test_y
        most = plan.partition.test_per_peer
        if len(y) <= most:
            return np.arange(len(y))
        if self._balanced and plan.partition.kind != "sites":
            return np.sort(pool_indices(y, plan))
        classes = y if y.ndim == 1 and y.min() >= 0 else np.zeros(len(y), np.int64)
        return stratified(classes, most, generator(plan.seed, Purpose.TEST_SPLIT))[1]

    def _samples_of(self, group: int) -> tuple[Indices, Indices]:
        data = self._dataset
        return np.flatnonzero(data.train_group == group), np.flatnonzero(data.test_group == group)

    def _deals(self, train_y: Labels, test_y: Labels, n: int) -> tuple[Deal, Deal]:
        """Return the deals of the training and the test samples with these labels to `n` peers."""
        training = deal_training(train_y, self._plan, n)
        if self._plan.partition.skews_classes:
            return training, _deal_own_tests(train_y, test_y, self._plan, n)
        pool = self._test_pool(test_y)
        return training, lambda _index: pool

    def _test_pool(self, y: Labels) -> Indices:
        """Return the one test set of peers whose class shares are alike, of labels `y` [m]."""
        plan, most = self._plan, self._plan.partition.test_per_peer
        if not len(y):
            return np.empty(0, dtype=np.int64)
        if self._balanced:
            return pool_indices(y, plan)
        # Where the balanced pool has the right shares, it serves.
        pool, counts = pool_indices(y, plan), np.bincount(y)
        drawn = np.bincount(y[pool], minlength=len(counts))
        if np.abs(drawn - counts * len(pool) / len(y)).max() >= 1:
            _, pool = stratified(y, most, generator(plan.seed, Purpose.TEST_SPLIT))
        return pool

    def _place(self, index: int) -> tuple[int, int]:
        """Return the group of a peer, and its number among the group's peers."""
        plan = self._plan
        group = plan.cluster_of(index)
        if plan.partition.takes_turns:
            return group, index // plan.partition.clusters
        return group, sum(plan.cluster_of(j) == group for j in range(index))

    def _everyone(self) -> tuple[Deal, Deal]:
        return self._deals(self._train_y, self._test_y, self._plan.n)

    def _group(self, group: int) -> tuple[Deal, Deal]:
        """Return the deal of one group's samples to its members."""
        plan = self._plan
        members = sum(plan.cluster_of(j) == group for j in range(plan.n))
        train, test = self._samples_of(group)
        train_of, test_of = self._deals(self._train_y[train], self._test_y[test], members)
        return lambda rank: train[train_of(rank)], lambda rank: test[test_of(rank)]


def _check_sites(dataset: Dataset, plan: Plan) -> None:
    found = () if dataset.train_group is None else dataset.groups[: dataset.train_group.max() + 1]
    if len(found) != plan.n or plan.partition.names not in (None, found):
        raise UserError(
            f"the data have {len(found)} sites ({shown(found)}), the plan has {plan.n} "
            f"({shown([plan.name_of(index) for index in range(plan.n)])})",
            "each file of a table is a site, or each value of " + option("group", "COLUMN"),
        )


def _check_groups(dataset: Dataset, plan: Plan) -> None:
    k, found = plan.partition.clusters, len(dataset.groups)
    if dataset.train_group is None or dataset.test_group is None:
        raise UserError(
            "the partition natural needs data that name their groups: these do not",
            "csv:FILE#label=COLUMN&group=COLUMN does, and text:FILE.csv",
        )
    if found != k:
        raise UserError(f"the data have {found} groups, but partition.clusters = {k}")


Deal = Callable[[int], Indices]
"""The number of one of the peers that share a set of samples -> those that it gets."""


def deal_training(y: Labels, plan: Plan, n: int) -> Deal:
    """Return the deal of the training samples of labels `y` [m] to `n` peers.

    Raises UserError when they are too few.
    """
    if len(y) < n and plan.partition.train_per_peer is None:
        raise UserError(
            f"{len(y)} training samples are too few for {n} peers",
            "set partition.train_per_peer: peers then share samples",
        )
    piles = _shuffled_by_class(y, generator(plan.seed, Purpose.PARTITION))
    return SKEWS[plan.partition.skew](piles, plan, n)


def _deal_by_skew(skew: str, piles: list[Indices], plan: Plan, n: int) -> Deal:
    """Return the deal of training samples, which are shuffled in a pile for each class."""
    if skew == "none" and plan.partition.train_per_peer is None:
        # Every class is dealt like cards, so that the shares are as balanced as the data.
        everything = np.concatenate(piles)
        return lambda index: everything[index::n][: len(everything) // n]
    counts = allot_training(skew, _sizes(piles), plan, n).counts
    return _from_piles(piles, counts, in_turn=skew in ("none", "quantity"))


Skew = Callable[[list[Indices], Plan, int], Deal]
"""Shuffled indices of each class, the plan, and how many peers share them -> their deal."""

SKEWS: dict[str, Skew] = {skew: partial(_deal_by_skew, skew) for skew in RULES}
"""How shares differ, by the skew's name in a plan."""


def _deal_own_tests(train_y: Labels, test_y: Labels, plan: Plan, n: int) -> Deal:
    """Return the deal of test samples to `n` peers, in the class shares that each trains on."""
    labels, class_sizes = np.unique(train_y, return_counts=True)
    training = allot_training(plan.partition.skew, class_sizes, plan, n)
    order = generator(plan.seed, Purpose.TEST_SPLIT).permutation(len(test_y))
    piles = [order[test_y[order] == label] for label in labels]
    return _from_piles(piles, allot_tests(training, _sizes(piles), plan.partition.test_per_peer))


def _sizes(piles: list[Indices]) -> Counts:
    return np.array([len(pile) for pile in piles], dtype=np.int64)


def _from_piles(piles: list[Indices], counts: Counts, *, in_turn: bool = False) -> Deal:
    """Return the deal in which peer after peer takes its `counts` [n, classes] from the piles.

    [choice] A pile that is used up starts again. A peer's samples come class by class, or with the
    classes `in_turn`.
    """
    ends = counts.cumsum(axis=0)

    def samples_of(index: int) -> Indices:
        places = [*map(np.arange, ends[index] - counts[index], ends[index])]
        taken = [pile[at % len(pile)] for pile, at in zip(piles, places, strict=True)]
        samples = np.concatenate(taken)
        if in_turn:
            return samples[np.argsort(np.concatenate(places), kind="stable")]
        return samples

    return samples_of


def pool_indices(y: Labels, plan: Plan) -> Indices:
    """Return the test pool: `test_per_peer` class-balanced samples of labels `y` [m], or all.

    [choice] One draw for all clusters, so that clusters differ by their transform alone. A class
    with too few samples is filled up from the others.
    """
    piles = _shuffled_by_class(y, generator(plan.seed, Purpose.TEST_SPLIT))
    ranks = np.concatenate([np.arange(len(pile)) for pile in piles])
    in_turn = np.concatenate(piles)[np.argsort(ranks, kind="stable")]
    return in_turn[: plan.partition.test_per_peer]


def _shuffled_by_class(y: Labels, rng: np.random.Generator) -> list[Indices]:
    """Return the shuffled indices of each class that occurs in `y` [m]."""
    order = rng.permutation(len(y))
    return [order[y[order] == c] for c in np.unique(y)]


@dataclass(frozen=True)
class Cluster:
    """Cluster `number` of K = `count`, of data with `classes` classes; `seed` is the plan's."""

    number: int
    count: int
    classes: int
    seed: int

    @classmethod
    def of(cls, plan: Plan, number: int, classes: int) -> Cluster:
        """Return cluster `number` of a plan."""
        return cls(number, plan.partition.clusters, classes, plan.seed)


Transform = Callable[[Array, Labels, Cluster], tuple[Array, Labels]]
"""Stored inputs [m, *shape] and labels [m] -> those that the cluster has instead."""


def keep(x: Array, y: Labels, _cluster: Cluster) -> tuple[Array, Labels]:
    """Leave the samples as they are: clusters differ, if at all, by whose samples they hold."""
    return x, y


def rotate(x: Array, y: Labels, cluster: Cluster) -> tuple[Array, Labels]:
    """Rotate images [m, c, s, s] by number * 360 / K degrees (PANM, Section V).

    [choice] Counter-clockwise.

    Raises UserError when the inputs are not square images.
    """
    turns = 4 // cluster.count * cluster.number
    rows = unread(x)
    if not (rows and rows.source.pictures) and (x.ndim != 4 or x.shape[2] != x.shape[3]):
        raise UserError(f"the partition rotation needs square images, not shape {x.shape[1:]}")
    if rows:
        return as_rows(replace(rows, turns=turns)), y
    return np.rot90(x, k=turns, axes=(2, 3)), y


SWAPS: dict[int, tuple[tuple[int, int], ...]] = {
    1: (),
    2: ((0, 1), (6, 7)),
    4: ((0, 1), (2, 3), (4, 5), (6, 7)),
}
"""The pair of labels that each cluster exchanges, by K (PANM, Section V)."""


def swap_labels(x: Array, y: Labels, cluster: Cluster) -> tuple[Array, Labels]:
    """Exchange the cluster's pair of labels.

    [choice] Of fewer than the paper's 8 classes, cluster c exchanges 2 c and 2 c + 1. Raises
    UserError when there are fewer than 2 K.
    """
    pairs = SWAPS[cluster.count]
    if not pairs:
        return x, y
    if cluster.classes < (least := 2 * cluster.count):
        raise UserError(
            f"the partition label-swap needs {least} classes or more, not {cluster.classes}"
        )
    a, b = (pairs if cluster.classes >= 8 else SWAPS[4])[cluster.number]
    renamed = np.arange(cluster.classes)
    renamed[[a, b]] = b, a
    return x, renamed[y]


def permute_labels(x: Array, y: Labels, cluster: Cluster) -> tuple[Array, Labels]:
    """Rename the labels by the cluster's own random permutation of all classes.

    As in CFL, Section VI. Permutations are drawn one by one: two may agree, or one change nothing.
    """

    def drawn(number: int) -> Labels:
        return generator(cluster.seed, Purpose.LABELS, index=number).permutation(cluster.classes)

    own = drawn(cluster.number)
    if cluster.classes < 8 and any((drawn(other) == own).all() for other in range(cluster.number)):
        warn_once(
            f"with seed {cluster.seed}, two clusters draw the same permutation of the "
            "labels, and are one; take another seed, or label-swap"
        )
    return x, own[y]


TRANSFORMS: dict[str, Transform] = {
    "none": keep,
    "natural": keep,
    "sites": keep,
    "rotation": rotate,
    "label-swap": swap_labels,
    "label-permutation": permute_labels,
}
"""How clusters differ, by the partition's name in a plan."""
