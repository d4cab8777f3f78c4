"""The lines of a study with one setting over the rounds, as the papers draw their experiments."""

from __future__ import annotations

from collections.abc import Sequence

from peer.storage.runs.rows import read_metrics
from peer.text.figures import Figure
from simulations.reports.curves import Measure, band, over_rounds
from simulations.reports.figures.cfl_splits import attempts_of, splits_of
from simulations.reports.figures.looks import looks_of
from simulations.reports.figures.panels import PAGE, PAPER, add_note
from simulations.reports.figures.studies import draw_bands
from simulations.reports.figures.style import panel_title, round_axis, score_axis, styled_figure
from simulations.reports.tables import study_notes
from simulations.running.study import Line

_SPLITS = "A vertical line is a split of the method of its colour, with the first seed."


def curves_figure(
    lines: Sequence[Line], title: str, note: str, measures: Sequence[Measure] = ("accuracy",)
) -> Figure:
    """Return a panel for each measure, with the mean over the peers of each line's runs."""
    rows = {line.variant: [*map(read_metrics, line.runs)] for line in lines}
    splits = {name: splits_of(attempts_of(of_seeds[0])) for name, of_seeds in rows.items()}
    looks = looks_of(rows)
    with styled_figure(PAGE, 1.6 + 2 * len(measures), PAPER) as figure:
        figure.has_pdf = True
        # One below the other, since the note above the first needs the whole width.
        panels = figure.subplots(len(measures), squeeze=False)[:, 0]
        panel_title(panels[0], title, note)
        for panel, measure in zip(panels, measures, strict=True):
            bands = {
                name: band(over_rounds(of_seed, measure) for of_seed in of_seeds)
                for name, of_seeds in rows.items()
            }
            draw_bands(panel, bands)
            round_axis(panel)
            panel.set_ylabel(measure)
            if measure == "accuracy":
                score_axis(panel, lines[0].headline, scaled=False)
            for name, rounds in splits.items():
                for t in rounds:
                    panel.axvline(t, color=looks[name].color, lw=0.7, alpha=0.6, zorder=0)
        figure.legend(*panels[0].get_legend_handles_labels(), loc="outside right center")
        sentences = [_SPLITS] if any(splits.values()) else []
        if sentences := [*sentences, *study_notes(lines)]:
            add_note(figure, sentences)
        return figure
