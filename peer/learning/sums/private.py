"""Common models with differential privacy: a linear model, and random trees on top of it.

The linear model comes of gradient descent with each row's gradient clipped (M. Abadi et al., 2016,
on whole batches). The trees' cuts are drawn without a look at the rows, and only their leaves are
summed (S. Maddock et al., "Federated boosted decision trees with differential privacy", 2022).

No site has terms of its own, because through them one row would move the gradients of all others.
There are no folds either: all folds get the same model. A row's `weight` is one over the rows of
its subject, so a subject moves a sum no further than one row does.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import NamedTuple

import numpy as np

from peer.data.encoding.inputs import Layout
from peer.learning.sums.common import MOST_CLASSES, Common
from peer.learning.sums.noise import NoisySums
from peer.learning.sums.rows import FOLDS, LARGEST_W, X_UNIT, Numbers, Program, Rows, Site
from peer.learning.sums.trees import DEPTH, LEAVES, NEVER, TREES, Trees
from peer.learning.training.budget import SharedBudget
from peer.plan import Plan
from peer.plan.tables.data import Encoding

STEPS, ROUNDS, CUTS = 20, 20, 3
"""[choice] Steps of the linear model, rounds of `TREES` trees, and the cuts of a tree."""
FOR_TREES = 0.5
"""[choice] The trees' part of the budget."""
_UNIT = 2.0**12
_COUNT = 0.15, 0.33
"""[choice] What a row adds to a count, beside a gradient of length 1: in a step, and in a leaf."""


class Inputs(NamedTuple):
    """What the plan tells of the inputs, each [inputs]: the `cut` between the two values of one
    that has only two, else NaN; and the mean `square` that is to be expected."""

    cut: Numbers
    square: Numbers

    @classmethod
    def of(cls, encoding: Encoding, count: int) -> Inputs:
        """Return what an encoding tells of so many inputs; without one, they are of unit scale."""
        if not encoding.columns:
            return cls(np.full(count, np.nan), np.ones(count))
        layout, columns = Layout.of(encoding), encoding.columns
        is_yes_no = [columns[at].kind == "yes-no" for at in layout.numbers]
        cuts = np.where(is_yes_no, (0.5 - layout.centre) / layout.scale, np.nan)
        marks = len(layout.categories) + len(layout.indicators)
        shares = [1 / len(columns[at].categories) for at in layout.categories]
        waves, gaps = np.full(len(layout.dates), 0.5), np.full(len(layout.indicators), 0.2)
        return cls(
            np.concatenate([cuts, waves * np.nan, np.full(marks, 0.5)]),
            np.concatenate([np.ones(len(cuts)), waves, shares, gaps]),
        )


def private_models(
    plan: Plan,
    sites: list[Site],
    budgets: Mapping[int, SharedBudget],
    members: tuple[int, ...],
    serial: int,
) -> Program[Common | None]:
    """Fit the common models of the `members`, of whose `sites` this program has the rows and the
    `budgets`. Return None if too few of them have any budget left."""
    rows = Rows(sites, members, plan.seed, serial)
    sums, inputs = NoisySums(rows, budgets), Inputs.of(plan.encoding, rows.x.shape[1])
    if not (yield from sums.agree()):
        return None
    has_trees = rows.classes <= MOST_CLASSES and not sites[0].pretrained
    w = yield from _linear(rows, sums, inputs, 1 - FOR_TREES * has_trees)
    trees = (yield from _trees(rows, sums, inputs, w)) if has_trees else None
    return Common(serial, rows.members, _for_folds(w, 0), trees)


def _for_folds(values: Numbers, axis: int) -> Numbers:
    return np.stack([values] * FOLDS, axis).astype(np.int16 if values.dtype.kind == "i" else "f4")


def shortened(gradients: Numbers) -> Numbers:
    """Return the `gradients` [q, m] with none longer than 1."""
    return np.asarray(gradients / np.maximum(1, np.sqrt(np.square(gradients).sum(axis=0))))


def clipped(rows: Rows, z: Numbers, length: Numbers | float, count: float) -> Numbers:
    """Return each row's negative gradient [q, m] at the outputs `z` [q, m], divided by `length` and
    then cut to a length of 1, and below it the row's `count`. All are times the row's weight and
    `_UNIT`, and rounded towards 0, which makes nothing longer."""
    g = shortened((rows.y - rows.scores(z[None])[0]).astype(np.float64) / length)
    return np.asarray(np.trunc(np.vstack([g, np.full(z.shape[1], count)]) * rows.weight * _UNIT))


def _linear(rows: Rows, sums: NoisySums, inputs: Inputs, part: float) -> Program[Numbers]:
    """Return the weights [q, inputs + 1]: the mean of the later steps, which has less noise."""
    x, curvature = rows.whole_x, 1.0 if rows.classes == 1 else 0.5
    norms = np.sqrt(np.square(x).sum(axis=1)) / X_UNIT
    clip = P["clip"] * math.sqrt(1 + inputs.square.sum()) * (1 if rows.classes == 1 else 0.7)
    rate = min(P["rate"], P["wide"] / (1 + inputs.square.sum())) / curvature
    w = velocity = mean = np.zeros((rows.q, x.shape[1]))
    counts = []
    for step in range(STEPS):
        # Times a row's inputs over their norm, each gradient has a length of at most 1.
        g = clipped(rows, rows.outputs(w[None])[0], clip / norms, _COUNT[0])
        g[:-1] = np.trunc(g[:-1] / norms)

        def gradient(site: slice, g: Numbers = g) -> Numbers:
            return np.append(g[:-1, site] @ x[site], g[-1, site].sum() * X_UNIT)

        unit = _UNIT * X_UNIT
        found = yield from sums.summed(gradient, unit * math.hypot(1, _COUNT[0]), part / STEPS)
        if found is not None:
            counts.append(found.totals[-1] / _COUNT[0])
            count = max(np.mean(counts), 3 * found.deviation)
            # [choice] The more noise there is, the more the weights are shrunk.
            shrinkage = min(
                P["ridge"] * (clip * found.deviation / count) ** 2 / curvature, 1 / rate
            )
            change = clip * found.totals[:-1].reshape(w.shape) / count - shrinkage * w
            velocity = P["mom"] * velocity + change
            w = (w + rate * velocity).clip(-LARGEST_W, LARGEST_W)
        mean = mean + w * (step >= STEPS // 2) / (STEPS - STEPS // 2)
    return mean


def _trees(rows: Rows, sums: NoisySums, inputs: Inputs, w: Numbers) -> Program[Trees]:
    """Return trees that boost the linear model of the weights `w`. All nodes of a level have the
    same cut, and the levels below `CUTS` part nothing."""
    z, curvature = rows.outputs(w[None])[0], 1.0 if rows.classes == 1 else 0.5
    clip, leaves = 0.8 if rows.classes == 1 else 0.7, 2**CUTS
    # [choice] Inputs that the linear model uses are cut more often. That model is private already.
    used = np.sqrt(np.square(w[:, :-1]).sum(axis=0) * inputs.square)
    odds = np.sqrt(inputs.square) * (1 + P["used"] * used / (used.mean() or 1))
    shape = ROUNDS, TREES, LEAVES
    feature, threshold = np.zeros(shape, np.int64), np.full(shape, NEVER)
    values, level = np.zeros((*shape, rows.q)), np.repeat(np.arange(CUTS), 2 ** np.arange(CUTS))
    for t in range(ROUNDS):
        rng = rows.shared_draws(t)
        chosen = rng.choice(len(odds), (TREES, CUTS), p=odds / odds.sum())
        drawn = rng.normal(0, P["spread"], chosen.shape)
        cuts = np.where(np.isnan(inputs.cut[chosen]), drawn, inputs.cut[chosen]).astype(np.float32)
        leaf = (rows.x[:, chosen] > cuts) @ 2 ** np.arange(CUTS)[::-1] + leaves * np.arange(TREES)
        g = clipped(rows, z, clip, _COUNT[1])

        def by_leaf(site: slice, g: Numbers = g, leaf: Numbers = leaf) -> Numbers:
            each = (np.repeat(own, TREES) for own in g[:, site])
            return np.array([np.bincount(leaf[site].ravel(), own, TREES * leaves) for own in each])

        sensitivity = _UNIT * math.hypot(1, _COUNT[1]) * math.sqrt(TREES)
        if (found := (yield from sums.summed(by_leaf, sensitivity, FOR_TREES / ROUNDS))) is None:
            continue
        totals = found.totals.reshape(-1, TREES * leaves)
        count = (totals[-1] / _COUNT[1]).clip(_UNIT)
        # [choice] A leaf counts as far as its rows outweigh the noise.
        mean = clip * totals[:-1] * count / (count**2 + (P["leaf"] * found.deviation) ** 2)
        step = (P["lr"] / TREES / curvature * mean * (count / (50 * _UNIT)).clip(max=1)).clip(-1, 1)
        z = z + step[:, leaf].sum(axis=2)
        feature[t, :, 1:leaves], threshold[t, :, 1:leaves] = chosen[:, level], cuts[:, level]
        values[t, :, :: 2 ** (DEPTH - CUTS)] = step.T.reshape(TREES, leaves, rows.q)
        totals2 = (totals[:-1] ** 2 - found.deviation**2).sum(0) / (count + 12 * found.deviation)
        gain = totals2.reshape(TREES, leaves).sum(1)
        if P["bandit"]:
            best = gain.argmax()
            worst = gain.argmin()
            odds[chosen[best]] *= 1 + P["bandit"]
            odds[chosen[worst]] /= 1 + P["bandit"]
    return Trees(_for_folds(w, 0), *(_for_folds(own, 1) for own in (feature, threshold, values)))


P = dict(
    clip=0.6, rate=0.5, wide=8, ridge=15, mom=0.7, used=0, spread=0.8, leaf=12, lr=1.2, bandit=0
)
