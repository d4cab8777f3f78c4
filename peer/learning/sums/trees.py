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

from peer.learning.sums.rows import FOLDS, LARGEST_W, Numbers, Program, Rows, Sum

TREES, DEPTH, ROUNDS = 4, 6, 60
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
CUT_ROWS, SITE_CUT_ROWS = 12_000, 100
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
_UNIT = 2.0**10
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


def boosted_trees(rows: Rows, linear: Numbers, *, favours: bool = False) -> Program[Trees | None]:
    """Fit trees to what a share of the `linear` model leaves unexplained, and return the rounds up
    to the least held-out error. Return None if no input varies, or if the counts cannot be true.

    If it `favours`, a table of many inputs tries more cuts of those that have won before.
    """
    totals = yield from rows.summed(partial(_counts, rows))
    cuts, count = _quantiles(totals.small.reshape(rows.x.shape[1], -1))
    if not len(cuts.feature):
        return None
    rows.counts[rows.members] = count
    start, mean = START * linear, totals.large / (_UNIT * count)
    if rows.classes > 1:
        mean = mean.clip(1e-4, 1 - 1e-4)
        mean = np.log(mean if rows.q > 1 else mean / (1 - mean))
    start[:, :, -1] += (1 - START) * mean.clip(-LARGEST_W, LARGEST_W)
    shares = np.maximum(CUT_ROWS / count, SITE_CUT_ROWS / rows.sizes).clip(max=1)
    growth = _Growth(rows, start, cuts, DRAWN * np.repeat(shares, rows.sizes))
    if favours and len(np.unique(cuts.feature)) >= _MANY_INPUTS:
        growth.wins = np.zeros((FOLDS, rows.x.shape[1]), np.int64)
    errors: list[int] = []
    for t in range(DEPTH + ROUNDS + 1):
        totals = yield from rows.summed(partial(growth.question, t))
        # After a dropout, the rows that remain are estimated from those that reach a root.
        estimate = growth.rows_at_root(totals) / (1 - 1 / FOLDS) * max(1, count / CUT_ROWS)
        rows.counts.setdefault(rows.members, int(np.clip(estimate, 0, count)))
        if t >= DEPTH:
            errors.append(int(totals.large[-1]))  # of the rounds before this one
            if np.argmin(errors) + PATIENCE < len(errors):
                break
        growth.take(t, totals)
    kept = growth.finished[: max(1, int(np.argmin(errors)))]
    return Trees(start, *map(np.stack, zip(*kept, strict=True)))


class _Cuts(NamedTuple):
    """Cuts [c] of the inputs: each has a `feature` and a `threshold`."""

    feature: Numbers
    threshold: Numbers


def _counts(rows: Rows) -> Sum:
    """Return how many drawn rows each input has in each cell of the grid, and their labels' sum."""
    drawn = rows.present & (rows.draw(-1)[0] < DRAWN)
    cells = (np.searchsorted(_GRID, column) for column in rows.x[drawn].T)
    counts = np.concatenate([np.bincount(own, minlength=len(_GRID) + 1) for own in cells])
    labels = np.rint((rows.y * rows.weight)[:, drawn].clip(-100, 100) * _UNIT)
    return Sum(counts, labels.astype(np.int64).sum(axis=1))


def _quantiles(totals: Numbers) -> tuple[_Cuts, int]:
    """Return up to `BINS` quantiles of each input, and the number of rows, of all `_counts`."""
    below = totals.cumsum(axis=1)
    count, features, thresholds = int(below[0, -1]), [], []
    if totals.min() >= 0 and (below[:, -1] == count).all():
        quantiles = np.linspace(LEAST_ROWS, count - LEAST_ROWS, BINS).clip(1)
        for j, own in enumerate(below):
            last = np.unique(np.searchsorted(own, quantiles))
            last = last[last < len(_GRID)]
            last = last[own[last] <= count - LEAST_ROWS]
            # A threshold lies halfway to the next cell that has rows.
            thresholds += [*_GRID[(last + np.searchsorted(own, own[last], "right") - 1) // 2]]
            features += [j] * len(last)
    return _Cuts(np.array(features, np.int16), np.array(thresholds, np.float32)), count


class _Growth:
    """The growing trees, and the outputs of the finished ones. `share` [m] is each row's chance to
    help choose a round's cuts."""

    def __init__(self, rows: Rows, start: Numbers, cuts: _Cuts, share: Numbers) -> None:
        self._rows, self._cuts, self._share = rows, cuts, share
        m, places = len(rows.x), (FOLDS, TREES)
        self._columns = np.ascontiguousarray(rows.x.T)
        self._z = rows.outputs(start)
        self._intercepts: Numbers | None = None
        # By level: where each row is in the tree of that level, and that tree's nodes.
        self._node = np.ones((*places, DEPTH + 1, m), np.uint8)
        self._feature = np.zeros((*places, DEPTH + 1, LEAVES), np.int16)
        self._threshold = np.full((*places, DEPTH + 1, LEAVES), NEVER, np.float32)
        self._is_open = np.broadcast_to(np.arange(LEAVES) == 1, (*places, LEAVES)).copy()
        self.finished: list[tuple[Numbers, ...]] = []
        self.wins: Numbers | None = None
        """How often each input [FOLDS, inputs] has won a top node, if such inputs are favoured."""

    def question(self, t: int) -> Sum:
        """Return the sums of round t: left of each cut of each open node, and in each leaf."""
        rows, levels = self._rows, min(t + 1, DEPTH)
        weight, drawn = ~rows.held * (rows.weight * rows.present), rows.draw(t)
        self._intercepts = rows.intercepts(self._z, self._intercepts, weight)
        z = self._z + rows.by_row(self._intercepts)
        g, h = rows.gradients(z, weight * (drawn < DRAWN), _UNIT)
        self._tried = self._drawn_cuts(t)
        left, leaves = [], []
        for fold in range(FOLDS):
            chosen = np.flatnonzero((weight[fold] > 0) & (drawn[fold] < self._share))
            columns = self._columns[:, chosen]
            parts = np.vstack([g[fold][:, chosen], np.ones(len(chosen), np.float32)]).T
            both = np.vstack([g[fold], h[fold]]).astype(np.float64)
            for tree in range(TREES):
                feature, threshold = (part[fold, tree] for part in self._tried)
                is_left = (columns[feature] <= threshold[:, None]).T
                nodes = self._node[fold, tree, :levels].take(chosen, axis=1).T
                left.append(_sums_by_node(nodes, parts, is_left)[self._is_open[fold, tree]])
                if t >= DEPTH:
                    leaf = self._node[fold, tree, DEPTH].astype(np.intp) - LEAVES
                    leaves += [np.bincount(leaf, own, LEAVES) for own in both]
        large = np.concatenate([*leaves, [rows.error(z)]])
        return Sum(np.concatenate(left).ravel(), large.astype(np.int64))

    def rows_at_root(self, totals: Sum) -> int:
        """Return how many rows have chosen the cuts of the first fold, by a round's `totals`."""
        sums_of_node = (self._rows.q + 1) * self._tried.feature.shape[-1]
        return int(totals.small[sums_of_node - 1])

    def _drawn_cuts(self, t: int) -> _Cuts:
        """Return the cuts [FOLDS, TREES, c] of a round. The last has all rows on its left."""
        cuts, (each, least, most) = self._cuts, CUTS
        counts = np.unique(cuts.feature, return_counts=True)[1]
        # An input with many thresholds is tried about twice as often as a yes or no.
        odds = np.repeat(np.minimum(counts, 2) / counts, counts)
        most = min(most, len(odds), _MOST_SUMS // (self._rows.q + 1))
        wanted = min(max(each * len(counts), least), most)
        # Evenly spaced draws spread over the inputs, and over the range of each.
        rng = self._rows.shared_draws(t)
        places = (np.arange(wanted) + rng.random((FOLDS, TREES, wanted))) / wanted
        at = np.zeros(places.shape, np.intp)
        for fold in range(FOLDS):
            ends = self._favoured(odds, fold).cumsum()
            at[fold] = np.searchsorted(ends, places[fold] * ends[-1]).clip(max=len(odds) - 1)
        last = ((0, 0), (0, 0), (0, 1))
        threshold = np.pad(cuts.threshold[at], last, constant_values=NEVER)
        return _Cuts(np.pad(cuts.feature[at], last), threshold)

    def _favoured(self, odds: Numbers, fold: int) -> Numbers:
        """Return the `odds` [c] of the cuts in a fold. Half of them go to the inputs by their wins,
        which are whole numbers, so that all members draw alike."""
        if self.wins is None or not self.wins[fold].any():
            return odds
        won = odds * np.square(self.wins[fold, self._cuts.feature])
        return np.asarray(odds + won * (odds.sum() / won.sum()))

    def take(self, t: int, totals: Sum) -> None:
        """Give the finished trees their leaves, and split the open nodes of the others."""
        if t >= DEPTH:
            self._finish(totals.large[:-1])
        feature, threshold = self._split(totals.small)
        if self.wins is not None:
            fold, tree, node = np.nonzero(threshold[:, :, :_TOP_NODES] < NEVER)
            np.add.at(self.wins, (fold, feature[fold, tree, node]), 1)
        offsets = np.arange(len(self._rows.x))
        for level in reversed(range(min(t + 1, DEPTH))):
            new = slice(2**level, 2 ** (level + 1))
            for kept, found in ((self._feature, feature), (self._threshold, threshold)):
                kept[:, :, level + 1] = kept[:, :, level]
                kept[:, :, level + 1, new] = found[:, :, new]
            for place in np.ndindex(FOLDS, TREES):
                node = self._node[place][level]
                at = node.astype(np.intp)
                starts = feature[place].astype(np.intp) * len(offsets)
                goes_right = self._columns.take(starts.take(at) + offsets) > threshold[place].take(
                    at
                )
                self._node[place][level + 1] = node + node + goes_right

    def _split(self, totals: Numbers) -> _Cuts:
        """Return the best cut [FOLDS, TREES, LEAVES] of each node, and open the children."""
        fold, tree, node = np.nonzero(self._is_open)
        left = totals.reshape(len(node), self._rows.q + 1, -1).astype(np.float64)
        right = left[:, :, -1:] - left
        gain = sum(
            sum(np.square(side[:, :-1]).swapaxes(0, 1)) / (side[:, -1].clip(0) + LEAF_ROWS)
            for side in (left, right)
        )
        allowed = np.minimum(left[:, -1], right[:, -1]) >= LEAST_ROWS
        allowed[:, -1] = True  # no cut at all
        best, each = np.where(allowed, gain, -1).argmax(axis=1), np.arange(len(node))
        found = _Cuts(np.zeros_like(self._feature[:, :, 0]), np.full(self._is_open.shape, NEVER))
        for own, tried in zip(found, self._tried, strict=True):
            own[fold, tree, node] = tried[fold, tree, best]
        is_open = np.zeros((FOLDS, TREES, 2 * LEAVES), bool)
        for child, side in enumerate((left, right)):
            is_open[fold, tree, 2 * node + child] = side[each, -1, best] >= 2 * LEAST_ROWS
        is_open[:, :, 1] = True
        self._is_open = is_open[:, :, :LEAVES]
        return found

    def _finish(self, totals: Numbers) -> None:
        g, h = totals.reshape(FOLDS, TREES, 2, -1, LEAVES).transpose(2, 0, 1, 3, 4) / _UNIT
        newton = g / (h.clip(0) + LEAF_ROWS * self._rows.curvature)
        values = (RATE / TREES * newton.clip(-8, 8)).astype(np.float32)
        for fold, tree in np.ndindex(FOLDS, TREES):
            self._z[fold] += values[fold, tree].take(self._node[fold, tree, DEPTH] - LEAVES, axis=1)
        nodes = (kept[:, :, DEPTH].copy() for kept in (self._feature, self._threshold))
        self.finished.append((*nodes, values.swapaxes(2, 3)))


def _sums_by_node(nodes: Numbers, parts: Numbers, is_left: Numbers) -> Numbers:
    """Return the sums [LEAVES, p c] of the rows' `parts` [m, p] left of each cut, by node. Each row
    is in some `nodes` [m, levels], and `is_left` [m, c] of each cut."""
    from scipy.sparse import csc_array

    sums = np.zeros((LEAVES, parts.shape[1] * is_left.shape[1]), np.int64)
    for start in range(0, len(nodes), _BLOCK):
        block = slice(start, start + _BLOCK)
        own = parts[block]
        if np.abs(own).sum(axis=0, dtype=np.float64).max() > 2**24:  # float32 would round
            own = own.astype(np.float64)
        at = nodes[block].astype(np.int32, order="C")
        ends = np.arange(0, at.size + 1, at.shape[1], dtype=np.int32)
        is_in = csc_array((np.ones(at.size, np.float32), at.ravel(), ends), (LEAVES, len(at)))
        sides = is_left[block].astype(np.float32, order="C")
        terms = np.einsum("mp,mc->mpc", own, sides)
        sums += (is_in @ terms.reshape(len(at), -1)).astype(np.int64)
    return sums
