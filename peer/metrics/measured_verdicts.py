"""The figures of verdicts that go by a user's `evaluate`, or by nothing: at a site, and over all.

Such a metric may be negative or near 0, so its differences are in its own unit, and never shares.
Imports neither torch nor numpy.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import fmean, stdev
from typing import Any

from peer.metrics.difference import student
from peer.metrics.verdict import Verdict

LEAST_SITES = 3
"""From so many sites on, the spread between them gives an interval."""
_STUDENT_OF_THREE = 4.303
"""The quantile for two degrees of freedom, where `student` is too low."""
_BIAS_OF_CHOICE = 1 / math.sqrt(2 * math.pi) / student(0)
"""In margins. Taking the better of two scores adds at most 1 / sqrt(2 pi) standard errors of their
difference on average, and that where the models are equally good."""
_UNKNOWN = ("measure", "federated", "alone", "difference", "interval", "change", "change_interval")


def measured_figures(verdict: Verdict) -> dict[str, Any]:
    """Return the difference of a site's scores, as `measured_federation` has that of all sites."""
    return {
        "measured_by": "evaluate",
        "maximise": verdict.maximise,
        "difference": verdict.difference,
        "interval": verdict.interval,
    }


def measured_federation(verdicts: Sequence[Verdict]) -> dict[str, Any] | None:
    """Return the verdict over the sites that `evaluate` has scored, which count equally. Where
    fewer than two have scores, it is None, or "unclear" if two sites have nothing to go by."""
    measured = [own for own in verdicts if own.measured_by == "evaluate"]
    sites = [own for own in measured if own.difference is not None]
    if len(sites) < 2:
        count = sum(own.measured_by == "nothing" for own in verdicts)
        unclear = {"outcome": "unclear", "sites": count, "measured_by": "nothing"}
        return unclear | dict.fromkeys(_UNKNOWN) if count >= 2 else None
    maximise = sites[0].maximise
    gains = [*map(_counted_gain, sites)]
    gain, margin = fmean(gains), _margin(sites, gains)
    difference = gain if maximise else -gain
    alone = fmean(own.alone or 0.0 for own in sites)
    outcome = "too few rows"
    if margin is not None:
        outcome = "gain" if gain > margin else "loss" if gain < -margin else "unclear"
    return dict.fromkeys(_UNKNOWN) | {
        "outcome": outcome,
        "sites": len(sites),
        "measured_by": "evaluate",
        "measure": "evaluate",
        "maximise": maximise,
        "federated": alone + difference,
        "alone": alone,
        "difference": difference,
        "interval": None if margin is None else [difference - margin, difference + margin],
    }


def _counted_gain(verdict: Verdict) -> float:
    """A site that the federation had no part in can count against it, but not for it."""
    gain = (verdict.difference or 0.0) * (1 if verdict.maximise else -1)
    return min(gain, 0.0) if verdict.is_apart else gain


def _margin(sites: Sequence[Verdict], gains: Sequence[float]) -> float | None:
    """Return half the width of the 95 % interval of the mean gain; None if nothing shows it.

    The sites' margins add up like standard errors, each with its own quantile of Student's t. That
    is on the safe side (S. Banerjee, 1961).
    """
    if any(own.flaw for own in sites):
        return None
    margins = [margin for margin in map(_margin_of_site, sites) if margin is not None]
    is_shared = all(own.shared for own in sites)
    has_chosen = any(map(_has_chosen_by_test, sites))
    if len(margins) == len(sites):
        # Chance on the same test rows does not average out, and neither does a choice by them.
        by_choice = _BIAS_OF_CHOICE * sum(margins) * has_chosen
        return ((sum(margins) if is_shared else math.hypot(*margins)) + by_choice) / len(sites)
    if has_chosen:  # no difference is then below 0, whatever the models are worth
        return None
    # Equal differences, or those on the same test rows, say nothing of chance.
    if is_shared or len(sites) < LEAST_SITES or not (deviation := stdev(gains)):
        return None
    quantile = _STUDENT_OF_THREE if len(sites) == LEAST_SITES else student(1 / (len(sites) - 1))
    return quantile * deviation / math.sqrt(len(sites))


def _has_chosen_by_test(verdict: Verdict) -> bool:
    return verdict.by_app is not None and bool(verdict.parts)


def _margin_of_site(verdict: Verdict) -> float | None:
    if verdict.interval is not None:
        return abs(verdict.interval[1] - verdict.interval[0]) / 2
    is_same_model = verdict.is_own_only and verdict.difference == 0 and not verdict.by_app
    return 0.0 if is_same_model else None
