"""Figures of a CFL run: norms against thresholds, cosines, and the accuracy per cluster.

Pure drawing: rows in, `Figure` out, as the figures of F. Sattler, K.-R. Müller, W. Samek,
"Clustered federated learning", 2019, section VI. Colours of accuracies stand for true clusters,
those of norms and cosines for nodes of the parameter tree.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from matplotlib.axes import Axes
from matplotlib.lines import Line2D

from peer.metrics.headline import ACCURACY, Headline, headline_of
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.plan.catalog import model_of
from peer.text.figures import Figure, Formula
from simulations.reports.curves import over_rounds_by_cluster
from simulations.reports.figures.style import (
    FAINT,
    INK,
    MUTED,
    colour_of,
    label_moment,
    panel_title,
    round_axis,
    run_note,
    score_axis,
    styled_figure,
)

Attempt = dict[str, Any]
"""What a coordinator says of splitting one cluster in one round (`Attempt.to_json` of CFL)."""
Points = list[tuple[int, float]]

MAX_NAMED = 12
"""Nodes that the legend names."""


def attempts_of(rows: Sequence[MetricRow]) -> dict[int, list[Attempt]]:
    """Return the attempts to split that the rows tell of, by node of the tree and in order."""
    found: dict[int, list[Attempt]] = {}
    for row in sorted(rows, key=lambda row: row.t):
        if (attempt := row.notes.get("attempt")) is not None:
            found.setdefault(attempt["node"], []).append(attempt)
    return dict(sorted(found.items()))


def splits_of(attempts: Mapping[int, Sequence[Attempt]]) -> list[int]:
    """Return the rounds in which nodes were split, one for each split, in order."""
    told = (attempt for own in attempts.values() for attempt in own)
    return sorted(attempt["t"] for attempt in told if attempt["children"] is not None)


def clustering_figure(plan: Plan, rows: Sequence[MetricRow]) -> Figure:
    """Return accuracy, norms and cosines over the rounds, one below the other, splits marked.

    Raises ValueError when the rows tell of no attempts: then this was no run of CFL.
    """
    attempts = attempts_of(rows)
    if not attempts:
        raise ValueError("the rows tell of no attempts to split")
    with styled_figure(7.6, 9.0) as figure:
        accuracy, norms, cosines = figure.subplots(3, 1, sharex=True)
        draw_accuracy(accuracy, rows, text=model_of(plan.model).text, headline=headline_of(plan))
        draw_norms(norms, attempts)
        draw_cosines(cosines, attempts)
        rounds = splits_of(attempts)
        for axes in (accuracy, norms, cosines):
            for t in rounds:
                axes.axvline(t, color=MUTED, lw=0.8, zorder=0)
        if rounds:
            label_moment(accuracy, "splits" if len(rounds) > 1 else "split", rounds[-1])
        panel_title(accuracy, "How the clusters came apart", run_note(plan))
        round_axis(cosines, (1, max(2, *(row.t for row in rows))))
        return figure


def draw_accuracy(
    axes: Axes, rows: Sequence[MetricRow], *, text: bool = False, headline: Headline = ACCURACY
) -> None:
    """Draw the mean score of each true cluster's peers, of `text` their perplexity."""
    measured = over_rounds_by_cluster(rows, "loss" if text else headline)
    for cluster, curve in measured.items():
        means = np.exp(curve.y) if text else headline.scale * curve.y
        points = [*zip(curve.x, means, strict=True)]
        _draw(axes, points, cluster, label=f"cluster {cluster}")
    if text:
        axes.set_ylabel("perplexity")
    else:
        score_axis(axes, headline)
    axes.grid(axis="y")
    if len(measured) > 1:
        axes.legend(loc="upper right" if text or not headline.maximise else "lower right")


def draw_norms(axes: Axes, attempts: dict[int, list[Attempt]]) -> None:
    """Draw each node's mean update against eps1, and its largest member's against eps2."""
    for v, told in attempts.items():
        _draw(axes, _points(told, "mean_norm"), v)
        _draw(axes, _points(told, "max_norm"), v, ls=(0, (4, 2)), lw=1.2)
    for name in ("eps1", "eps2"):
        highest: dict[int, float] = {}
        for told in attempts.values():
            for t, value in _points(told, name):
                highest[t] = max(value, highest.get(t, 0.0))
        points = sorted(highest.items())
        axes.plot(*zip(*points, strict=True), color=MUTED, lw=1.0, ls=(0, (1, 1.5)))
        axes.annotate(name, points[-1], (4, 0), textcoords="offset points", va="center",
                      color=MUTED, annotation_clip=False)  # fmt: skip
    axes.set_ylabel("norm of updates")
    axes.set_ylim(bottom=0)
    axes.grid(axis="y")
    styles = [Line2D([], [], color=INK, lw=1.6), Line2D([], [], color=INK, lw=1.2, ls=(0, (4, 2)))]
    axes.legend(styles, ["mean of the cluster", "largest of a member"], loc="upper right")


def draw_cosines(axes: Axes, attempts: dict[int, list[Attempt]]) -> None:
    """Draw alpha_cross_max of each node's best cut, and its separation gap where it is known."""
    for v, told in attempts.items():
        _draw(axes, _points(told, "cross_max"), v, label=f"node {v}")
        _draw(axes, _points(told, "gap"), v, ls=(0, (4, 2)), lw=1.2)
    axes.axhline(0, color=FAINT, lw=0.8, zorder=0)
    axes.set_ylabel("cosine")
    handles, labels = axes.get_legend_handles_labels()
    handles, labels = handles[:MAX_NAMED], labels[:MAX_NAMED]
    handles.append(Line2D([], [], color=INK, lw=1.2, ls=(0, (4, 2))))
    axes.legend(handles, [*labels, "separation gap"], loc="upper right", ncols=2,
                title=Formula(r"$\alpha_{cross}^{max}$"))  # fmt: skip


def _points(told: Sequence[Attempt], name: str) -> Points:
    return [(attempt["t"], attempt[name]) for attempt in told if attempt.get(name) is not None]


def _draw(axes: Axes, points: Points, number: int, **style: Any) -> None:
    """Draw a line in the colour of a number; one point alone as a dot."""
    if points:
        colour, marker = colour_of(number), "o" if len(points) == 1 else None
        axes.plot(*zip(*points, strict=True), **{"lw": 1.6, **style}, color=colour, marker=marker)
