"""The tables of a study, for a terminal and as CSV, and its figure."""

from __future__ import annotations

import csv
import io
from collections.abc import Mapping, Sequence
from pathlib import Path

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.figure import Figure
from rich import box
from rich.table import Table
from rich.text import Text

from peer.base.files.atomic import write_atomically
from peer.metrics.formatting import CLUSTER_COLOURS, columns_of, human_bytes, ratio
from peer.metrics.headline import common_headline
from peer.plan.methods import VARIANTS
from simulations.reports.figures.single_run import METHOD_COLOURS, MUTED, STYLE, score_axis
from simulations.running.study import SCORES, Line

MARKERS = "osD^vP*X"


def terminal_table(
    labels: Sequence[Mapping[str, str]], figures: Sequence[Mapping[str, str]], score: str
) -> Table:
    """Return a table of lines, each of labels and figures by heading.

    The figure "score" gets the heading `score`; other columns of dashes alone are left out.
    """
    table = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), title_justify="left")
    for label in labels[0] if labels else ():
        table.add_column(label, no_wrap=label == "method")
    keys = columns_of(figures, {}, {key for own in figures for key in own} - {"score"})
    for key in keys:
        table.add_column(score if key == "score" else key, justify="right", no_wrap=True)
    for texts, own in zip(labels, figures, strict=True):
        table.add_row(*map(Text, texts.values()), *(own[key] for key in keys))
    return table


def variants_note(lines: Sequence[Line]) -> str:
    """Return a sentence that names the methods which differ from their papers; "" if none does."""
    names = ", ".join(sorted(VARIANTS & {line.variant.partition(" ")[0] for line in lines}))
    return names and f"Variants of the published methods (see docs/plans.md): {names}."


def study_table(lines: Sequence[Line], title: str = "") -> Table:
    """Return the lines of a study as a table for a terminal, a gap between its settings."""
    headline = common_headline(line.headline for line in lines)
    worse = "< local" if all(line.headline.maximise for line in lines) else "worse than local"
    figures = [
        {
            "perplexity": "-" if line.perplexity is None else f"{line.perplexity:.1f}",
            "score": headline.spread(line.score_mean, line.score_sd),
            "worst": headline.number(line.score_worst),
            worse: "-" if line.below_local is None else f"{line.below_local:.3g}",
            "prec.": ratio(line.precision),
            "recall": ratio(line.recall),
            "payload": human_bytes(line.bytes_moved),
            "seconds": f"{line.seconds:.1f}",
        }
        for line in lines
    ]
    labels = [{**line.labels, "method": line.variant} for line in lines]
    table = terminal_table(labels, figures, headline.heading)
    table.title = title
    for row, line, following in zip(table.rows, lines, lines[1:], strict=False):
        row.end_section = line.labels != following.labels
    options = dict.fromkeys(f"{line.variant}: {line.options}" for line in lines if line.options)
    table.caption = "\n".join([*options, variants_note(lines)]).strip() or None
    table.caption_justify = "left"
    return table


def write_csv(lines: Sequence[Line], path: Path) -> Path:
    """Write the lines of a study as CSV, figures at full precision, and return `path`."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    scored = any(not line.headline.is_accuracy for line in lines)
    more = ["metric", *SCORES] * scored
    writer.writerow([*lines[0].labels, "method", *more, *lines[0].figures, "options"])
    for line in lines:
        figures = ["" if value is None else value for value in line.figures.values()]
        scores = [line.headline.name, *(getattr(line, name) for name in SCORES)] * scored
        writer.writerow([*line.labels.values(), line.variant, *scores, *figures, line.options])
    write_atomically(path, text.getvalue())
    return path


def study_figure(lines: Sequence[Line], title: str, note: str = "") -> Figure:
    """Return the mean score with its deviation over seeds.

    Settings that are the numbers of one key lie on a line each method has; other settings lie side
    by side, and a single one has its methods side by side.
    """
    variants = list(dict.fromkeys(line.variant for line in lines))
    names = list(dict.fromkeys(_name(line) for line in lines))
    numbers = _numbers(lines)
    headline = common_headline(line.headline for line in lines)
    if len(names) == 1:
        slots, shifts = len(variants), [float(place) for place in range(len(variants))]
    else:
        slots = len(names)
        shifts = [0.6 * ((place + 0.5) / len(variants) - 0.5) for place in range(len(variants))]
    with mpl.rc_context(STYLE):
        figure = Figure(
            figsize=(max(6.4, 1.2 * slots + (3.4 if len(names) > 1 else 0)), 4.4),
            layout="constrained",
        )
        FigureCanvasAgg(figure)
        axes = figure.add_subplot()
        axes.set_title(title, loc="left", fontsize=13, fontweight="bold", pad=24 if note else 8)
        axes.annotate(
            note, (0, 1), xytext=(0, 8), xycoords="axes fraction", textcoords="offset points",
            fontsize=9, color=MUTED,
        )  # fmt: skip
        for place, variant in enumerate(variants):
            own = [line for line in lines if line.variant == variant]
            if numbers:
                x = [numbers[_name(line)] for line in own]
            else:
                x = [names.index(_name(line)) + shifts[place] for line in own]
            _draw(axes, x, own, variant, place, scale=headline.scale, joined=bool(numbers))
        if numbers:
            axes.set_xlabel(next(iter(lines[0].labels)))
            axes.set_xticks(sorted(numbers.values()))
        else:
            if len(names) == 1:
                axes.set_xticks(shifts, variants)
            else:
                axes.set_xticks(range(len(names)), [name.replace(" ", "\n") for name in names])
            axes.set_xlim(-0.5, slots - 0.5)
        score_axis(axes, headline)
        axes.grid(axis="y")
        if differing := variants_note(lines):
            figure.supxlabel(differing, fontsize=8, color=MUTED, wrap=True)
        if numbers or len(names) > 1:
            figure.legend(loc="outside right center")
        return figure


def _name(line: Line) -> str:
    return " ".join(line.labels.values())


def _numbers(lines: Sequence[Line]) -> dict[str, float]:
    """Return {text: number} of the settings' only label, {} if they are no numbers or but one."""
    if len(lines[0].labels) != 1:
        return {}
    texts = {text for line in lines for text in line.labels.values()}
    try:
        found = {text: float(text) for text in texts}
    except ValueError:
        return {}
    return found if len(found) > 1 else {}


def _draw(
    axes: Axes,
    x: Sequence[float],
    lines: Sequence[Line],
    label: str,
    place: int,
    *,
    scale: int,
    joined: bool,
) -> None:
    means = np.array([np.nan if line.score_mean is None else line.score_mean for line in lines])
    deviations = None
    if any(line.score_sd is not None for line in lines):
        deviations = [scale * (line.score_sd or 0.0) for line in lines]
    usual = CLUSTER_COLOURS[place % len(CLUSTER_COLOURS)]
    marker = MARKERS[(place + place // len(MARKERS)) % len(MARKERS)]  # no pair of both comes twice
    axes.errorbar(
        x, scale * means, yerr=deviations, label=label, ms=6, capsize=2.5, elinewidth=1,
        color=METHOD_COLOURS.get(label, usual), marker=marker,
        ls="-" if joined else "", lw=1.4,
    )  # fmt: skip
