"""Figures of a run: the headline metric over rounds, and who averaged with whom.

Pure drawing: rows in, `Figure` out.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt
from matplotlib.axes import Axes
from matplotlib.image import AxesImage
from matplotlib.patches import Rectangle
from matplotlib.ticker import MaxNLocator

from peer.metrics.formatting import CLUSTER_COLOURS, human_bytes
from peer.metrics.headline import Headline, headline_of
from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.text.figures import Figure
from simulations.reports.curves import (
    Curve,
    Measure,
    Values,
    has_time,
    over_rounds,
    over_time,
    stretches,
    value_of,
)
from simulations.reports.figures.events import mark_moments, mark_rounds
from simulations.reports.figures.sites import name_axes, side_of, site_label
from simulations.reports.figures.style import (
    COSINES,
    COUNTS,
    INK,
    MAX_NUMBERS,
    MUTED,
    cluster_legend,
    colour_of,
    label_ends,
    label_moment,
    panel_title,
    round_axis,
    round_limits,
    run_note,
    run_panel,
    score_axis,
    styled_figure,
)
from simulations.scenarios.spec.scenario import Scenario

MAX_TICKS = 40

Points = Sequence[tuple[float, float]]


def accuracy_figure(
    plan: Plan,
    rows: Sequence[MetricRow],
    references: Mapping[str, Points] | None = None,
    scenario: Scenario | None = None,
) -> Figure:
    """Return scores over rounds: each peer thin, the mean thick, other methods' means broken.

    `references` maps a method to its mean score as (t, score) points. A `scenario` has its events
    marked.
    """
    headline = headline_of(plan)
    text = f"{headline.capitalised} on each peer's own test set"
    clusters = clusters_with(rows, headline)
    named = bool(plan.partition.names) and plan.n <= MAX_NUMBERS
    with styled_figure(7.6, 4.6) as figure:
        axes = run_panel(figure, plan, text)
        last_of_site: dict[int, tuple[float, str, Any]] = {}
        for peer, cluster, scores in stretches(rows, headline):
            colour = colour_of(peer if named else cluster)
            draw_stretch(axes, scores, colour)
            if named:
                last_of_site[peer] = (float(scores.y[-1]), site_label(plan, peer), colour)
        ends = [*last_of_site.values()]
        ends.append(_draw_mean(axes, plan.method, over_rounds(rows, headline), headline))
        styles = [(0, (4, 2)), (0, (1, 1.5)), (0, (5, 1.5, 1, 1.5))]
        for (method, curve), dashes in zip((references or {}).items(), styles, strict=False):
            if not curve:
                continue
            line = axes.plot(*zip(*curve, strict=True), color=MUTED, lw=1.8, ls=dashes)
            ends.append(
                (curve[-1][1], f"{method} {headline.number(curve[-1][1])}", line[0].get_color())
            )
        score_axis(axes, headline, scaled=False)
        round_axis(axes, round_limits(plan, rows))
        _mark_stage_two(axes, plan)
        if scenario is not None:
            mark_rounds(axes, scenario, rows)
        label_ends(axes, ends)
        cluster_legend(axes, clusters, "lower right" if headline.maximise else "upper right")
        return figure


def draw_stretch(axes: Axes, curve: Curve, colour: str) -> None:
    """Draw consecutive rounds of one peer as a thin line, or a single one as a dot."""
    axes.plot(*curve, color=colour, lw=0.9, alpha=0.55, marker="." * (len(curve.x) == 1), ms=3)


def perplexity_figure(
    plan: Plan, rows: Sequence[MetricRow], scenario: Scenario | None = None
) -> Figure:
    """Return perplexity over rounds: each peer thin, that of all peers' test words thick."""
    with styled_figure(7.6, 4.6) as figure:
        axes = run_panel(figure, plan, "Perplexity on each peer's own test set")
        clusters = clusters_with(rows, "loss")
        for _, cluster, losses in stretches(rows, "loss"):
            draw_stretch(axes, Curve(losses.x, np.exp(losses.y)), colour_of(cluster))
        curve = over_rounds(rows, "loss")
        if len(curve.x):
            mean = np.exp(curve.y)
            axes.plot(curve.x, mean, color=INK, lw=2.8, zorder=4)
            label_ends(axes, [(float(mean[-1]), f"{plan.method} {mean[-1]:.1f}", INK)])
        axes.set_ylabel("perplexity")
        round_axis(axes, round_limits(plan, rows))
        if scenario is not None:
            mark_rounds(axes, scenario, rows)
        cluster_legend(axes, clusters, loc="upper right")
        return figure


def heatmap_figure(plan: Plan, topology: Sequence[TopologyRow]) -> Figure:
    """Return who averaged with whom: in how many rounds row i took column j's model.

    Peers are ordered by true cluster and framed by it, as in the heatmaps of the PANM paper.
    """
    side = side_of(plan, len(_clusters(plan, topology)))
    with styled_figure(side + 1.4, side + 0.9) as figure:
        axes = run_panel(figure, plan, "Who averaged with whom")
        image, order, counts = draw_counts(axes, plan, topology)
        _name_peers(axes, plan, order)
        if len(order) <= MAX_NUMBERS:
            _write_counts(axes, counts)
        gap = 4.0 if len(order) <= MAX_TICKS else 14.0
        axes.set_xlabel("model of peer j", labelpad=gap)
        axes.set_ylabel("averaged at peer i", labelpad=gap)
        bar = figure.colorbar(image, ax=axes, shrink=0.82, pad=0.03, aspect=28)
        bar.set_label(f"rounds, of {len({row.t for row in topology})}")
        bar.locator = MaxNLocator(integer=True)
        bar.update_ticks()
        bar.outline.set_visible(False)
        return figure


def similarity_figure(plan: Plan, peers: Sequence[int], cosines: Values) -> Figure:
    """Return the cosines [m, m] between the models of `peers`, by true cluster and framed by it."""
    side = side_of(plan, len(peers))
    with styled_figure(side + 1.4, side + 0.9) as figure:
        axes = run_panel(figure, plan, "How alike the final models are")
        clusters = [plan.cluster_of(index) for index in peers]
        places = sorted(range(len(peers)), key=lambda place: (clusters[place], peers[place]))
        shown = cosines[np.ix_(places, places)]
        image = axes.imshow(shown, cmap=COSINES, vmin=-1, vmax=1, interpolation="nearest")
        _frame_clusters(axes, plan, [clusters[place] for place in places])
        _name_peers(axes, plan, [peers[place] for place in places])
        axes.set_xlabel("peer", labelpad=4.0 if len(peers) <= MAX_TICKS else 14.0)
        bar = figure.colorbar(image, ax=axes, shrink=0.82, pad=0.03, aspect=28)
        bar.set_label("cosine")
        bar.outline.set_visible(False)
        return figure


def draw_counts(
    axes: Axes, plan: Plan, topology: Sequence[TopologyRow]
) -> tuple[AxesImage, list[int], npt.NDArray[np.int64]]:
    """Draw in how many rounds each peer averaged with each, by true cluster and framed by it.

    Returns the image, the peers in the order of its rows, and the counts.
    """
    clusters = _clusters(plan, topology)
    order = peer_order(plan, topology)
    counts = aggregation_counts(topology, order)
    axes.set_facecolor("#ECEEF1")  # what a peer has with itself
    others = np.ma.masked_array(counts, mask=np.eye(len(order), dtype=bool))
    image = axes.imshow(others, cmap=COUNTS, vmin=0, interpolation="nearest")
    _frame_clusters(axes, plan, [clusters[index] for index in order])
    return image, order, counts


def peer_order(plan: Plan, topology: Sequence[TopologyRow]) -> list[int]:
    """Return the peers by true cluster. Sorting by their partners would make blocks of chance."""
    clusters = _clusters(plan, topology)
    return sorted(clusters, key=lambda index: (clusters[index], index))


def aggregation_counts(
    topology: Sequence[TopologyRow], order: Sequence[int]
) -> npt.NDArray[np.int64]:
    """Return [m, m]: in how many rounds peer order[i] averaged with peer order[j]."""
    place = {index: i for i, index in enumerate(order)}
    counts = np.zeros((len(order), len(order)), dtype=np.int64)
    for row in topology:
        for j in row.neighbours:
            if j in place:
                counts[place[row.index], place[j]] += 1
    return counts


def _clusters(plan: Plan, topology: Sequence[TopologyRow]) -> dict[int, int]:
    """Return {index: true cluster} of every peer that `topology` tells of, by index."""
    named = {row.index for row in topology}
    named |= {j for row in topology for j in (*row.neighbours, *row.bag)}
    return {index: plan.cluster_of(index) for index in sorted(named)}


def clusters_with(rows: Sequence[MetricRow], measure: Measure | Headline) -> list[int]:
    """Return the true clusters of the rows that have the measure, in order."""
    return sorted({row.cluster or 0 for row in rows if value_of(row, measure) is not None})


def _draw_mean(axes: Axes, method: str, curve: Curve, headline: Headline) -> tuple[float, str, Any]:
    if not len(curve.x):
        return 0.0, method, INK
    axes.plot(curve.x, curve.y, color=INK, lw=2.8, solid_capstyle="round", zorder=4)
    return float(curve.y[-1]), f"{method} {headline.number(curve.y[-1])}", INK


def _mark_stage_two(axes: Axes, plan: Plan) -> None:
    if not plan.traits.search or plan.t1 >= plan.rounds or plan.t1 < axes.get_xlim()[0]:
        return
    axes.axvline(plan.t1 + 0.5, color=MUTED, lw=0.8, ls=(0, (1, 2)), zorder=1)
    label_moment(axes, "stage 2", plan.t1 + 0.5)


def _frame_clusters(axes: Axes, plan: Plan, clusters: Sequence[int]) -> None:
    """Frame each cluster's block on the diagonal, and replace ticks by the clusters' colours."""
    for cluster in () if plan.partition.kind == "sites" else sorted(set(clusters)):
        start, count = clusters.index(cluster), clusters.count(cluster)
        corner = start - 0.5
        axes.add_patch(
            Rectangle((corner, corner), count, count, fill=False, lw=1.8, ec=colour_of(cluster),
                      clip_on=False)
        )  # fmt: skip
        for spot in ((0, corner), (corner, 0)):
            vertical = spot[0] == 0
            transform = axes.get_yaxis_transform() if vertical else axes.get_xaxis_transform()
            size = (-0.014, count) if vertical else (count, -0.014)
            axes.add_patch(
                Rectangle(spot, *size, color=colour_of(cluster), lw=0, transform=transform,
                          clip_on=False)
            )  # fmt: skip
    axes.set_xticks([])
    axes.set_yticks([])
    for spine in axes.spines.values():
        spine.set_visible(False)


def _name_peers(axes: Axes, plan: Plan, order: Sequence[int]) -> None:
    axes.tick_params(length=0, pad=6, labelsize=8)
    if plan.partition.names:
        name_axes(axes, plan, order)
    elif len(order) <= MAX_TICKS:
        axes.set_xticks(range(len(order)), [str(index) for index in order])
        axes.set_yticks(range(len(order)), [str(index) for index in order])


def _write_counts(axes: Axes, counts: npt.NDArray[np.int64]) -> None:
    dark = 0.5 * counts.max()
    for (i, j), count in np.ndenumerate(counts):
        if i != j and count:
            colour = "white" if count > dark else INK
            axes.text(j, i, str(count), ha="center", va="center", fontsize=8, color=colour)


def cost_figure(
    plan: Plan, rows: Sequence[MetricRow], moments: Sequence[tuple[str, float]] = ()
) -> Figure:
    """Return the mean score, and the band from the worst to the best peer, against the payload
    that a peer has received on average, and against time where rounds took time of their own.

    `moments` are what happened, and at which second.
    """
    headline = headline_of(plan)
    times, scores, payload = over_time(plan.n, rows, headline=headline)
    timed = has_time(rows)
    with styled_figure(11.0 if timed else 7.6, 4.6) as figure:
        panels = figure.subplots(1, 1 + timed, sharey=True, squeeze=False)[0]
        panel_title(panels[0], f"{headline.capitalised} against bytes", run_note(plan))
        _draw_band(panels[0], payload, scores)
        panels[0].set_xlabel("payload received by a peer")
        panels[0].xaxis.set_major_formatter(lambda value, _: human_bytes(value))
        panels[0].xaxis.set_major_locator(MaxNLocator(5))
        if timed:
            panel_title(panels[1], "and time")
            _draw_band(panels[1], times, scores)
            panels[1].set_xlabel("seconds")
        mark_moments(panels[-1], moments)
        score_axis(panels[0], headline, scaled=False)
        for axes in panels:
            axes.grid(axis="y")
        return figure


def _draw_band(axes: Axes, x: Values, scores: Values) -> None:
    low, mean, high = (pick(scores, axis=1) for pick in (np.nanmin, np.nanmean, np.nanmax))
    axes.fill_between(x, low, high, step="post", color=CLUSTER_COLOURS[0], alpha=0.15, lw=0)
    axes.step(x, mean, where="post", color=INK, lw=2.4)
