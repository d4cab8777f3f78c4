"""Gradient-boosted trees from one sum a round.

Every round starts `TREES` trees, lets each growing tree gain one level, and gives the finished
ones their leaves (J. Friedman, "Stochastic gradient boosting", 2002). A level's cuts are the best
of a few random ones, as in P. Geurts et al., "Extremely randomized trees", 2006.

A tree is a heap: node v has the children 2v and 2v + 1, the root is 1, and the leaves are
`LEAVES` to 2 `LEAVES` - 1. The growing trees of one place are all at different levels, so they
share one heap, and one sparse product adds up all their cuts.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

import numpy as np

from peer.masking.requests import Numbers, Program, Sum
from peer.tables.common.rows import FOLDS, LARGEST_W, Rows

TREES = 4
DEPTH = 6
ROUNDS = 60
"""[choice] The trees that a round starts, their levels, and the most rounds."""
LEAVES = 2**DEPTH
RATE = 0.4
"""[choice] The learning rate, which the trees of a round share."""
START = 0.5
"""[choice] The trees begin so far on the way from a constant to the linear model."""
PATIENCE = 5
"""[choice] Rounds without a lower held-out error after which the fit ends."""
LEAST_ROWS = 5
"""[choice] Drawn rows on each side of a cut."""
LEAF_ROWS = 5.0
"""[choice] A leaf is shrunk towards 0 as if by so many rows."""
DRAWN = 0.8
"""[choice] The share of the rows that a round draws."""
CUT_ROWS = 12_000
SITE_CUT_ROWS = 100
"""[choice] About so many rows of the whole federation choose a round's cuts, and at least so many
of each site. So a liar who claims a billion rows does not get sums of single ones."""
CUTS = 2, 24, 96
"""[choice] The cuts that a level tries: so many for each input, at least and at most."""
_MOST_SUMS = 400
"""Of one node. Many classes get fewer cuts, so that a round stays below 2 MB."""
_MANY_INPUTS = 20
"""[choice] From so many inputs on, a level tries too few cuts of each to find the good ones."""
_TOP_NODES = 4
"""[choice] The cuts of the nodes before this one, which have the most rows, count as wins."""
BINS = 64
"""[choice] The most thresholds of one input."""
UNIT = 2.0**10
"""Gradients and Hessians are added up as whole multiples of one over this."""
_BLOCK = 2048
"""Rows that are added up at once."""
_GRID = (np.sinh(np.linspace(-3, 3, 511)) * 1024).round().astype(np.float32) / 1024
"""The thresholds that there are: standardised inputs from -10 to 10, finest around 0."""
NEVER = np.finfo(np.float32).max
"""The threshold of a node that parts nothing."""


class Trees(NamedTuple):
    """The trees of all folds: the linear model that they `start` from, `feature` and `threshold`
    [rounds, FOLDS, TREES, LEAVES] of each inner node, and `values` [rounds, FOLDS, TREES, LEAVES,
    q] of each leaf. A row goes right if its feature is above the threshold."""

    start: Numbers
    feature: Numbers
    threshold: Numbers
    values: Numbers


class Cuts(NamedTuple):
    """Cuts [c] of the inputs: each has a `feature` and a `threshold`."""

    feature: Numbers
    threshold: Numbers


class Census(NamedTuple):
    """The `cuts` that trees may try, by a draw of so many `rows`. `prior` [q] is the output that
    stands for the mean of their labels."""

    cuts: Cuts
    rows: int
    prior: Numbers

    def start_of(self, linear: Numbers) -> Numbers:
        """Return the weights that trees begin with, for `linear` ones [..., q, inputs + 1]."""
        start = START * linear
        start[..., -1] += (1 - START) * self.prior
        return start


class RoundTotals(NamedTuple):
    """What a round adds up: `histograms` of the gradients and rows left of each cut of each open
    node, `leaves` with the gradients and Hessians of the finished trees, and the held-out `error`
    of the rounds before."""

    histograms: Numbers
    leaves: Numbers
    error: int


def census_of(rows: Rows, linear: Numbers) -> Program[Census | None]:
    """Count the rows, whose common model has the `linear` weights [FOLDS, q, inputs + 1]. Return
    None if no input varies, or if the counts cannot be true."""
    cell_counts, label_sums = yield from rows.summed(partial(_counts, rows, linear))
    cuts, count = _quantiles(cell_counts.reshape(rows.x.shape[1], -1))
    if not len(cuts.feature):
        return None
    rows.counts[rows.members] = count
    prior = label_sums / (UNIT * count)
    if rows.classes > 1:
        shares = prior.clip(1e-4, 1 - 1e-4)
        prior = np.log(shares if rows.q > 1 else shares / (1 - shares))
    return Census(cuts, count, prior.clip(-LARGEST_W, LARGEST_W))


def boosted_trees(
    rows: Rows, linear: Numbers, census: Census, *, favours: bool = False
) -> Program[Trees]:
    """Fit trees to what a share of the `linear` model leaves unexplained.

    If it `favours`, a table of many inputs tries more cuts of those that have won before.
    """
    start = census.start_of(linear)
    return (yield from Grower(rows, rows.outputs(start), census, favours=favours).grow(start))


def leaves_of(x: Numbers, feature: Numbers, threshold: Numbers) -> Numbers:
    """Return the leaf [FOLDS, TREES, m] of each row of x [m, inputs] in the trees of one round.
    The leaves of all these trees are numbered together."""
    heaps = np.arange(0, feature.size, LEAVES).reshape(*feature.shape[:2], 1)
    row_starts = np.arange(len(x)) * x.shape[1]
    node = np.ones((*feature.shape[:2], len(x)), np.intp)
    for _ in range(DEPTH):
        at = heaps + node
        node += node + (x.take(row_starts + feature.take(at)) > threshold.take(at))
    return np.asarray(heaps + node - LEAVES)


def added_by(values: Numbers, leaf: Numbers) -> Numbers:
    """Return what a round's `values` [FOLDS, TREES, LEAVES, q] add to the outputs [FOLDS, q, m] of
    rows with these `leaves_of`."""
    return np.asarray(
        values.reshape(-1, values.shape[3]).take(leaf, axis=0).sum(axis=1).swapaxes(1, 2)
    )


def outputs_by(rows: Rows, trees: Trees) -> Numbers:
    """Return the outputs [FOLDS, q, m] of the trees."""
    outputs = rows.outputs(trees.start)
    for feature, threshold, values in zip(*trees[1:], strict=True):
        outputs += added_by(values, leaves_of(rows.x, feature, threshold))
    return outputs


def unseen_outputs(rows: Rows, model: Numbers | Trees) -> Numbers:
    """Return outputs [FOLDS, q, m] with the sites' intercepts that do only for `Rows.error`: trees
    give each row the output of the fold that has not seen it, which saves four fifths."""
    if not isinstance(model, Trees):
        return rows.shifted(rows.outputs(model))
    outputs = rows.outputs(model.start)
    for fold, is_held in enumerate(rows.held):
        feature, threshold, values = (np.ascontiguousarray(part[:, fold]) for part in model[1:])
        for held in np.array_split(np.flatnonzero(is_held), 1 + is_held.sum() // 256):
            # The rounds stand where the folds do otherwise.
            by_round = added_by(values, leaves_of(rows.x[held], feature, threshold))
            outputs[:, :, held] = sum(by_round, outputs[fold][:, held])
    return rows.shifted(outputs)


def _counts(rows: Rows, linear: Numbers) -> Sum:
    """Return how many drawn rows each input has in each cell of the grid, and their labels' sum."""
    drawn = rows.present & (rows.draw(-1)[0] < DRAWN)
    cells_by_input = (np.searchsorted(_GRID, column) for column in rows.x[drawn].T)
    counts = [np.bincount(cells, minlength=len(_GRID) + 1) for cells in cells_by_input]
    labels = rows.y
    if rows.has_few_members:
        # Other sums count each site's mean label once. This one would weigh it by the site's rows,
        # which is a second equation. The common model's predictions lack the site's own level.
        labels = rows.scores(rows.outputs(linear[:1]))[0]
    weighted = np.rint((labels * rows.weight)[:, drawn].clip(-100, 100) * UNIT)
    return Sum(np.concatenate(counts), weighted.astype(np.int64).sum(axis=1))


def _quantiles(totals: Numbers) -> tuple[Cuts, int]:
    """Return up to `BINS` quantiles of each input, and the number of rows, of all `_counts`."""
    cumulated = totals.cumsum(axis=1)
    count = int(cumulated[0, -1])
    features: list[int] = []
    thresholds: list[float] = []
    if totals.min() >= 0 and (cumulated[:, -1] == count).all():
        quantiles = np.linspace(LEAST_ROWS, count - LEAST_ROWS, BINS).clip(1)
        for feature, below in enumerate(cumulated):
            last = np.unique(np.searchsorted(below, quantiles))
            last = last[last < len(_GRID)]
            last = last[below[last] <= count - LEAST_ROWS]
            # A threshold lies halfway to the next cell that has rows.
            thresholds += [*_GRID[(last + np.searchsorted(below, below[last], "right") - 1) // 2]]
            features += [feature] * len(last)
    return Cuts(np.array(features, np.int16), np.array(thresholds, np.float32)), count


class Grower:
    """Grows trees on some `rows`, which have these `outputs` [FOLDS, q, m] so far."""

    _LEAST_TO_SPLIT = 2 * LEAST_ROWS

    def __init__(self, rows: Rows, outputs: Numbers, census: Census, *, favours: bool) -> None:
        self._rows = rows
        self._census = census
        self._outputs = outputs
        self._leaf_count = LEAVES
        self._columns = np.ascontiguousarray(rows.x.T)
        self._intercepts: Numbers | None = None
        # Each row's chance to help choose a round's cuts.
        shares = np.maximum(CUT_ROWS / census.rows, SITE_CUT_ROWS / rows.sizes).clip(max=1)
        self._chance = DRAWN * np.repeat(shares, rows.sizes)
        # By level: where each row is in the tree of that level, and that tree's nodes.
        self._node = np.ones((FOLDS, TREES, DEPTH + 1, len(rows.x)), np.uint8)
        self._feature = np.zeros((FOLDS, TREES, DEPTH + 1, LEAVES), np.int16)
        self._threshold = np.full((FOLDS, TREES, DEPTH + 1, LEAVES), NEVER, np.float32)
        # The nodes that have enough rows to be split in the next round.
        self._is_open = np.broadcast_to(np.arange(LEAVES) == 1, (FOLDS, TREES, LEAVES)).copy()
        self._finished: list[tuple[Numbers, Numbers, Numbers]] = []
        # How often each input has won a top node, if such inputs are favoured.
        self._wins: Numbers | None = None
        if favours and len(np.unique(census.cuts.feature)) >= _MANY_INPUTS:
            self._wins = np.zeros((FOLDS, rows.x.shape[1]), np.int64)

    def grow(self, start: Numbers) -> Program[Trees]:
        """Return the trees from a `start` up to the round with the least held-out error."""
        errors: list[int] = []
        for t in range(DEPTH + ROUNDS + 1):
            answer = yield from self._rows.summed(partial(self.local_histograms, t))
            totals = self.round_totals(answer)
            self._note_rows(totals)
            if t >= DEPTH:
                errors.append(totals.error)
                if self._should_stop(errors):
                    break
            self.apply_totals(t, totals)
        kept = self._finished[: max(1, int(np.argmin(errors)))]
        return Trees(start, *map(np.stack, zip(*kept, strict=True)))

    def _should_stop(self, errors: list[int]) -> bool:
        return bool(np.argmin(errors) + PATIENCE < len(errors))

    def _note_rows(self, totals: RoundTotals) -> None:
        """After a dropout, estimate the rows that remain from those that reach the first root."""
        count = self._census.rows
        sums_of_node = (self._rows.q + 1) * self._tried.feature.shape[-1]
        at_root = int(totals.histograms[sums_of_node - 1])
        estimate = at_root / (1 - 1 / FOLDS) * max(1, count / CUT_ROWS)
        self._rows.counts.setdefault(self._rows.members, int(np.clip(estimate, 0, count)))

    def local_histograms(self, t: int) -> Sum:
        """Return these rows' share of the `RoundTotals` of round t."""
        rows = self._rows
        levels = min(t + 1, DEPTH)
        weight = ~rows.held * (rows.weight * rows.present)
        drawn = rows.draw(t)
        self._intercepts = rows.intercepts(self._outputs, self._intercepts, weight)
        outputs = self._outputs + rows.by_row(self._intercepts)
        gradients, hessians = rows.gradients(outputs, weight * (drawn < DRAWN), UNIT)
        self._tried = self._drawn_cuts(t)

        histograms = []
        leaves = []
        for fold in range(FOLDS):
            chosen = np.flatnonzero((weight[fold] > 0) & (drawn[fold] < self._chance))
            columns = self._columns[:, chosen]
            # A column of ones beside the gradients counts the rows.
            parts = np.vstack([gradients[fold][:, chosen], np.ones(len(chosen), np.float32)]).T
            leaf_parts = np.vstack([gradients[fold], hessians[fold]]).astype(np.float64)
            for tree in range(TREES):
                feature = self._tried.feature[fold, tree]
                threshold = self._tried.threshold[fold, tree]
                is_left = (columns[feature] <= threshold[:, None]).T
                nodes = self._node[fold, tree, :levels].take(chosen, axis=1).T
                turn = tree + t // DEPTH * TREES
                sums = _sums_by_node(nodes, self._split_parts(parts, chosen, turn), is_left)
                histograms.append(sums[self._is_open[fold, tree]])
                if t >= DEPTH:
                    leaf = self._leaf_of_rows(fold, tree)
                    leaves += [np.bincount(leaf, part, self._leaf_count) for part in leaf_parts]
        large = np.concatenate([*leaves, [rows.error(outputs)]])
        return Sum(np.concatenate(histograms).ravel(), large.astype(np.int64))

    def round_totals(self, answer: Sum) -> RoundTotals:
        """Return the parts of a sum of `local_histograms`."""
        return RoundTotals(answer.small, answer.large[:-1], int(answer.large[-1]))

    def _split_parts(self, parts: Numbers, _chosen: Numbers, _turn: int) -> Numbers:
        """Return the gradients and ones [chosen, q + 1] that choose a tree's cuts. Its place
        gets a new turn whenever a tree has grown through all levels."""
        return parts

    def _leaf_of_rows(self, fold: int, tree: int) -> Numbers:
        """Return each row's leaf [m] in a tree that has all its levels."""
        return np.asarray(self._node[fold, tree, DEPTH].astype(np.intp) - LEAVES)

    def _cuts_a_level(self, inputs: int) -> int:
        """Return how many cuts a level tries, if so many inputs vary."""
        each, least, most = CUTS
        most = min(most, len(self._census.cuts.feature), _MOST_SUMS // (self._rows.q + 1))
        return min(max(each * inputs, least), most)

    def _drawn_cuts(self, t: int) -> Cuts:
        """Return the cuts [FOLDS, TREES, c] of a round. The last has all rows on its left."""
        cuts = self._census.cuts
        counts = np.unique(cuts.feature, return_counts=True)[1]
        # An input with many thresholds is tried about twice as often as a yes or no.
        odds = np.repeat(np.minimum(counts, 2) / counts, counts)
        wanted = self._cuts_a_level(len(counts))
        # Evenly spaced draws spread over the inputs, and over the range of each.
        rng = self._rows.shared_draws(t)
        places = (np.arange(wanted) + rng.random((FOLDS, TREES, wanted))) / wanted
        at = np.zeros(places.shape, np.intp)
        for fold in range(FOLDS):
            ends = self._favoured(odds, fold).cumsum()
            at[fold] = np.searchsorted(ends, places[fold] * ends[-1]).clip(max=len(odds) - 1)
        last = ((0, 0), (0, 0), (0, 1))
        threshold = np.pad(cuts.threshold[at], last, constant_values=NEVER)
        return Cuts(np.pad(cuts.feature[at], last), threshold)

    def _favoured(self, odds: Numbers, fold: int) -> Numbers:
        """Return the `odds` [c] of the cuts in a fold. Half of them go to the inputs by their wins,
        which are whole numbers, so that all members draw alike."""
        if self._wins is None or not self._wins[fold].any():
            return odds
        won = odds * np.square(self._wins[fold, self._census.cuts.feature])
        return np.asarray(odds + won * (odds.sum() / won.sum()))

    def apply_totals(self, t: int, totals: RoundTotals) -> None:
        """Give the finished trees their leaves, and split the open nodes of the others."""
        if t >= DEPTH:
            self._finish(totals.leaves)
        feature, threshold = self._best_splits(totals.histograms)
        if self._wins is not None:
            fold, tree, node = np.nonzero(threshold[:, :, :_TOP_NODES] < NEVER)
            np.add.at(self._wins, (fold, feature[fold, tree, node]), 1)
        offsets = np.arange(len(self._rows.x))
        column_starts = feature.astype(np.intp) * len(offsets)
        # The deepest tree moves first, since each one takes the place of the one before it.
        for level in reversed(range(min(t + 1, DEPTH))):
            new = slice(2**level, 2 ** (level + 1))
            for kept, found in ((self._feature, feature), (self._threshold, threshold)):
                kept[:, :, level + 1] = kept[:, :, level]
                kept[:, :, level + 1, new] = found[:, :, new]
            for place in np.ndindex(FOLDS, TREES):
                node = self._node[place][level]
                at = node.astype(np.intp)
                cells = self._columns.take(column_starts[place].take(at) + offsets)
                self._node[place][level + 1] = node + node + (cells > threshold[place].take(at))

    def _best_splits(self, histograms: Numbers) -> Cuts:
        """Return the best cut [FOLDS, TREES, LEAVES] of each node, and open the children."""
        fold, tree, node = np.nonzero(self._is_open)
        left = histograms.reshape(len(node), self._rows.q + 1, -1).astype(np.float64)
        right = left[:, :, -1:] - left
        rows_left = left[:, -1]
        rows_right = right[:, -1]
        gain = _gain(left[:, :-1], rows_left) + _gain(right[:, :-1], rows_right)
        allowed = np.minimum(rows_left, rows_right) >= LEAST_ROWS
        allowed[:, -1] = True  # no cut at all
        best = np.where(allowed, gain, -1).argmax(axis=1)

        found = Cuts(np.zeros_like(self._feature[:, :, 0]), np.full(self._is_open.shape, NEVER))
        found.feature[fold, tree, node] = self._tried.feature[fold, tree, best]
        found.threshold[fold, tree, node] = self._tried.threshold[fold, tree, best]
        is_open = np.zeros((FOLDS, TREES, 2 * LEAVES), bool)
        for child, rows in enumerate((rows_left, rows_right)):
            is_open[fold, tree, 2 * node + child] = (
                rows[range(len(node)), best] >= self._LEAST_TO_SPLIT
            )
        is_open[:, :, 1] = True
        self._is_open = is_open[:, :, :LEAVES]
        return found

    def _finish(self, leaves: Numbers) -> None:
        """Give the deepest trees their values, and add these to the rows' outputs."""
        sums = leaves.reshape(FOLDS, TREES, 2, self._rows.q, -1) / UNIT
        values = self._leaf_steps(sums[:, :, 0], sums[:, :, 1].clip(0), TREES).astype(np.float32)
        for fold, tree in np.ndindex(FOLDS, TREES):
            self._outputs[fold] += values[fold, tree].take(self._leaf_of_rows(fold, tree), axis=1)
        feature = self._feature[:, :, DEPTH].copy()
        threshold = self._threshold[:, :, DEPTH].copy()
        self._finished.append((feature, threshold, values.swapaxes(2, 3)))

    def _leaf_steps(self, sum_gradients: Numbers, sum_hessians: Numbers, trees: int) -> Numbers:
        """Return each leaf's share of a shrunk Newton step that so many `trees` take together. All
        arrays are [FOLDS, TREES, q, leaves]."""
        newton = sum_gradients / (sum_hessians + LEAF_ROWS * self._rows.curvature)
        return np.asarray(RATE / trees * newton.clip(-8, 8))


def _gain(sum_gradients: Numbers, rows: Numbers) -> Numbers:
    """Return by how much one side [nodes, c] of each cut lowers the loss, of its gradients
    [nodes, q, c] and its number of rows."""
    return np.asarray(sum(np.square(sum_gradients).swapaxes(0, 1)) / (rows.clip(0) + LEAF_ROWS))


def _sums_by_node(nodes: Numbers, parts: Numbers, is_left: Numbers) -> Numbers:
    """Return the sums [LEAVES, p c] of the rows' `parts` [m, p] left of each cut, by node. Each row
    is in some `nodes` [m, levels], and `is_left` [m, c] of each cut."""
    from scipy.sparse import csc_array

    sums = np.zeros((LEAVES, parts.shape[1], is_left.shape[1]), np.int64)
    levels = nodes.shape[1]
    for start in range(0, len(nodes), _BLOCK):
        block = slice(start, start + _BLOCK)
        block_parts = parts[block]
        if np.abs(block_parts).sum(axis=0, dtype=np.float64).max() > 2**24:  # float32 would round
            block_parts = block_parts.astype(np.float64)
        at = nodes[block].astype(np.int32, order="C")
        ends = np.arange(0, at.size + 1, levels, dtype=np.int32)
        by_node = csc_array((np.ones(at.size, np.float32), at.ravel(), ends), (LEAVES, len(at)))
        # Transposing bytes, and then converting them, is three times as fast as both at once.
        sides = np.ascontiguousarray(is_left[block]).view(np.uint8).astype(block_parts.dtype)
        for place, part in enumerate(block_parts.T):
            by_node.data = np.repeat(part, levels)
            sums[:, place] += (by_node @ sides).astype(np.int64)
    return sums.reshape(LEAVES, -1)
