"""How methods rank over many runs, and how one of them compares with each other."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from rich.table import Table
from scipy import stats

from peer.metrics.headline import ACCURACY, Headline, scores_in
from peer.storage.run_directory import SUMMARY, read_json
from simulations.reports.tables import empty_table
from simulations.running.study import Line


@dataclass(frozen=True)
class Rank:
    """A method's mean rank over all runs (1 is the best), and how far the method in question is
    better: mean difference of scores, and the p of a paired t test, None where it has none.
    """

    method: str
    rank: float
    difference: float
    p: float | None


def ranks(lines: Sequence[Line], own: str) -> list[Rank]:
    """Return all methods, the best first, compared with `own`.

    `lines` have each method in every setting, with the same seeds; a pair is two runs of one
    setting and seed. Those in which any method has no score are left out.
    """
    methods = list(dict.fromkeys(line.variant for line in lines))
    scores = np.array(
        [
            [
                _merit(run, line.headline)
                for line in lines
                if line.variant == method
                for run in line.runs
            ]
            for method in methods
        ]
    )  # [methods, runs]
    scores = scores[:, np.isfinite(scores).all(axis=0)]
    if not scores.size:
        return []
    means = stats.rankdata(-scores, axis=0).mean(axis=1)
    differences = scores[methods.index(own)] - scores
    found = [
        Rank(method, float(mean), float(apart.mean()), _p(apart))
        for method, mean, apart in zip(methods, means, differences, strict=True)
    ]
    return sorted(found, key=lambda rank: rank.rank)


def _merit(run: Path, headline: Headline) -> float:
    """Return a run's mean score, signed so that more is better; NaN if it has none."""
    mean, _ = scores_in(read_json(run / SUMMARY))
    return np.nan if mean is None else headline.sign * mean


def _p(differences: np.ndarray) -> float | None:
    """Return the p of a t test that pairs differ, None of one pair or of equal ones."""
    if len(differences) < 2 or np.ptp(differences) == 0:
        return None
    return float(stats.ttest_1samp(differences, 0.0).pvalue)


def ranks_table(found: Sequence[Rank], own: str, headline: Headline = ACCURACY) -> Table:
    """Return the ranks for a terminal, differences in points or in the metric's unit."""
    lead = "above, points" if headline.share else f"better by, {headline.title}"
    form = "+.2f" if headline.share else "+.5g"
    table = empty_table(["method"], ["mean rank", f"{own} {lead}", "p"])
    for rank in found:
        apart = "" if rank.method == own else format(headline.scale * rank.difference, form)
        p = "" if rank.p is None else f"{rank.p:.1g}"
        table.add_row(rank.method, f"{rank.rank:.1f}", apart, p)
    return table
