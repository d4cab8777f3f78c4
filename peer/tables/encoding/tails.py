"""What a site's training rows say of the tails of its columns, and of its label's.

A far value can be a mistake, which a model must clip, or a real one, such as twenty days in a
column that is mostly 0. A long-tailed column can act by its size or by its logarithm. The values
alone cannot tell, so a site asks its labels: it compares small linear models by their errors.
Only the answers enter a summary.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from peer.data.encoding.layout import Layout
from peer.data.encoding.moments import moments_of
from peer.data.encoding.summary import CLIP
from peer.data.encoding.votes import WIDE_CLIP, Logs, Tail
from peer.plan.tables.data import ColumnEncoding, Encoding
from peer.tables.encoding.inputs import inputs_of
from peer.tables.encoding.ridge import ridge

Numbers = npt.NDArray[np.float64]

SKEWED, LONG = 2.0, 3.0
"""[choice] How many times further from the median the upper twentieth of the values begins than
the lower one. The logarithm is tried from the first ratio on, and is the default from the second.
"""
_LEAST_VALUES = 10
"""[choice] Distinct positive values from which a tail can be told."""
_EVIDENCE = 6.0
"""[choice] A difference of summed squared errors counts if it is over so many rows' errors."""
_ORDERS = 1.5
"""[choice] The deviation of the logarithms from which a column's size needs far more evidence."""
_MOST_ZEROS = 0.25
"""[choice] A label with this share of zeros is not learned by its logarithm."""
_HARM = 1.05
"""[choice] Clipping harms if it raises the squared error by this factor."""
_LOG_GAIN = 0.9
"""[choice] A label is learned by its logarithm if that leaves this share of the squared error."""
_MOST_CLASSES = 8


class Tails(NamedTuple):
    """The `columns` that have far values or a long tail, and the `label` if its logarithm is to be
    learned. `harmed` names the columns whose effect a plain clipped input would clearly miss."""

    columns: tuple[Tail, ...] = ()
    label: Logs | None = None
    harmed: tuple[str, ...] = ()


class _Candidate(NamedTuple):
    """A column at input `place`, with its scaled values [m] up to `WIDE_CLIP`."""

    name: str
    place: int
    wide: Numbers
    skew: float
    logs: Logs | None
    logged: Numbers | None


def skew_of(values: Numbers) -> float:
    """Return the ratio that `SKEWED` is of, among the positive values [m]. It is 0 if these are too
    few, or if any value is negative."""
    positive = values[values > 0]
    if (values < 0).any() or len(np.unique(positive)) < _LEAST_VALUES:
        return 0.0
    low, middle, high = np.quantile(positive, [0.05, 0.5, 0.95])
    # Most counts may be 1. The median's own size then stands for the lower side.
    return float((high - middle) / ((middle - low) or middle))


def logs_of(values: Numbers) -> Logs | None:
    """Return the moments of the logarithms of values [m], none of which is negative."""
    (moments,) = moments_of(np.log(values[values > 0])[None])
    if moments is None or moments.deviation < 0.01:
        return None
    return Logs(moments.mean, moments.deviation, has_zeros=bool((values == 0).any()))


def tails_of(cells: Numbers, encoding: Encoding, labels: npt.NDArray[np.generic]) -> Tails:
    """Return the tails of a site's training rows.

    `cells` [m, columns] are those of an `encoding` by the site's own scales. The `labels` [m] are
    class numbers, or floats in the label's own unit.
    """
    places = Layout.of(encoding).numbers.tolist()
    described = (
        _candidate(encoding.columns[at], place, cells[:, at]) for place, at in enumerate(places)
    )
    candidates = [candidate for candidate in described if candidate is not None]
    is_number = labels.dtype.kind == "f"
    values = labels.astype(np.float64)
    is_skewed = is_number and np.mean(values == 0) < _MOST_ZEROS and skew_of(values) > SKEWED
    label_logs = logs_of(values) if is_skewed else None
    if not candidates and label_logs is None:
        return Tails()

    x = inputs_of(cells.copy(), encoding).astype(np.float64)
    log_places = {}
    for candidate in candidates:
        if candidate.logged is not None:
            log_places[candidate.name] = x.shape[1]
            x = np.column_stack([x, candidate.logged])
    if label_logs is not None and not _logarithm_fits(x, candidates, values, label_logs):
        label_logs = None

    y = _targets(labels, label_logs)
    fit = ridge(x, y)
    found = []
    harmed = []
    for candidate in candidates:
        inputs = [candidate.place]
        if candidate.name in log_places:
            inputs.append(log_places[candidate.name])
        # What the other columns leave for this one to explain.
        rest = fit.residuals + x[:, inputs] @ fit.weights[inputs]
        if (tail := _tail(candidate, rest)) != Tail(tail.name):
            found.append(tail)
        if _is_harmed(candidate, rest):
            harmed.append(candidate.name)
    if harmed:  # of two columns that repeat each other, each may seem needed to undo the other
        plain = ridge(x[:, : x.shape[1] - len(log_places)], y)
        unclipped = ridge(_unclipped(x, candidates), y)
        if plain.error < _HARM * min(fit.error, unclipped.error):
            harmed = []
    return Tails(tuple(found), label_logs, tuple(harmed))


def _targets(labels: npt.NDArray[np.generic], logs: Logs | None) -> Numbers:
    """Return what a regression learns [m, k] of labels [m]: numbers, or marks of usual classes."""
    if labels.dtype.kind != "f":
        usual = np.argsort(-np.bincount(labels.astype(np.int64)), kind="stable")[:_MOST_CLASSES]
        return np.asarray(labels[:, None] == usual, np.float64)
    values = labels.astype(np.float64)[:, None]
    return values if logs is None else np.log(values + logs.as_scale().shift)


def _unclipped(x: Numbers, candidates: Sequence[_Candidate]) -> Numbers:
    """Return the inputs x [m, inputs] with the far values of the candidates."""
    wide = x.copy()
    for candidate in candidates:
        wide[:, candidate.place] = candidate.wide
    return wide


def _candidate(column: ColumnEncoding, place: int, values: Numbers) -> _Candidate | None:
    """Return a column of cells [m] if it has far values, a long tail, or mostly one value."""
    if column.kind != "number":
        return None
    values = values.astype(np.float64)
    wide = np.nan_to_num((values - column.centre) / column.scale).clip(-WIDE_CLIP, WIDE_CLIP)
    known = values[~np.isnan(values)]
    skew = skew_of(known)
    logs = logs_of(known) if skew > SKEWED else None
    if logs is None:
        is_far = np.abs(wide).max() > CLIP
        # The next value of a column that is mostly 0 may be far, even if none is yet.
        is_sparse = 2 * np.sum(known == np.median(known)) > len(known) and len(np.unique(known)) > 2
        if not (is_far or is_sparse):
            return None
        return _Candidate(column.name, place, wide, skew, None, None)
    scale = logs.as_scale()
    logged = np.nan_to_num((np.log(values + scale.shift) - scale.centre) / scale.scale)
    return _Candidate(column.name, place, wide, skew, logs, logged.clip(-CLIP, CLIP))


def _tail(candidate: _Candidate, rest: Numbers) -> Tail:
    """Return how a column explains the `rest` [m, k] of the labels."""
    wide = candidate.wide
    clipped = wide.clip(-CLIP, CLIP)
    logged = [] if candidate.logged is None else [candidate.logged]
    by_size = _error([wide], rest)
    by_log = _error(logged, rest)
    by_both = _error([wide, *logged], rest)
    evidence = _EVIDENCE * by_both / len(rest)

    size_counts = by_both < by_log - evidence
    spans_orders = candidate.logs is not None and candidate.logs.deviation > _ORDERS
    if spans_orders:  # the next far value would be multiplied by a weight that one row has set
        size_counts = size_counts and by_both < by_log / 2
    log_counts = by_both < by_size - evidence
    has_log = log_counts or (candidate.skew > LONG and not size_counts)
    logs = candidate.logs if has_log else None
    if _error([clipped, *logged], rest) < by_both - evidence:
        return Tail(candidate.name, "stray", logs)
    # Clipping a column of two values loses nothing, and keeps a rare mark from swaying a model.
    is_mark = len(np.unique(wide)) <= 2
    if is_mark or not size_counts:
        return Tail(candidate.name, "idle", logs)
    return Tail(candidate.name, "real", logs)


def _is_harmed(candidate: _Candidate, rest: Numbers) -> bool:
    """Tell whether a column explains the `rest` [m, k] clearly worse if it is only clipped."""
    logged = [] if candidate.logged is None else [candidate.logged]
    least = _error([candidate.wide, *logged], rest)
    clipped = _error([candidate.wide.clip(-CLIP, CLIP)], rest)
    return clipped > least * (_HARM + 2 * _EVIDENCE / len(rest))


def _error(columns: Sequence[Numbers], y: Numbers) -> float:
    """Return the summed squared error of least squares on a constant and some columns [m]."""
    x = np.column_stack([np.ones(len(y)), *columns])
    centred = y - y.mean(axis=0)
    return float(np.square(centred - x @ np.linalg.lstsq(x, centred, rcond=None)[0]).sum())


def _logarithm_fits(
    x: Numbers, candidates: Sequence[_Candidate], labels: Numbers, logs: Logs
) -> bool:
    """Tell whether labels [m] are better predicted by way of their logarithm, in their own unit.

    A long-tailed label may also be a sum of long-tailed columns, so these are tried unclipped.
    """
    shift = logs.as_scale().shift
    logged = np.log(labels + shift)
    residuals = ridge(x, logged[:, None]).residuals[:, 0]
    smearing = np.exp(residuals - residuals.mean()).mean()
    by_log = np.exp(np.minimum(logged - residuals, logged.max())) * smearing

    wide = _unclipped(x, candidates)
    plain = [ridge(inputs, labels[:, None]).residuals[:, 0] for inputs in (x, wide)]
    # A few rows have most of the squared error. Poisson's weights let the others count, too.
    weights = 1 / (by_log + np.median(by_log))
    least = min(float(np.square(errors) @ weights) for errors in plain)
    return float(np.square(labels + shift - by_log) @ weights) < _LOG_GAIN * least
