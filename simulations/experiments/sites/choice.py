"""Chooses among the lines of an experiment. No test sample has a part in that."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Any, NamedTuple

import numpy as np

from peer.learning.blend.overfitting import is_clearly_worse
from peer.metrics.learning import VALIDATION
from peer.plan.methods import AUTO
from simulations.experiments.sites.results import Results

_Place = tuple[int, int]
"""A seed and a site."""


class Choice(NamedTuple):
    """The chosen `line`, and the mean validation `scores` of all that were compared. There are none
    if nothing was, and the line is then `auto` or else the first one."""

    line: str
    scores: Mapping[str, float]


def chosen_line(results: Results, lines: Sequence[str]) -> Choice:
    """Return the line whose final models do best on the validation samples of all sites and seeds.

    [choice] `auto` needs no k below the size of a group, and leaves peers that do harm. So among
    the plain methods, another one must be clearly better.
    """
    usual = AUTO if AUTO in lines else lines[0]
    scores = {line: _final(results, line, results.headline.name) for line in lines}
    places = sorted({place for of_line in scores.values() for place in of_line})
    # A line that has diverged lacks scores, but so does one whose method holds nothing out.
    complete = [line for line in lines if places and len(scores[line]) == len(places)]
    has_common_samples = any(site.has_validation_loader for site in results.first.site_work)
    has_common_samples |= results.first.plan.training.hold_out
    if len(lines) < 2 or not (complete and has_common_samples):
        return Choice(usual, {})
    sign = results.headline.sign
    errors = {line: -sign * np.array([scores[line][at] for at in places]) for line in complete}

    def rank(line: str) -> tuple[float, float]:
        losses = _final(results, line, "loss").values()  # accuracies of few samples often tie
        return round(float(errors[line].mean()), 12), fmean(losses) if losses else 0.0

    best = min(errors, key=rank)
    prefers_auto = AUTO in errors and not results.first.lines.named
    if prefers_auto and not is_clearly_worse(errors[AUTO], errors[best]):
        best = AUTO
    return Choice(best, {line: fmean(scores[line].values()) for line in complete})


def _final(results: Results, line: str, name: str) -> dict[_Place, float]:
    """Return a figure of a line's final models on the validation samples, where it is known."""
    last = results.first.plan_of(line).rounds
    return {
        (seed, site): by_round[last]
        for seed, curves in results.curves[line].items()
        for site, by_round in curves.get(VALIDATION + name, {}).items()
        if last in by_round
    }


def has_won(counts: Mapping[str, Any]) -> bool:
    """Tell by the counts of a method's verdicts whether the federation gains, and fewer than half
    of the sites lose."""
    has_gain = counts["federation"] and counts["federation"]["outcome"] == "gain"
    return bool(has_gain and 2 * counts["loss"] < counts["peers"])
