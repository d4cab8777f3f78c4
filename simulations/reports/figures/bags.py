"""Figures of bags: membership at the end, as they form, precision and recall.

Pure drawing, in the style of `simulations.reports.figures.style`. A peer's colour is its true
cluster. A line joins two peers that have each other in their bags. An arrow leads from a peer to
another that it has in its bag, if the other has not. Dark ones lead to other true clusters.
"""

from __future__ import annotations

import io
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.collections import LineCollection
from matplotlib.lines import Line2D
from PIL import Image

from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.storage.runs.rows import final_rows
from peer.text.figures import Figure
from simulations.reports.curves import Measure, over_rounds, over_rounds_by_cluster
from simulations.reports.figures.single_run import clusters_with, peer_order
from simulations.reports.figures.sites import name_ring, ring
from simulations.reports.figures.style import (
    FAINT,
    INK,
    MAX_LABELS,
    MUTED,
    STYLE,
    cluster_legend,
    cluster_marks,
    colour_of,
    figure_title,
    note_above,
    panel_title,
    round_axis,
    round_limits,
    run_note,
    run_panel,
    styled_figure,
)
from simulations.reports.purity_theory import Theory, share_pure

PANELS = 6
"""Rounds that the film strip shows."""
FRAMES = 80
"""Frames of an animation at most."""
FRAME_MS = 160
LAST_MS = 2000
COLOURS = 128
"""Colours of an animation's palette."""
MAX_CIRCLE = 12
THEORY: Any = (0, (4, 2))
"""Dashes of what theory expects."""

HEAD = 0.06
"""How far before the middle of a dot an arrow ends."""

Place = tuple[float, float]
Places = Mapping[int, Place]


def topology_figure(plan: Plan, topology: Sequence[TopologyRow]) -> Figure:
    """Return every peer's last bag as a graph."""
    size = (11.0, 10.0) if plan.partition.names and plan.n > MAX_LABELS else (7.0, 6.2)
    with styled_figure(*size) as figure:
        axes = run_panel(figure, plan, "Final bags")
        last = {row.index: row for row in final_rows(topology)}
        places = layout(plan, topology)
        _draw_bags(axes, plan, last, places, labels=True)
        clusters = sorted({_cluster(plan, index, last) for index in places})
        cluster_legend(axes, clusters, "upper left", _line_marks(plan), (1.0, 1.0))
        return figure


def evolution_figure(
    plan: Plan, rows: Sequence[MetricRow], topology: Sequence[TopologyRow]
) -> Figure:
    """Return the bags of some rounds beside each other, closer together where more changes."""
    by_round = _by_round(topology)
    chosen = _spread(sorted(by_round), PANELS)
    places = layout(plan, topology)
    told = _told(rows)
    columns = min(3, len(chosen))
    lines = -(-len(chosen) // columns)
    height = lines * (3.3 * _steepness(places) + 0.5) + 0.5
    with styled_figure(3.3 * columns, height) as figure:
        panels = figure.subplots(lines, columns, squeeze=False).ravel().tolist()
        for axes in panels:
            axes.set_axis_off()
        for axes, t in zip(panels, chosen, strict=False):
            _draw_bags(axes, plan, by_round[t], places)
            axes.set_title(f"round {t}", loc="left", fontsize=10, fontweight="bold", pad=14)
            note_above(axes, told.get(t, ""), gap=3, size=8)
        clusters = sorted({plan.cluster_of(index) for index in places})
        figure.legend(
            handles=[*cluster_marks(clusters), *_line_marks(plan)], loc="outside lower center",
            ncols=min(len(clusters), 8) + 3, frameon=False, fontsize=9,
        )  # fmt: skip
        figure_title(figure, f"How the bags formed: {plan.method}")
        return figure


def animate_bags(
    plan: Plan, rows: Sequence[MetricRow], topology: Sequence[TopologyRow], path: Path
) -> Path:
    """Write a GIF of the bags forming, a frame a round (or every few), and return its path."""
    by_round = _by_round(topology)
    rounds = sorted(by_round)
    step = -(-len(rounds) // FRAMES)
    chosen = sorted({*rounds[::step], rounds[-1]})
    places = layout(plan, topology)
    told = _told(rows)
    frames = []
    with mpl.rc_context({**STYLE, "savefig.bbox": None}):
        figure = Figure(figsize=(5.2, height := 4.9 * _steepness(places) + 0.7))
        FigureCanvasAgg(figure)
        for t in chosen:
            figure.clear()
            axes = figure.add_axes((0.03, 0.02, 0.94, 0.96 - 0.7 / height))
            _draw_bags(axes, plan, by_round[t], places, labels=plan.n <= MAX_LABELS // 2)
            figure.text(
                0.04, 1 - 0.3 / height, f"{plan.method}, round {t}", fontsize=13, fontweight="bold"
            )
            note = (_stage(plan, t) + told.get(t, "")).removesuffix(" · ")
            figure.text(0.04, 1 - 0.52 / height, note, fontsize=9, color=MUTED)
            shown = io.BytesIO()
            figure.savefig(shown, format="png", dpi=96)
            picture = Image.open(shown).convert("RGB")
            frames.append(picture.quantize(COLOURS, dither=Image.Dither.NONE))
    durations = [FRAME_MS] * (len(frames) - 1) + [LAST_MS]
    frames[0].save(path, save_all=True, append_images=frames[1:], duration=durations, loop=0)
    return path


def matching_figure(
    plan: Plan,
    rows: Sequence[MetricRow],
    topology: Sequence[TopologyRow],
    theory: Theory | None = None,
) -> Figure:
    """Return precision and recall of the bags over rounds, and the share of peers whose neighbours
    are all true: the mean thick, each true cluster thin, the theory (if any) dashed."""
    with styled_figure(11.0, 4.2) as figure:
        panels = figure.subplots(1, 3, sharey=True)
        panel_title(panels[0], "Precision of the bags", run_note(plan))
        for note in panels[0].texts:
            note.set_in_layout(False)  # it may reach over the next panel's column
        panel_title(panels[1], "Recall")
        panel_title(panels[2], "All k neighbours true")
        draw_matching(panels[0], rows, "precision")
        draw_matching(panels[1], rows, "recall")
        pure = share_pure(plan, topology)
        panels[2].plot(*zip(*pure.items(), strict=True), color=INK, lw=2.4)
        if theory is not None:
            expected = (theory.precision, theory.recall, theory.purity)
            for axes, values in zip(panels, expected, strict=True):
                draw_theory(axes, values)
        clusters = clusters_with(rows, "precision")
        mean = Line2D([], [], color=INK, lw=2.4, label="all peers")
        told = [] if theory is None else [theory_mark(f"{theory.name} in theory")]
        cluster_legend(panels[0], clusters, "lower right", [mean, *told], lines=True)
        for axes in panels:
            axes.set_ylim(-0.02, 1.04)
            round_axis(axes, round_limits(plan, rows))
        return figure


def draw_matching(axes: Axes, rows: Sequence[MetricRow], measure: Measure) -> None:
    """Draw the mean of precision or recall over rounds, thick, over that of each true cluster."""
    for cluster, own in over_rounds_by_cluster(rows, measure).items():
        axes.plot(own.x, own.y, color=colour_of(cluster), lw=1.2, alpha=0.8)
    mean = over_rounds(rows, measure)
    axes.plot(mean.x, mean.y, color=INK, lw=2.4)


def draw_theory(axes: Axes, values: Sequence[float]) -> None:
    """Draw what theory expects in rounds 1, 2, ... of stage 1."""
    axes.plot(range(1, len(values) + 1), values, color=MUTED, lw=1.6, ls=THEORY, zorder=5)


def theory_mark(label: str) -> Line2D:
    """Return what explains the theory's lines in a legend."""
    return Line2D([], [], color=MUTED, lw=1.6, ls=THEORY, label=label)


def layout(plan: Plan, topology: Sequence[TopologyRow]) -> dict[int, tuple[float, float]]:
    """Return the places of all peers that `topology` tells of: the true clusters apart on a ring,
    each a circle, or a disc if it is large.

    Not springs: those pull a peer with wrong neighbours away from its cluster and the members of a
    tight cluster over each other; here the lines alone say what was found. Named sites stand
    on one ring, which leaves room for their names.
    """
    if plan.partition.names:
        return ring(peer_order(plan, topology))
    named = {row.index for row in topology} | {j for row in topology for j in row.bag}
    groups: dict[int, list[int]] = {}
    for index in sorted(named):
        groups.setdefault(plan.cluster_of(index), []).append(index)
    radius = 0.62 * np.sin(np.pi / max(len(groups), 2))
    places = {}
    for place, (_, members) in enumerate(sorted(groups.items())):
        angle = np.pi - 2 * np.pi * place / len(groups)
        centre = np.exp(1j * angle) * (len(groups) > 1)
        for rank, index in enumerate(members):
            if len(members) <= MAX_CIRCLE:
                spot = radius * np.exp(2j * np.pi * rank / len(members))
            else:
                # Vogel's sunflower: equal space for each, whatever their number.
                share = np.sqrt((rank + 0.5) / len(members))
                spot = radius * share * np.exp(1j * rank * np.pi * (3 - np.sqrt(5)))
            places[index] = (float((centre + spot).real), float((centre + spot).imag))
    return places


def _steepness(places: Places) -> float:
    """Return height by width of what the places take up, with the dots around them."""
    x, y = np.array([*places.values()]).T
    return float((np.ptp(y) + 0.6) / (np.ptp(x) + 0.6))


def _draw_bags(
    axes: Axes, plan: Plan, rows: Mapping[int, TopologyRow], places: Places, *, labels: bool = False
) -> None:
    """Draw the bags of one moment; peers that have none then are faint."""
    n = len(places)
    bags = {i: {*row.bag} for i, row in rows.items()}
    lines, colours = [], []
    arrows, shades = [], []
    for i, bag in bags.items():
        own = _cluster(plan, i, rows)
        for j in sorted(bag):
            colour = colour_of(own) if _cluster(plan, j, rows) == own else INK
            ends = places[i], places[j]
            if i not in bags.get(j, ()):
                arrows.append(ends)
                shades.append(colour)
            elif i < j:
                lines.append(ends)
                colours.append(colour)
    width, alpha = float(np.clip(30 / n, 0.4, 1.8)), float(np.clip(12 / n, 0.3, 0.85))
    axes.add_collection(LineCollection(lines, colors=colours, linewidths=width, alpha=alpha))
    _draw_arrows(axes, arrows, shades, width, alpha)
    size = float(np.clip(9000 / n, 30, 520)) * float(axes.get_position().width)
    x, y = zip(*places.values(), strict=True)
    dots = [colour_of(_cluster(plan, i, rows)) if i in rows else FAINT for i in places]
    axes.scatter(x, y, s=size, c=dots, edgecolors="white", linewidths=1.0, zorder=3, clip_on=False)
    if labels and plan.partition.names:
        name_ring(axes, plan, places, float(np.sqrt(size)) / 2 + 3)
    elif labels and n <= MAX_LABELS:
        points = float(np.clip(np.sqrt(size) * 0.45, 5, 10))
        for i, spot in places.items():
            axes.text(*spot, str(i), ha="center", va="center", fontsize=points, color="white",
                      fontweight="bold", zorder=4)  # fmt: skip
    axes.set_axis_off()
    axes.set_aspect("equal")
    axes.margins(0.08)


def _line_marks(plan: Plan) -> list[Line2D]:
    """Return what explains the lines of bags in a legend."""
    arrow = r"$\rightarrow$"
    marks = [
        Line2D([], [], color=MUTED, lw=1.6, label="in each other's bag"),
        Line2D([], [], color=MUTED, lw=0, marker=arrow, ms=15, label="in one bag only"),
        Line2D([], [], color=INK, lw=1.6, label="across clusters"),
    ]
    return marks[:-1] if plan.partition.kind == "sites" else marks


def _draw_arrows(
    axes: Axes, arrows: Sequence[tuple[Place, Place]], colours: Sequence[str], width: float,
    alpha: float,
) -> None:  # fmt: skip
    """Draw arrows, which end before the dots to which they lead."""
    if not arrows:
        return
    start, end = (np.array(side) for side in zip(*arrows, strict=True))
    way = end - start
    lengths = np.maximum(np.hypot(*way.T), 1e-9)
    way *= np.maximum(1 - HEAD / lengths, 0.5)[:, None]
    axes.quiver(
        *start.T, *way.T, color=colours, alpha=alpha, angles="xy", scale_units="xy", scale=1,
        units="dots", width=1.2 * width, headwidth=5, headlength=6, headaxislength=5.5, zorder=2,
    )  # fmt: skip


def _cluster(plan: Plan, index: int, rows: Mapping[int, TopologyRow]) -> int:
    """Return the true cluster of a peer then: data may drift to another than it was dealt."""
    told = rows[index].cluster if index in rows else None
    return plan.cluster_of(index) if told is None else told


def _by_round(topology: Sequence[TopologyRow]) -> dict[int, dict[int, TopologyRow]]:
    by_round: dict[int, dict[int, TopologyRow]] = {}
    for row in topology:
        by_round.setdefault(row.t, {})[row.index] = row
    return by_round


def _spread(rounds: Sequence[int], count: int) -> list[int]:
    """Return at most `count` of the rounds, the first and the last too, by equal factors."""
    if len(rounds) <= count:
        return [*rounds]
    places = np.geomspace(1, len(rounds), count).round().astype(int) - 1
    # Equal factors name the first rounds twice when there are few: each takes the next one then.
    for k in range(1, count):
        places[k] = max(places[k], places[k - 1] + 1)
    return [rounds[place] for place in places]


def _told(rows: Sequence[MetricRow]) -> dict[int, str]:
    """Return what is said of each round: the means of precision and recall, where there are any."""
    measures: tuple[Measure, ...] = ("precision", "recall")
    texts: dict[int, list[str]] = {}
    for measure in measures:
        curve = over_rounds(rows, measure)
        for t, value in zip(curve.x, curve.y, strict=True):
            texts.setdefault(int(t), []).append(f"{measure} {value:.2f}")
    return {t: " · ".join(parts) for t, parts in texts.items()}


def _stage(plan: Plan, t: int) -> str:
    if not plan.traits.search:
        return ""
    return f"stage {1 if t <= plan.t1 else 2} · "
