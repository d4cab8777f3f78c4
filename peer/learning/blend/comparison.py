"""Compares two models on the same test rows: their errors and scores, intervals, and warnings."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Literal

import numpy as np
from pydantic import ValidationError

from peer.base.names import printable
from peer.base.rng import Purpose, generator
from peer.base.user_code import user_code_errors
from peer.data.dataset.calling import is_uncertain
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.data.encoding.moments import moments_of
from peer.errors import UserError
from peer.learning.blend.blend import LEAST_PROBABLE
from peer.learning.blend.candidates import CANDIDATES, INITIAL, MEAN, NETWORK
from peer.learning.blend.constant import constant_answer
from peer.learning.blend.network_cost import SingleNetwork
from peer.learning.learner import UNTESTED, Scores, columns_of
from peer.learning.training.scoring import Scorer, class_weights
from peer.learning.training.tasks import (
    CLASSIFICATION,
    HUBER,
    NEXT_TOKEN,
    REGRESSION,
    loss_units,
    unscaled,
)
from peer.metrics.difference import LEAST_UNITS, Errors
from peer.metrics.formatting import significant
from peer.metrics.headline import headline_of, positive_of
from peer.metrics.rows import MetricRow
from peer.metrics.verdict import MAX_SCORE, ONE_CLASS, NetworkScores, Verdict
from peer.plan import Plan
from peer.plan.catalog import OWN

LEAST_POSITIVE = 5
"""[choice] Test rows of the second most frequent class from which on there is an interval of the
metrics that weigh classes alike."""
_BY_CLASS = ("auc", "f1", "balanced_accuracy")
_GROUPS = 30
"""Groups of the jackknife at most: each costs two evaluations of the task's metrics."""
_LEAST_BLOCKS = 5
"""[choice] Blocks of time at least. There are few, so that they outlast a run of like errors."""
_UNEXPECTED = 3
"""[choice] What an unexpected number does to a difference of errors, in usual differences."""
_LEAST_LUCK = 0.02
"""[choice] The luck of training at least, as a share of the error alone. Two networks may score
alike by chance."""
_LUCK_IN_LAG = 0.5
"""[choice] The other trainings have had fewer samples and rounds. So where they are behind, only
this share of their lag counts as luck."""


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
    scorer: Scorer,
    index: int,
    data: PeerData,
    federated: Array,
    alone: Array,
    *,
    kind: str,
    otherwise: Sequence[Array] = (),
) -> Verdict:
    """Return the verdict of peer `index` by two models' outputs [m, k] on the test rows of its
    `data`. `kind` is that of the model alone, and `otherwise` are its outputs after other
    trainings. Under a tailored plan, a constant answer is a second rival in each measure."""
    if is_uncertain(data.calling):
        return empty_verdict(scorer.plan, len(data.test_y), "nothing")
    plan, labels = scorer.plan, data.test_y
    score = partial(_score, scorer, labels)
    if plan.tailored:
        error = _errors_with_luck(scorer, data, federated, alone, otherwise)
    else:
        error = errors_of(scorer, data, federated, alone)
    if (constant := better_constant(scorer, data, alone)) is not None:
        alone = np.tile(constant, (len(labels), 1))
        kind = MEAN

    def difference(rows: Array) -> float:
        ours, theirs = score(federated, rows), score(alone, rows)
        return math.nan if ours is None or theirs is None else ours - theirs

    positive, metrics = None, {}
    if scorer.task is CLASSIFICATION and data.classes == 2:
        positive = positive_of(plan, data.class_names or ("0", "1"))
        found = CLASSIFICATION.metrics(labels, CLASSIFICATION.scores(federated))
        metrics = {name: found.get(name) for name in ("sensitivity", "specificity", "auc")}
    is_augmented = data.calling is not None and data.calling.is_augmented
    return Verdict(
        rows=len(labels),
        federated=score(federated),
        alone=score(alone),
        alone_model=kind,
        interval=_interval(plan, index, data, difference),
        maximise=headline_of(plan).maximise,
        error=error,
        positive=positive,
        metrics=metrics,
        warnings=_warnings(scorer, data, federated),
        augmented=is_augmented or None,
    )


def better_constant(scorer: Scorer, data: PeerData, alone: Array) -> Array | None:
    """Return the outputs [k] of the constant answer, if the plan is tailored and they have a better
    headline metric than the outputs [m, k] of the model `alone` on the test rows."""
    labels = data.test_y
    if not (scorer.plan.tailored and len(labels)) or is_uncertain(data.calling):
        return None
    if (constant := constant_answer(scorer, data)) is None:
        return None
    plain = _score(scorer, labels, np.tile(constant, (len(labels), 1)))
    learned = _score(scorer, labels, alone)
    if plain is None or learned is None:
        return None
    return constant if headline_of(scorer.plan).sign * (plain - learned) > 0 else None


def _errors_with_luck(
    scorer: Scorer, data: PeerData, federated: Array, alone: Array, otherwise: Sequence[Array]
) -> Errors | None:
    """Return `errors_of` against the model alone or a constant answer, whichever errs less, with a
    standard error that includes the luck of training.

    [choice] That luck is how far the other trainings are from this one, usually or at best. It is
    the difference of two trainings, and so it stands for the federated model's luck, too. Without
    it, 38 % of the verdicts between two seeds of one model would say "gain" or "loss", and not 4 %.
    """
    constants = []
    if (constant := constant_answer(scorer, data)) is not None:
        constants.append(np.tile(constant, (len(alone), 1)))
    if scorer.task is CLASSIFICATION:  # few samples tell the shares worse than an even guess does
        constants.append(np.zeros_like(alone))

    def against_best(models: Sequence[Array]) -> Errors | None:
        found = (errors_of(scorer, data, federated, rival) for rival in (*models, *constants))
        return min(filter(None, found), key=lambda errors: errors.alone, default=None)

    errors = against_best([alone])
    if errors is None or errors.federated == errors.alone:  # the same model has the same luck
        return errors
    others = filter(None, (against_best([outputs]) for outputs in otherwise))
    lags = [other.alone - errors.alone for other in others] or [0.0]
    by_others = max(_LUCK_IN_LAG * float(np.median(lags)), -min(lags))
    luck = math.hypot(by_others, _LEAST_LUCK * errors.alone)
    standard_error = min(math.hypot(errors.standard_error, luck), MAX_SCORE)
    return errors.model_copy(
        update={"standard_error": standard_error, "luck": min(luck, MAX_SCORE)}
    )


def empty_verdict(
    plan: Plan, samples: int | None, measured_by: Literal["evaluate", "nothing"]
) -> Verdict:
    """Return a verdict without figures, of a site with so many test samples."""
    return Verdict(
        rows=samples or 0,
        federated=None,
        alone=None,
        alone_model=NETWORK,
        maximise=headline_of(plan).maximise,
        measured_by=measured_by,
    )


def _score(scorer: Scorer, labels: Array, outputs: Array, rows: Any = slice(None)) -> float | None:
    """Return the headline metric of some `rows` of labels [m] and outputs [m, k]."""
    headline, labels, outputs = headline_of(scorer.plan), labels[rows], outputs[rows]
    if headline.is_accuracy and scorer.task is CLASSIFICATION and len(labels):
        return float((outputs.argmax(axis=1) == labels).mean())
    try:
        scores = evaluate(scorer, outputs, labels)
    except UserError:  # a user's metric may need rows that a part of the test set lacks
        return None
    return headline.of(MetricRow(t=0, index=0, **columns_of(scores)))


def with_parts(
    verdict: Verdict, shares: Mapping[str, float], single: SingleNetwork | None = None
) -> Verdict:
    """Return the verdict with the weights of a blend, with which of its parts are own ones, and
    with the figures of its `single` network."""
    made_alone = {name for name in shares if CANDIDATES[name].is_own or name == INITIAL}
    update: dict[str, Any] = {"parts": shares, "own_parts": verdict.own_parts | made_alone}
    if single is not None and single.cost.measured_on == "test":
        figures = {"score": single.cost.network, "error": single.error}
        with suppress(ValidationError):  # it has diverged
            update["network"] = NetworkScores(candidate=single.candidate, **figures)
    return verdict.model_copy(update=update)


def _units(data: PeerData) -> Array:
    """Return the unit [m] of each test row, numbered from 0 in the order of their first rows."""
    if data.test_unit is None:
        return np.arange(len(data.test_y))
    _, first, units = np.unique(data.test_unit, return_index=True, return_inverse=True)
    return np.asarray(first.argsort().argsort()[units])


def observations_of(data: PeerData) -> Array:
    """Return the number [m] of the independent observation that each test row is a part of: of its
    unit, or of its block of time, since neighbours in time have like errors."""
    units = _units(data)
    count = int(units.max(initial=0)) + 1
    blocks = max(_LEAST_BLOCKS, math.isqrt(count) // 2)
    return units * blocks // count if data.in_time and blocks < count else units


def row_errors(scorer: Scorer, data: PeerData, outputs: Array) -> Array:
    """Return each test row's error [m]: the squared error in the label's unit, the Brier score with
    the weight of the row's class, or the loss of another task."""
    labels = data.test_y
    if scorer.task is REGRESSION:
        unit = 1.0 if data.target is None else data.target.scale
        return np.asarray(np.square((outputs[:, 0].astype(np.float64) - labels) * unit))
    if scorer.task is CLASSIFICATION:
        return np.asarray(_briers(scorer, data, outputs)[np.arange(len(labels)), labels])
    return sample_losses(scorer, outputs, labels).astype(np.float64)


def _briers(scorer: Scorer, data: PeerData, outputs: Array) -> Array:
    """Return the Brier score [m, classes] that logits [m, classes] would have with each label."""
    shares, weights = CLASSIFICATION.scores(outputs), class_weights(scorer.plan, data)
    scores: Array = (np.square(shares).sum(axis=1, keepdims=True) - 2 * shares + 1).clip(0)
    return scores if weights is None else scores * weights


@np.errstate(all="ignore")
def errors_of(scorer: Scorer, data: PeerData, federated: Array, alone: Array) -> Errors | None:
    """Return the errors of two models' outputs [m, k] on the test rows; None without such rows, and
    of a model that diverged. The standard error is the jackknife's, over the observations."""
    labels, task = data.test_y, scorer.task
    if not len(labels):
        return None
    ours, theirs = (row_errors(scorer, data, outputs) for outputs in (federated, alone))
    if np.allclose(ours, theirs, rtol=1e-4, atol=1e-6 * theirs.mean()):
        ours = theirs  # the same model, computed in two ways
    units, observations = int(_units(data).max()) + 1, observations_of(data)
    sums = np.bincount(observations, ours - theirs)
    sizes = np.bincount(observations, labels.ravel() if task is NEXT_TOKEN else None)
    count, total = len(sizes), sizes.sum()
    without = (sums.sum() - sums) / (total - sizes)
    measure, scale, correlation = "loss", 1.0, None
    unexpected = _UNEXPECTED * (ours - theirs) * len(labels) / total
    if task is CLASSIFICATION:
        measure, truth = "Brier score", labels[:, None] == np.arange(federated.shape[1])
        correlation = _correlation(CLASSIFICATION.scores(federated), truth)
        unexpected = np.abs(_briers(scorer, data, federated) - _briers(scorer, data, alone)).max(1)
    elif task is REGRESSION:
        measure, correlation = "squared error", _correlation(federated[:, 0], labels)
        # As in a summary: rounded, and 0 where it would reveal the labels of a few rows.
        (moments,) = moments_of(unscaled(np.append(data.train_y, labels), data.target)[None])
        scale = 0.0 if moments is None else moments.deviation**2
    try:
        return Errors(
            measure=measure,
            federated=ours.sum() / total,
            alone=theirs.sum() / total,
            scale=scale,
            units=units,
            standard_error=np.sqrt((count - 1) * without.var())
            if count > 1
            else abs(sums[0] / total),
            freedom=max(total**2 / np.square(sizes).sum() - 1, 1),
            surprise=np.sqrt(np.square(unexpected).mean()) / units,
            correlation=correlation,
            shared=scorer.plan.data != OWN and scorer.plan.partition.kind != "sites",
        )
    except ValidationError:
        return None


def _correlation(predicted: Array, truth: Array) -> float:
    """Return the correlation of arrays [m] or [m, k], centred by columns; 0 if constant."""
    x, y = (own - own.mean(axis=0, dtype=np.float64) for own in (predicted, truth))
    size = math.sqrt(np.square(x).sum() * np.square(y).sum())
    return float(np.clip((x * y).sum() / size, -1, 1)) if size else 0.0


@np.errstate(all="ignore")
def _warnings(scorer: Scorer, data: PeerData, outputs: Array) -> dict[str, str]:
    """Return by kind how a model of these outputs [m, k] is no better than a constant answer.
    Test rows of one class are marked at any size, since their scores say little."""
    labels = data.test_y
    headline = headline_of(scorer.plan)
    found = {}
    if scorer.task is CLASSIFICATION and len(np.unique(labels)) == 1:
        found[ONE_CLASS] = "was tested on rows of one class only"
    if len(labels) < LEAST_UNITS or scorer.task not in (CLASSIFICATION, REGRESSION):
        return found
    if scorer.task is CLASSIFICATION:
        counts = np.bincount(data.train_y, minlength=outputs.shape[1])
        weights = class_weights(scorer.plan, data)
        answers, names = outputs.argmax(axis=1), data.class_names or range(len(counts))
        first, usual = (f"'{printable(str(names[c]), 40)}'" for c in (answers[0], counts.argmax()))
        plain, best = (
            np.log((own / own.sum()).clip(LEAST_PROBABLE))
            for own in (counts, counts if weights is None else counts * weights)
        )
        measure = "Brier score"
    else:
        answers, first, usual, measure = outputs[:, 0], "the same", "the mean", "squared error"
        plain = best = data.train_y.mean(keepdims=True)
    if not np.ptp(answers) and np.ptp(labels):
        found["constant"] = f"answers {first} for every test row"
    plain, best = (np.broadcast_to(own, outputs.shape) for own in (plain, best))
    ours, theirs = (_score(scorer, labels, own) for own in (outputs, plain))
    error, rival = (float(row_errors(scorer, data, own).mean()) for own in (outputs, best))
    beaten = f"is no better than always answering {usual}"
    if ours is not None and theirs is not None and headline.sign * (ours - theirs) <= 0:
        found["baseline"] = f"{beaten} ({headline.text(ours)} against {headline.format(theirs)})"
    elif error >= rival * (1 - 1e-6):
        if scorer.task is CLASSIFICATION:
            beaten = "is no better than giving every row the same probabilities"
        found["baseline"] = (
            f"{beaten} ({measure} {significant(error)} against {significant(rival)})"
        )
    elif scorer.task is REGRESSION and np.ptp(labels):
        r2 = 1 - np.square(answers - labels).mean() / labels.var()
        if r2 < 0:
            found["baseline"] = f"is worse than the mean of the test rows (R2 {r2:.3g})"
    return found


def _interval(
    plan: Plan, index: int, data: PeerData, difference: Callable[[Array], float]
) -> tuple[float, float] | None:
    """Return the 95 % interval of the `difference` of all rows, by the delete-a-group jackknife
    (P. S. Kott, 2001) and Student's t. It serves any metric, and is paired."""
    from scipy.special import stdtrit

    labels, name, units = data.test_y, headline_of(plan).name, _units(data)
    m = len(np.unique(units))
    counts = [m, m]
    if name in _BY_CLASS and labels.ndim == 1:
        counts = sorted(len(np.unique(units[labels == c])) for c in np.unique(labels))
    if m < LEAST_UNITS or len(counts) < 2 or counts[-2] < LEAST_POSITIVE:
        return None
    observations = observations_of(data)
    order = generator(plan.seed, Purpose.VERDICT, index=index).permutation(observations.max() + 1)
    groups = np.array_split(order, min(len(order), _GROUPS))
    without = [difference(np.flatnonzero(~np.isin(observations, group))) for group in groups]
    variance = (len(groups) - 1) * float(np.var(without))
    # Two models that agree on few rows need not be equal. So a share gets one disagreement each
    # way, as in D. G. Bonett, R. M. Price, "Adjusted Wald confidence interval ...", 2012.
    if name in ("accuracy", "balanced_accuracy", "f1"):
        variance += 2 / float(counts[-2]) ** 2 / (1 if name == "accuracy" else 4)
    half = float(stdtrit(min(len(groups), counts[-2]) - 1, 0.975)) * math.sqrt(variance)
    centre = difference(np.arange(len(labels)))
    return (centre - half, centre + half) if abs(centre) + half <= MAX_SCORE else None
