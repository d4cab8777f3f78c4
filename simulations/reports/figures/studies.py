"""Figures of many runs: the headline metric over rounds, bytes and time, and at the end.

Pure drawing, in the style of `simulations.reports.figures.style`. A line is the mean of the
runs that differ in their seed, its band one sample standard deviation to either side. A method has
the same look in every picture.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import matplotlib as mpl
import numpy as np
from matplotlib.axes import Axes
from matplotlib.ticker import MaxNLocator

from peer.metrics.headline import Headline, common_headline
from peer.text.figures import Figure
from simulations.reports.collection import Collection, Group, Run, setting_name
from simulations.reports.curves import Band, Curve, Measure, band, has_time, over_rounds
from simulations.reports.figures.bags import draw_theory, theory_mark
from simulations.reports.figures.events import mark_shared_rounds, mark_shared_seconds
from simulations.reports.figures.looks import Look, looks_of
from simulations.reports.figures.panels import add_legend
from simulations.reports.figures.scales import fit_bytes, fit_scores
from simulations.reports.figures.single_run import draw_counts
from simulations.reports.figures.sites import name_axes
from simulations.reports.figures.style import (
    COUNTS,
    MAX_NUMBERS,
    MUTED,
    StyledFigure,
    figure_title,
    label_ends,
    panel_title,
    score_axis,
    styled_figure,
)
from simulations.reports.purity_theory import stage_one
from simulations.reports.tables import study_notes
from simulations.running.study import Line

MARKERS = 5
"""Markers along the diagonal of a panel."""
MOST_SETTINGS = 6
"""Settings that one picture shows."""

Axis = Callable[[Run], Curve]
Bands = Mapping[str, Band | None]
"""The lines of a panel by name; None for one that has nothing to show there."""


def learning_figure(collection: Collection) -> Figure:
    """Return scores over rounds, over payload, and over time where rounds took time of their own;
    a row for each setting."""
    headline = collection.headline
    axes: dict[str, Axis] = {"round": lambda run: over_rounds(run.rows, run.headline)}
    if any(row.payload_received for run in collection.runs for row in run.rows):
        axes["payload received by a peer"] = over_payload
    if all(has_time(run.rows) for run in collection.runs):
        axes["seconds"] = lambda run: run.timed[0]
    settings = _shown(collection)
    names = _names(settings)
    with styled_figure(9.4, 3.2 * len(settings) + 0.7) as figure:
        text = f"{headline.capitalised}: {collection.name}"
        panels = _grid(figure, text, _over_seeds(collection), [*settings], columns=len(axes))
        for line, groups in zip(panels, settings.values(), strict=True):
            scenarios = [run.scenario for group in groups for run in group.runs if run.scenario]
            for panel, (name, curve_of) in zip(line, axes.items(), strict=True):
                bands = _bands(names, groups, curve_of)
                draw_bands(panel, bands)
                drawn = [seeds for seeds in bands.values() if seeds is not None]
                if name == "round":  # over seconds, a mean ends with its fastest seed
                    last_scores, over_all_rounds = _ends(bands, headline), drawn
                    mark_shared_rounds(panel, scenarios)
                    panel.xaxis.set_major_locator(MaxNLocator("auto", integer=True))
                elif name == "seconds":
                    mark_shared_seconds(panel, scenarios)
                else:
                    fit_bytes(panel, drawn)
            fit_scores(line[0], over_all_rounds, headline)
            label_ends(line[-1], last_scores)
        for panel, name in zip(panels[-1], axes, strict=True):
            panel.set_xlabel(name)
        add_legend(figure, looks_of(names), is_below=True)
        return figure


def bags_figure(collection: Collection) -> Figure:
    """Return precision and recall over rounds, with the theory of NSMC and PENS where there is one;
    a row for each setting. Raises ValueError when no run has bags."""
    settings = _shown(collection)
    names = _names(settings)
    measures: tuple[Measure, ...] = ("precision", "recall")
    with styled_figure(9.4, 3.2 * len(settings) + 0.7) as figure:
        text = f"Bags: {collection.name}"
        panels = _grid(figure, text, _over_seeds(collection), [*settings], columns=2)
        with_bags: set[str] = set()
        for line, groups in zip(panels, settings.values(), strict=True):
            for panel, measure in zip(line, measures, strict=True):
                bands = _bands(names, groups, _measured(measure))
                with_bags |= {name for name, seeds in bands.items() if seeds}
                draw_bands(panel, bands)
                _draw_theories(panel, groups, measure)
                panel.set_ylabel(measure)
                panel.set_ylim(-0.02, 1.04)
                panel.xaxis.set_major_locator(MaxNLocator(integer=True))
                label_ends(panel, _ends(bands, Headline(measure, measure, decimals=2)))
        for panel in panels[-1]:
            panel.set_xlabel("round")
        if not with_bags:
            raise ValueError("no run has bags whose precision is known")
        looks = {name: look for name, look in looks_of(names).items() if name in with_bags}
        add_legend(figure, looks, is_below=True)
        return figure


def averaging_figure(collection: Collection) -> Figure:
    """Return who averaged with whom in the first run of each group, a panel a group and a row a
    setting, peers by true cluster. Raises ValueError when nobody averaged with anybody."""
    settings = {
        name: [g for g in groups if any(row.neighbours for row in g.runs[0].topology)]
        for name, groups in _shown(collection).items()
    }
    settings = {name: groups for name, groups in settings.items() if groups}
    if not settings:
        raise ValueError("nobody averaged with anybody")
    columns = max(len(groups) for groups in settings.values())
    named = all(run.plan.partition.names and run.plan.n <= MAX_NUMBERS for run in collection.runs)
    size = ((2.5 + named) * columns + 0.6, (2.75 + named) * len(settings) + 0.9)
    with styled_figure(*size) as figure:
        text = f"Who averaged with whom: {collection.name}"
        note = f"seed {collection.runs[0].plan.seed}"
        panels = _grid(figure, text, note, [*settings], columns=columns, shared=not named)
        for line, groups in zip(panels, settings.values(), strict=True):
            for panel in line[len(groups) :]:
                panel.set_axis_off()
            for panel, group in zip(line, groups, strict=False):
                _, order, _ = draw_counts(panel, group.runs[0].plan, group.runs[0].topology)
                if named:
                    name_axes(panel, group.runs[0].plan, order)
                panel.set_xlabel(_name(group, groups), fontsize=9)
        shades = mpl.cm.ScalarMappable(mpl.colors.Normalize(0, 1), COUNTS)
        bar = figure.colorbar(shades, ax=panels.ravel().tolist(), shrink=0.6, aspect=24)
        bar.set_label("rounds, of a run's most")
        bar.set_ticks([0, 1], labels=["0", "most"])
        bar.outline.set_visible(False)
        return figure


def over_payload(run: Run) -> Curve:
    """Return a run's score over the payload that a peer has received on average."""
    if has_time(run.rows):
        return run.timed[1]
    score = over_rounds(run.rows, run.headline)
    received = over_rounds(run.rows, "payload_received")
    return Curve(received.y[np.isin(received.x, score.x)], score.y)


def _measured(measure: Measure) -> Axis:
    return lambda run: over_rounds(run.rows, measure)


def _names(settings: Mapping[str, Sequence[Group]]) -> list[str]:
    """Return the names of all lines. Each panel gets all, so that a line looks the same in each."""
    names = (_name(group, groups) for groups in settings.values() for group in groups)
    return [*dict.fromkeys(names)]


def _bands(names: Sequence[str], groups: Sequence[Group], curve_of: Axis) -> Bands:
    bands = {_name(group, groups): band(map(curve_of, group.runs)) for group in groups}
    return {name: bands.get(name) for name in names}


def _over_seeds(collection: Collection) -> str:
    seeds = max(len(group.runs) for group in collection.groups)
    if seeds == 1:
        return f"seed {collection.runs[0].plan.seed}"
    return f"mean of {seeds} seeds ± one standard deviation"


def shown_groups(collection: Collection) -> list[Group]:
    """Return the groups of the settings that a picture has room for."""
    return [group for groups in _shown(collection).values() for group in groups]


def _shown(collection: Collection) -> dict[str, list[Group]]:
    return dict([*collection.settings().items()][:MOST_SETTINGS])


def _name(group: Group, beside: Sequence[Group]) -> str:
    """Return what tells a group apart from those drawn beside it."""
    alike = sum(own.name == group.name for own in beside) > 1
    return setting_name(group.labels) if alike else group.name


def draw_bands(axes: Axes, bands: Bands) -> None:
    """Draw each line's mean over its seeds, and one standard deviation to either side."""
    looks = looks_of(bands)
    for place, name in enumerate(sorted(bands)):
        if (seeds := bands[name]) is None:
            continue
        x, mean, sd = seeds
        look: dict[str, Any] = looks[name]._asdict() | {"label": name}
        shade: dict[str, Any] = {"color": look["color"], "alpha": 0.16, "lw": 0}
        # Each line's markers have other places, so that lines which coincide stay visible.
        offset = (place + 0.5) / len(bands)
        if x[-1] == 0:  # who moves no bytes has no way to go on their axis, but a height
            level = axes.axhline(mean[-1], markevery=slice(1, -1), **look)
            places = [0, *(np.arange(MARKERS) + offset) / MARKERS, 1]
            level.set_data(places, [mean[-1]] * len(places))
            if sd is not None:
                axes.axhspan(mean[-1] - sd[-1], mean[-1] + sd[-1], **shade)
            continue
        if len(x) == 1:
            look["marker"] = look["marker"] or "."
        elif len(x) > MARKERS:
            look["markevery"] = (offset / MARKERS, 1 / MARKERS)
        axes.plot(x, mean, **look)
        if sd is not None:
            axes.fill_between(x, mean - sd, mean + sd, **shade)
    axes.grid(visible=True, axis="y")


def _ends(bands: Bands, metric: Headline) -> list[tuple[float, str, Any]]:
    """Return the height, the label and the colour of each line's end."""
    looks = looks_of(bands)
    lasts = {name: float(seeds.mean[-1]) for name, seeds in bands.items() if seeds}
    return [
        (last, f"{name} {metric.number(last)}", looks[name].color) for name, last in lasts.items()
    ]


def _draw_theories(axes: Axes, groups: Sequence[Group], measure: Measure) -> None:
    found = {
        theory.name: theory
        for group in groups
        if group.runs[0].everybody and (theory := stage_one(group.runs[0].plan)) is not None
    }
    for theory in found.values():
        draw_theory(axes, getattr(theory, measure))
    if found:
        mark = theory_mark(f"{' and '.join(sorted(found))} in theory")
        axes.legend(handles=[mark], loc="best", handlelength=1.8)


def _grid(
    figure: StyledFigure,
    text: str,
    note: str,
    settings: Sequence[str],
    *,
    columns: int,
    shared: bool = True,
) -> Any:
    """Title a figure, and return its panels [settings, columns]: a named row for each setting."""
    figure.has_pdf = True
    panels = figure.subplots(
        len(settings), columns, squeeze=False, sharey="row" if shared else "none"
    )
    figure_title(figure, text)
    figure.text(0.99, 0.995, note, ha="right", va="top", fontsize=9, color=MUTED)
    for line, name in zip(panels, settings, strict=True):
        line[0].set_title(name, loc="left", fontsize=10, color=MUTED)
    return panels


def study_figure(lines: Sequence[Line], title: str, note: str = "") -> Figure:
    """Return the mean score with its deviation over seeds.

    Settings that are the numbers of one key lie on a line each method has; other settings lie side
    by side, and a single one has its methods side by side.
    """
    variants = list(dict.fromkeys(line.variant for line in lines))
    names = list(dict.fromkeys(_setting(line) for line in lines))
    numbers = _numbers(lines)
    headline = common_headline(line.headline for line in lines)
    if len(names) == 1:
        slots, shifts = len(variants), [float(place) for place in range(len(variants))]
    else:
        slots = len(names)
        shifts = [0.6 * ((place + 0.5) / len(variants) - 0.5) for place in range(len(variants))]
    width = max(6.4, 1.2 * slots + (3.4 if len(names) > 1 else 0))
    with styled_figure(width, 4.4) as figure:
        figure.has_pdf = True
        axes = figure.add_subplot()
        panel_title(axes, title, note, pad=24 if note else 8)
        looks = looks_of(variants)
        for place, variant in enumerate(variants):
            own = [line for line in lines if line.variant == variant]
            if numbers:
                x = [numbers[_setting(line)] for line in own]
            else:
                x = [names.index(_setting(line)) + shifts[place] for line in own]
            _draw_means(axes, x, own, looks[variant], scale=headline.scale, joined=bool(numbers))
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
        if differing := " ".join(study_notes(lines)):
            figure.supxlabel(differing, fontsize=8, color=MUTED, wrap=True)
        if numbers or len(names) > 1:
            figure.legend(loc="outside right center")
        return figure


def _setting(line: Line) -> str:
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


def _draw_means(
    axes: Axes, x: Sequence[float], lines: Sequence[Line], look: Look, *, scale: int, joined: bool
) -> None:
    means = np.array([np.nan if line.score_mean is None else line.score_mean for line in lines])
    deviations = None
    if any(line.score_sd is not None for line in lines):
        deviations = [scale * (line.score_sd or 0.0) for line in lines]
    axes.errorbar(
        x,
        scale * means,
        yerr=deviations,
        label=lines[0].variant,
        color=look.color,
        marker=look.marker or "o",
        markerfacecolor=look.color if look.marker else "white",
        ls=look.linestyle if joined else "",
        capsize=2.5,
        elinewidth=1,
    )
