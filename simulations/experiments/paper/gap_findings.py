"""The table and the figure of the separation gaps, and which claims of the CFL paper they show."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from statistics import fmean, stdev
from typing import NamedTuple

import numpy as np
from matplotlib.axes import Axes
from rich.table import Table

from peer.metrics.formatting import CLUSTER_COLOURS
from peer.text.figures import Figure
from simulations.experiments.paper.claims import how_often
from simulations.experiments.paper.findings import CSV, Findings
from simulations.experiments.paper.gap import GRADIENTS, UPDATES, Gap
from simulations.reports.figures.style import (
    MUTED,
    figure_title,
    note_above,
    round_axis,
    styled_figure,
)
from simulations.reports.tables import empty_table, write_rows

FEW_SAMPLES = 20
FEW_ROUNDS = 10
"""The paper finds that so few samples (of MNIST), and so few rounds, can separate the clusters."""


class _Point(NamedTuple):
    """What the gaps of several seeds have in common."""

    samples: int
    round: int
    vectors: str


class _Grid:
    """Gaps by their point, with the sorted numbers of `samples` and `rounds` that occur."""

    def __init__(self, gaps: Sequence[Gap]) -> None:
        self.samples = sorted({gap.samples for gap in gaps})
        self.rounds = sorted({gap.round for gap in gaps})
        self.seeds: dict[_Point, list[Gap]] = defaultdict(list)
        for gap in gaps:
            self.seeds[_Point(gap.samples, gap.round, gap.vectors)].append(gap)

    def at_end(self, samples: int, vectors: str = UPDATES) -> list[Gap]:
        """Return each seed's gap in the last round."""
        return self.seeds[_Point(samples, self.rounds[-1], vectors)]

    def in_round(self, t: int, vectors: str = UPDATES) -> list[Gap]:
        """Return each seed's gap in round t, with the most samples."""
        return self.seeds[_Point(self.samples[-1], t, vectors)]


def gap_findings(gaps: Sequence[Gap], title: str, out: Path) -> Findings:
    """Write every gap as CSV into the directory `out`, and return what they come to."""
    write_rows([asdict(gap) for gap in gaps], out / CSV)
    grid = _Grid(gaps)
    return Findings([_table(grid, title)], _figure(grid, title), list(_reading(grid)))


def _table(grid: _Grid, title: str) -> Table:
    headings = ["gap of updates", "correct cuts", "gap of gradients", "correct cuts"]
    table = empty_table(["samples"], headings, title)
    table.caption = (
        f"Mean and deviation over seeds in round {grid.rounds[-1]}. A correct cut divides no true "
        "cluster, and a positive gap guarantees that."
    )
    table.caption_justify = "left"
    for samples in grid.samples:
        cells = [str(samples)]
        for vectors in (UPDATES, GRADIENTS):
            seeds = grid.at_end(samples, vectors)
            deviation = f" ± {_deviation(seeds):.2f}" if len(seeds) > 1 else ""
            cells.append(f"{_mean(seeds):+.2f}{deviation}")
            cells.append(f"{sum(gap.correct for gap in seeds)} of {len(seeds)}")
        table.add_row(*cells)
    return table


def _reading(grid: _Grid) -> Iterator[str]:
    fewest = grid.samples[0]
    most = grid.samples[-1]
    if fewest < most:
        pair = grid.at_end(most), grid.at_end(fewest)
        yield _wider("more samples widen the gap", {f"{most} against {fewest}": pair})
    pairs = {
        f"{samples} samples": (grid.at_end(samples), grid.at_end(samples, GRADIENTS))
        for samples in grid.samples
    }
    yield _wider("updates have a wider gap than gradients", pairs)
    if FEW_SAMPLES in grid.samples:
        yield _positive(f"{FEW_SAMPLES} samples give a positive gap", grid.at_end(FEW_SAMPLES))
    if FEW_ROUNDS in grid.rounds:
        claim = f"{FEW_ROUNDS} rounds give a positive gap, with {most} samples"
        yield _positive(claim, grid.in_round(FEW_ROUNDS))


def _wider(claim: str, pairs: Mapping[str, tuple[Sequence[Gap], Sequence[Gap]]]) -> str:
    """Say where the first of a pair is wider, by more than either deviates over seeds."""
    seen = []
    differences = []
    for place, (wide, narrow) in pairs.items():
        difference = _mean(wide) - _mean(narrow)
        seen.append(difference > max(_deviation(wide), _deviation(narrow)))
        differences.append(f"{place} {difference:+.2f}")
    return f"{claim}: {how_often(seen)} ({', '.join(differences)})"


def _positive(claim: str, seeds: Sequence[Gap]) -> str:
    values = ", ".join(f"seed {gap.seed} {gap.gap:+.2f}" for gap in seeds)
    return f"{claim}: {how_often([gap.gap > 0 for gap in seeds])} ({values})"


def _figure(grid: _Grid, title: str) -> Figure:
    with styled_figure(9.0, 3.8) as figure:
        figure_title(figure, title)
        by_samples, by_round = figure.subplots(1, 2, sharey=True)
        for vectors in (UPDATES, GRADIENTS):
            _draw(by_samples, {m: grid.at_end(m, vectors) for m in grid.samples}, vectors)
            _draw(by_round, {t: grid.in_round(t, vectors) for t in grid.rounds}, vectors)
        note_above(by_samples, f"in round {grid.rounds[-1]}")
        by_samples.set_xscale("log")
        by_samples.set_xticks(grid.samples, [str(samples) for samples in grid.samples])
        by_samples.minorticks_off()
        by_samples.set_xlabel("training samples of a peer")
        by_samples.set_ylabel("separation gap")
        by_samples.grid(axis="y")
        by_samples.legend()
        note_above(by_round, f"with {grid.samples[-1]} samples")
        round_axis(by_round)
        for panel in (by_samples, by_round):
            panel.axhline(0, color=MUTED, lw=1)
        return figure


def _draw(panel: Axes, seeds_at: Mapping[int, Sequence[Gap]], vectors: str) -> None:
    places = list(seeds_at)
    means = np.array([_mean(seeds) for seeds in seeds_at.values()])
    deviations = np.array([_deviation(seeds) for seeds in seeds_at.values()])
    colour = CLUSTER_COLOURS[vectors == GRADIENTS]
    panel.plot(places, means, "o-" if vectors == UPDATES else "s--", color=colour, label=vectors)
    panel.fill_between(places, means - deviations, means + deviations, fc=colour, alpha=0.15)


def _mean(seeds: Sequence[Gap]) -> float:
    return fmean(gap.gap for gap in seeds)


def _deviation(seeds: Sequence[Gap]) -> float:
    return stdev(gap.gap for gap in seeds) if len(seeds) > 1 else 0.0
