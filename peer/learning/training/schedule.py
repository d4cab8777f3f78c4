"""The one definition of local training's order: learning rate, batches, and the samples of a loss.

Everything that trains (one model at a time on a device, many at once in a laboratory) takes its
numbers from here, so that the results agree.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.base.logs import warn_once
from peer.base.rng import Purpose, generator, integer_seed
from peer.data.dataset.calling import Calling
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import UNTIED, PeerData, Ties
from peer.data.dataset.splits import mixed
from peer.plan import Plan, TrainingPlan

Indices = npt.NDArray[np.int64]

_FIRST_ROWS = 200
"""Rows that stand for inputs which are read batch by batch."""
_RUN = 32
"""[choice] A module's regression is validated on runs of so many neighbouring samples. Windows of a
series overlap, so a single one among its trained neighbours rewards learning by heart."""
ADAM_BETA2 = 0.999
ADAM_EPS = 1e-3
"""[choice] Far above torch's 1e-8. An optimiser that is fresh every round would otherwise move
every weight by the whole learning rate in its first step, however small the gradient."""
TORCH_EPS = 1e-8


def adam_eps(plan: Plan) -> float:
    """Return the eps of a plan's AdamW."""
    return plan.training.eps or ADAM_EPS


def with_eps(plan: Plan, calling: Calling | None) -> Plan:
    """Return the plan by which a user's module is trained. Its gradients may be of any size, as
    those of a mean of embeddings are, and `ADAM_EPS` would stop the small ones."""
    if calling is None or not calling.has_torch_eps or plan.training.eps is not None:
        return plan
    return plan.model_copy(update={"training": plan.training.model_copy(update={"eps": TORCH_EPS})})


def learning_rate(plan: Plan, t: int) -> float:
    """Return the learning rate of round t (1-based): lr * lr_decay^(t-1), and the cosine.

    [choice] Later rounds of a rolling plan have the mean rate of the first T: any T rounds then
    learn as much as those did.
    """
    lr, decay = plan.training.lr, plan.training.lr_decay
    if plan.training.cosine:
        lr *= _cosine(plan, t)
    if plan.rolls and t > plan.rounds + plan.training.fine_tune and decay < 1:
        return lr * (1 - decay**plan.rounds) / (plan.rounds * (1 - decay))
    return lr * decay ** (t - 1)


def _cosine(plan: Plan, t: int) -> float:
    """Return the factor of a rate that falls along a cosine in each period (I. Loshchilov, F.
    Hutter, "SGDR", 2017). [choice] The rounds of training.fine_tune have a tenth."""
    periods = plan.periods
    if t > periods.last:
        return 0.1
    length = periods.first if t <= periods.first else periods.every
    left = periods.end_of(t) - t + 1
    return (1 - math.cos(math.pi * left / (length + 1))) / 2


def damping(plan: Plan, x: npt.NDArray[Any]) -> float:
    """Return the factor, at most 1, of the learning rate of a peer with training inputs x [m, ...].

    Unlike cross-entropy, a regression's loss never flattens, and its curvature grows with ||x||^2:
    on a wide table SGD would diverge. [choice] There lr is at most 0.5 / (1 + mean ||x||^2). With
    privacy the rate must not depend on the samples, and gradients are clipped anyway.
    """
    plain = plan.training.optimiser == "sgd" and not plan.privacy.enabled
    if plan.task.kind != "regression" or not plain or x.ndim != 2:
        return 1.0
    factor = 0.5 / (1 + mean_square(x)) / plan.training.lr
    if factor < 1 and plan.training.lr != TrainingPlan().lr:
        warn_once(
            "training.lr has no effect above 0.5 / (1 + the mean squared norm of the inputs), "
            "where a regression by SGD would diverge; AdamW has no such limit"
        )
    return min(1.0, factor)


def damping_of(plan: Plan, data: PeerData) -> float:
    """Return the `damping` of a peer's data: of vectors only, and of the first rows if unread."""
    if data.coded or len(data.shape) != 1 or plan.task.kind != "regression":
        return 1.0
    x = data.train_x
    return damping(plan, np.asarray(x[:_FIRST_ROWS] if unread(x) else x))


def mean_square(x: npt.NDArray[Any]) -> float:
    """Return the mean squared norm of the rows of x [m, d], without a copy of x."""
    return float(np.einsum("ij,ij->", x, x, dtype=np.float64)) / len(x)


def epoch_orders(
    plan: Plan, index: int, t: int, samples: int, ties: Ties = UNTIED
) -> Iterator[Indices]:
    """Yield the order of each of the E local epochs of peer `index` in round t.

    All of its training samples [samples], without those that it holds out. With training.steps,
    as many epochs as give that many batches. [choice] These are all full: an epoch's remainder is
    left out, since one of a few steps should not rest on a single sample.
    """
    rng = generator(plan.seed, Purpose.BATCHES, index=index, t=t)
    trained = np.ones(samples, dtype=np.bool_)
    trained[held_out(plan, index, samples, ties)] = False
    each = int(trained.sum())
    total = samples_per_round(plan, each)
    if t <= plan.validated_until and ties.validation is None:
        trained[validation(plan, index, samples, ties)] = False
        each = int(trained.sum())
        # A blend must not slow the training down: the other samples come up more often.
        total = total if plan.training.steps is None else samples_per_round(plan, each)
        if plan.training.steps is None and total > each and total % each == 1:
            total -= 1  # BatchNorm cannot train on an epoch of one sample
    if plan.training.steps is not None:
        each -= each % min(plan.training.batch, each)
    for done in range(0, total, each):
        order = rng.permutation(samples)
        yield order[trained[order]][: min(each, total - done)]


def trained_rows(plan: Plan, index: int, t: int, samples: int, ties: Ties = UNTIED) -> Indices:
    """Return the samples, in their order, of which `epoch_orders` draws those of round t."""
    rows = np.setdiff1d(np.arange(samples), held_out(plan, index, samples, ties))
    is_validated = t <= plan.validated_until and ties.validation is None
    return np.setdiff1d(rows, validation(plan, index, samples, ties)) if is_validated else rows


def samples_per_round(plan: Plan, samples: int) -> int:
    """Return how many samples a peer that trains on `samples` of them processes in a round."""
    training = plan.training
    if training.steps is None:
        return training.epochs * samples
    return training.steps * min(training.batch, samples)


def held_out(plan: Plan, index: int, samples: int, ties: Ties = UNTIED) -> Indices:
    """Return which of its training samples peer `index` never trains on: those for the gate.

    [choice] The same in all rounds. With others in every round no sample is lost to training; but a
    peer that refuses everybody a few times then knows the samples by heart that it comes to judge
    by, and refuses everybody for ever. Held out for good, they tell it when it falls behind.
    """
    count = plan.held_out(samples)
    if not count or _has_validation_loader(ties):
        return np.empty(0, dtype=np.int64)
    if units := units_of(plan, Purpose.HELD_OUT, Ties(ties.unit)):
        return _last_units(*units, count)
    return generator(plan.seed, Purpose.HELD_OUT, index=index).choice(samples, count, replace=False)


def validation(plan: Plan, index: int, samples: int, ties: Ties = UNTIED) -> Indices:
    """Return the training samples by which peer `index` weighs the candidates of its blend.

    They are trained on after round `plan.validated_until`. Neighbours in time are alike, so of
    samples in time they are the last ones. Units stay whole, so their number may differ from the
    plan's. Those of a validation loader are no training samples, and are never trained on.
    """
    if ties.validation is not None:
        return ties.validation
    return draw_for_validation(plan, index, samples, ties, plan.validation(samples))


def draw_for_validation(plan: Plan, index: int, samples: int, ties: Ties, count: int) -> Indices:
    """Return about `count` training samples of peer `index`, by the rules of `validation`."""
    if count and (units := units_of(plan, Purpose.VALIDATION, ties)):
        return _last_units(*units, count)
    if ties.in_time or plan.table.split_by_time:
        return np.arange(samples - count, samples)
    rng = generator(plan.seed, Purpose.VALIDATION, index=index)
    if plan.tailored and plan.task.kind == "regression":
        of_runs = rng.random(samples // _RUN + 1)
        return np.argsort(of_runs.repeat(_RUN)[:samples], kind="stable")[:count]
    if plan.rolls:  # new samples come last, and leave the draw of the others as it is
        return np.argsort(rng.random(samples))[:count]
    return rng.choice(samples, count, replace=False)


def judging(plan: Plan, index: int, samples: int, ties: Ties = UNTIED) -> Indices:
    """Return the samples of a peer's held-out losses: the gate's, else those of `validation`."""
    if (count := plan.held_out(samples)) and not _has_validation_loader(ties):
        return held_out(plan, index, samples, ties)[-count:]
    return validation(plan, index, samples, ties)[-plan.matching.loss_samples :]


def _has_validation_loader(ties: Ties) -> bool:
    return ties.validation is not None and len(ties.validation) > 0


def units_of(plan: Plan, purpose: Purpose, ties: Ties) -> tuple[Indices, Indices] | None:
    """Return the samples [m] in an order that keeps each unit together, and the units' sizes.

    Units in time are ordered by their last sample. Others are ordered by a hash, so that peers
    which share a subject or a row tend to hold it out alike. None if all samples are one unit, or
    if their units merely number them.
    """
    if ties.unit is None:
        return None
    keys = mixed(ties.unit, integer_seed(plan.seed, purpose))
    _, from_end, number = np.unique(keys[::-1], return_index=True, return_inverse=True)
    is_numbered = len(from_end) == len(keys) and 0 <= ties.unit.min() <= ties.unit.max() < 2**32
    if is_numbered or len(from_end) == 1:
        return None
    rank = (len(keys) - from_end[number] if ties.in_time else number)[::-1]
    return np.argsort(rank, kind="stable"), np.unique(rank, return_counts=True)[1]


def _last_units(order: Indices, sizes: Indices, count: int) -> Indices:
    """Return the last units of `units_of` that come nearest to `count` samples, at least one.

    Those that are far too large are passed over, and the largest is left to train on in any draw.
    """
    free = sizes <= max(2 * count, sizes.min())
    free[np.lexsort((order[sizes.cumsum() - sizes], -sizes))[0]] = False
    taken = np.abs(np.cumsum(sizes[free][::-1]) - count).argmin() + 1
    return order[np.repeat(free, sizes)][-sizes[free][-taken:].sum() :]


def batches(order: Indices, size: int, *, fewest: int = 1) -> list[Indices]:
    """Cut an epoch's order [m] into batches of `size`.

    [choice] The last batch, however small, is used too, except that fewer than `fewest` samples
    join the batch before it (BatchNorm cannot train on one).
    """
    if len(order) <= size:
        return [order]
    cuts = list(range(size, len(order), size))
    if len(order) - cuts[-1] < fewest:
        cuts.pop()
    return [order[start:stop] for start, stop in pairwise([0, *cuts, len(order)])]


def loss_sample(plan: Plan, index: int, t: int, samples: int) -> Indices:
    """Return which of its training samples peer `index` computes losses on in round t.

    min(loss_samples, samples) of them, drawn without replacement.
    """
    rng = generator(plan.seed, Purpose.LOSS_SAMPLES, index=index, t=t)
    return rng.choice(samples, size=min(plan.matching.loss_samples, samples), replace=False)
