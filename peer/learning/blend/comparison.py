"""Compares two models on the same test rows: both scores, and an interval of their difference."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping

import numpy as np

from peer.base.rng import Purpose, generator
from peer.base.user_code import user_code_errors
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.errors import UserError
from peer.learning.blend.candidates import CANDIDATES
from peer.learning.learner import UNTESTED, Scores, columns_of
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import CLASSIFICATION, HUBER, REGRESSION, loss_units
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow
from peer.metrics.verdict import MAX_SCORE, Verdict
from peer.plan import Plan

LEAST_ROWS = 10
"""[choice] Test rows from which on there is an interval."""
LEAST_POSITIVE = 5
"""[choice] The same of the second most frequent class, for the metrics that weigh classes alike."""
_BY_CLASS = ("auc", "f1", "balanced_accuracy")
_GROUPS = 30
"""Groups of the jackknife at most: each costs two evaluations of the task's metrics."""


def sample_losses(scorer: Scorer, outputs: Array, labels: Array) -> Array:
    """Return the task's loss [m] of outputs [m, k]; that of a built-in task without torch."""
    from scipy.special import huber, log_softmax

    with np.errstate(all="ignore"):
        if scorer.task is REGRESSION:
            return np.asarray(huber(HUBER, outputs[:, 0] - labels))
        if scorer.task is CLASSIFICATION:
            return np.asarray(-log_softmax(outputs, axis=1)[np.arange(len(labels)), labels])
    import torch

    with torch.inference_mode(), user_code_errors("the task's loss failed"):
        return scorer.task.loss(torch.tensor(outputs), torch.tensor(labels)).numpy()


def evaluate(scorer: Scorer, outputs: Array, labels: Array) -> Scores:
    """Return the scores of outputs [m, k] for labels [m], as they are trained on."""
    if not len(labels):
        return UNTESTED
    loss = float(sample_losses(scorer, outputs, labels).mean())
    loss *= len(labels) / loss_units(scorer.task, labels)
    return scorer.scores(labels, scorer.reduce(outputs), loss)


def compare(
    scorer: Scorer, index: int, data: PeerData, federated: Array, alone: Array, *, kind: str
) -> Verdict:
    """Return the verdict of peer `index` by two models' outputs [m, k] on the test rows of its
    `data`. `kind` is that of the model alone."""
    plan, headline, labels = scorer.plan, headline_of(scorer.plan), data.test_y

    def score(outputs: Array, rows: Array) -> float | None:
        if headline.is_accuracy and scorer.task is CLASSIFICATION and len(rows):
            return float((outputs[rows].argmax(axis=1) == labels[rows]).mean())
        try:
            scores = evaluate(scorer, outputs[rows], labels[rows])
        except UserError:  # a user's metric may need rows that a part of the test set lacks
            return None
        return headline.of(MetricRow(t=0, index=index, **columns_of(scores)))

    def difference(rows: Array) -> float:
        ours, theirs = score(federated, rows), score(alone, rows)
        return math.nan if ours is None or theirs is None else ours - theirs

    everything = np.arange(len(labels))
    return Verdict(
        rows=len(labels),
        federated=score(federated, everything),
        alone=score(alone, everything),
        alone_model=kind,
        interval=_interval(plan, index, labels, difference),
        maximise=headline.maximise,
    )


def with_parts(verdict: Verdict, shares: Mapping[str, float]) -> Verdict:
    """Return the verdict with the weights of a blend, and with which of its parts are own ones."""
    own = verdict.own_parts | {name for name in shares if CANDIDATES[name].is_own}
    return verdict.model_copy(update={"parts": shares, "own_parts": own})


def _interval(
    plan: Plan, index: int, labels: Array, difference: Callable[[Array], float]
) -> tuple[float, float] | None:
    """Return the 95 % interval of the `difference` of all rows, by the delete-a-group jackknife
    (P. S. Kott, 2001) and Student's t. It serves any metric, and is paired."""
    from scipy.special import stdtrit

    m, name = len(labels), headline_of(plan).name
    counts = np.sort(np.unique(labels, return_counts=True)[1]) if name in _BY_CLASS else [m, m]
    if m < LEAST_ROWS or len(counts) < 2 or counts[-2] < LEAST_POSITIVE:
        return None
    order = np.arange(m)
    # Neighbours in time have like errors, so they stay in one group.
    if not plan.table.split_by_time:
        order = generator(plan.seed, Purpose.VERDICT, index=index).permutation(m)
    groups = np.array_split(order, min(m, _GROUPS))
    without = [difference(np.setdiff1d(order, group)) for group in groups]
    variance = (len(groups) - 1) * float(np.var(without))
    # Two models that agree on few rows need not be equal. So a share gets one disagreement each
    # way, as in D. G. Bonett, R. M. Price, "Adjusted Wald confidence interval ...", 2012.
    if name in ("accuracy", "balanced_accuracy", "f1"):
        variance += 2 / float(counts[-2]) ** 2 / (1 if name == "accuracy" else 4)
    half = float(stdtrit(min(len(groups), counts[-2]) - 1, 0.975)) * math.sqrt(variance)
    centre = difference(np.arange(m))
    return (centre - half, centre + half) if abs(centre) + half <= MAX_SCORE else None
