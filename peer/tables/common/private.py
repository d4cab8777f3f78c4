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

from peer.data.encoding.layout import Layout
from peer.learning.training.budget import SharedBudget
from peer.masking.requests import Meeting, Numbers, Program, in_one_place
from peer.plan import Plan
from peer.plan.tables.data import Encoding
from peer.tables.common.common import MOST_CLASSES, Common
from peer.tables.common.noise import NoisySums
from peer.tables.common.paid import Noisy, Paid
from peer.tables.common.rows import FOLDS, LARGEST_W, X_UNIT, Rows, Site
from peer.tables.common.trees import DEPTH, LEAVES, NEVER, TREES, Trees

STEPS, ROUNDS, CUTS = 20, 20, 4
"""[choice] Steps of the linear model, rounds of `TREES` trees, and the cuts of a tree."""
FOR_TREES = 0.5
"""[choice] The trees' part of the budget."""
_UNIT = 2.0**12
_COUNT_IN_STEP, _COUNT_IN_LEAF = 0.15, 0.33
"""[choice] What a row adds to a count, beside a gradient of length 1."""
_CLIP, _LEAF_CLIP = 0.6, 0.75
"""[choice] The longest gradient: over the usual norm of the inputs, and in a leaf."""
_RATE, _RATE_OF_WIDE, _MOMENTUM, _RIDGE = 0.5, 8.0, 0.7, 15.0
"""[choice] The linear model's rate, its bound times the inputs' usual squared norm, its momentum,
and its penalty in variances of a step's noise."""
_LEAF_RATE, _DOUBT, _FULL_LEAF = 1.2, 12.0, 50.0
"""[choice] The rate that a round's trees share. A leaf counts half if its rows are so many
deviations of the noise, and less in proportion below so many rows."""
_SPREAD, _REWARD = 0.8, 1.3
"""[choice] The deviation of the cuts of a scaled input, and the factor on the odds of the inputs of
a round's best tree."""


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
        centres = layout.origin if len(layout.origin) else layout.centre
        cuts = np.where(is_yes_no, (0.5 - centres) / layout.scale, np.nan)
        marks = len(layout.categories) + len(layout.indicators)
        shares = [1 / len(columns[at].categories) for at in layout.categories]
        waves, gaps = np.full(len(layout.dates), 0.5), np.full(len(layout.indicators), 0.2)
        logs = np.ones(len(layout.logs))
        return cls(
            np.concatenate([cuts, waves * np.nan, np.full(marks, 0.5), logs * np.nan]),
            np.concatenate([np.ones(len(cuts)), waves, shares, gaps, logs]),
        )


def private_models(
    plan: Plan,
    sites: list[Site],
    budgets: Mapping[int, SharedBudget],
    members: tuple[int, ...],
    serial: int,
    *,
    meeting: Meeting | None = None,
    paid: Paid | None = None,
) -> Program[Common | None]:
    """Fit the common models of the `members`, of whose `sites` this program has the rows and the
    `budgets`. It goes on from the sums that were `paid` for. Return None if there are none, and too
    few members have any budget left."""
    rows = Rows(sites, members, plan.seed, serial)
    sums = NoisySums(rows, budgets, meeting, paid)
    if (yield from sums.agree()):
        return (yield from _models(plan, rows, sums))
    return models_so_far(plan, sites[0], paid) if paid and paid.sums else None


def models_so_far(plan: Plan, site: Site, paid: Paid) -> Common:
    """Return the models of a fit that broke off after the sums `paid` for, at least one. They are
    the same for every `site`, which only gives them their shape."""
    rows = Rows([site], paid.sums[-1].members, plan.seed, serial=1)
    return in_one_place(_models(plan, rows, NoisySums(rows, {}, paid=paid)))


def sums_of(site: Site) -> int:
    """Return how many noisy sums a whole fit takes of rows like those of a site."""
    return STEPS + ROUNDS * _has_trees(site)


def _has_trees(site: Site) -> bool:
    return site.classes <= MOST_CLASSES and not site.pretrained


def _models(plan: Plan, rows: Rows, sums: NoisySums) -> Program[Common]:
    inputs = Inputs.of(plan.encoding, rows.x.shape[1])
    has_trees = _has_trees(rows.sites[0])
    w = yield from _linear(rows, sums, inputs, 1 - FOR_TREES * has_trees)
    trees = (yield from _trees(rows, sums, inputs, w)) if has_trees else None
    return Common(rows.serial, rows.members, _for_folds(w, 0), trees)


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
    x, curvature, usual = rows.whole_x, _curvature(rows), 1 + inputs.square.sum()
    norms = np.sqrt(np.square(x).sum(axis=1)) / X_UNIT
    clip = _CLIP * math.sqrt(usual * curvature)
    rate = min(_RATE, _RATE_OF_WIDE / usual) / curvature
    w = velocity = mean = np.zeros((rows.q, x.shape[1]))
    counts, sensitivity = [], _UNIT * X_UNIT * math.hypot(1, _COUNT_IN_STEP)
    for step in range(STEPS):
        g = clipped(rows, rows.outputs(w[None])[0], clip / norms, _COUNT_IN_STEP)
        g[:-1] = np.trunc(g[:-1] / norms)  # so that, times the row's inputs, it is no longer than 1

        def gradient(site: slice, g: Numbers = g) -> Numbers:
            return np.append(g[:-1, site] @ x[site], g[-1, site].sum() * X_UNIT)

        if (found := (yield from sums.summed(gradient, sensitivity, part / STEPS))) is not None:
            counts.append(found.totals[-1] / _COUNT_IN_STEP)
            count = max(np.mean(counts), 3 * found.deviation)
            penalty = min(_RIDGE * (clip * found.deviation / count) ** 2 / curvature, 1 / rate)
            change = clip * found.totals[:-1].reshape(w.shape) / count - penalty * w
            velocity = _MOMENTUM * velocity + change
            w = (w + rate * velocity).clip(-LARGEST_W, LARGEST_W)
        mean = mean + w * (step >= STEPS // 2) / (STEPS - STEPS // 2)
    return mean


def _trees(rows: Rows, sums: NoisySums, inputs: Inputs, w: Numbers) -> Program[Trees]:
    """Return trees that boost the linear model of the weights `w`. All nodes of a level have the
    same cut, and the levels below `CUTS` part nothing.

    [choice] An input is cut more often if the linear model uses it, or if its trees have gained.
    Both are known from noisy totals, so this costs no budget.
    """
    z, leaves = rows.outputs(w[None])[0], 2**CUTS
    used = np.sqrt(np.square(w[:, :-1]).sum(axis=0) * inputs.square)
    odds = np.sqrt(inputs.square) * (1 + 2 * used / (used.mean() or 1))
    shape = ROUNDS, TREES, LEAVES
    feature, threshold = np.zeros(shape, np.int64), np.full(shape, NEVER)
    values, level = np.zeros((*shape, rows.q)), np.repeat(np.arange(CUTS), 2 ** np.arange(CUTS))
    sensitivity = _UNIT * math.hypot(1, _COUNT_IN_LEAF) * math.sqrt(TREES)
    for t in range(ROUNDS):
        rng = rows.shared_draws(t)
        chosen = rng.choice(len(odds), (TREES, CUTS), p=odds / odds.sum())
        drawn = rng.normal(0, _SPREAD, chosen.shape)
        cuts = np.where(np.isnan(inputs.cut[chosen]), drawn, inputs.cut[chosen]).astype(np.float32)
        leaf = (rows.x[:, chosen] > cuts) @ 2 ** np.arange(CUTS)[::-1] + leaves * np.arange(TREES)
        g = clipped(rows, z, _LEAF_CLIP, _COUNT_IN_LEAF)

        def by_leaf(site: slice, g: Numbers = g, leaf: Numbers = leaf) -> Numbers:
            each = (np.repeat(own, TREES) for own in g[:, site])
            return np.array([np.bincount(leaf[site].ravel(), own, TREES * leaves) for own in each])

        if (found := (yield from sums.summed(by_leaf, sensitivity, FOR_TREES / ROUNDS))) is None:
            continue
        step, gains = _leaves(found, _curvature(rows))
        z = z + step[:, leaf].sum(axis=2)
        feature[t, :, 1:leaves], threshold[t, :, 1:leaves] = chosen[:, level], cuts[:, level]
        values[t, :, :: 2 ** (DEPTH - CUTS)] = step.T.reshape(TREES, leaves, rows.q)
        odds[chosen[gains.argmax()]] *= _REWARD
        odds[chosen[gains.argmin()]] /= _REWARD
    return Trees(_for_folds(w, 0), *(_for_folds(own, 1) for own in (feature, threshold, values)))


def _leaves(found: Noisy, curvature: float) -> tuple[Numbers, Numbers]:
    """Return the values [q, TREES 2^CUTS] of a round's leaves, and each tree's gain [TREES]."""
    totals, deviation = found.totals.reshape(-1, TREES * 2**CUTS) / _UNIT, found.deviation / _UNIT
    count, doubt = (totals[-1] / _COUNT_IN_LEAF).clip(1), _DOUBT * deviation
    mean = _LEAF_CLIP * totals[:-1] * count / (count**2 + doubt**2)
    step = _LEAF_RATE / TREES / curvature * mean * (count / _FULL_LEAF).clip(max=1)
    gains = (np.square(totals[:-1]) - deviation**2).sum(axis=0) / (count + doubt)
    return step.clip(-1, 1), gains.reshape(TREES, -1).sum(axis=1)


def _curvature(rows: Rows) -> float:
    """Return a bound on the Hessian of a row's loss, which is not summed."""
    return 1.0 if rows.classes == 1 else 0.5
