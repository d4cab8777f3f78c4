"""Tables of runs and of studies, for a terminal and as CSV."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from rich import box
from rich.table import Table
from rich.text import Text

from peer.base.files.atomic import write_atomically
from peer.base.files.spreadsheet import csv_text
from peer.metrics import app_text
from peer.metrics.formatting import columns_of, human_bytes, ratio
from peer.metrics.headline import common_headline, headline_in, scores_in
from peer.plan.methods import VARIANTS
from peer.text.characters import harmless_line
from peer.text.console import Console
from simulations.running.study import OVER_SAMPLES, SCORES, Line

WIDTH = 120
"""Columns of a table that is not written to a terminal."""
ALL_SAMPLES = "all samples"
"""The heading of the mean over all test samples."""


def make_console() -> Console:
    """Return a console that is wide enough for a table wherever it goes."""
    console = Console(highlight=False)
    return console if console.is_terminal else Console(highlight=False, width=WIDTH)


def empty_table(left: Iterable[str], right: Iterable[str], title: str = "") -> Table:
    """Return a table for a terminal, with the headings of left- and of right-aligned columns."""
    table = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), title=title, title_justify="left")
    for heading in left:
        table.add_column(heading, no_wrap=True)
    for heading in right:
        table.add_column(heading, justify="right", no_wrap=True)
    return table


def write_rows(rows: Sequence[Mapping[str, object]], path: Path) -> Path:
    """Write rows as CSV under the first one's keys, and return `path`. None is an empty cell."""
    write_atomically(path, csv_text([rows[0], *(row.values() for row in rows)]))
    return path


def terminal_table(
    labels: Sequence[Mapping[str, str]], figures: Sequence[Mapping[str, str]], score: str
) -> Table:
    """Return a table of lines, each of labels and figures by heading.

    The figure "score" gets the heading `score`; other columns of dashes alone are left out.
    """
    optional = {key for own in figures for key in own} - {"score"}
    keys = columns_of(figures, {"score": score}, optional)
    names = labels[0] if labels else {}
    table = empty_table(names, keys.values())
    for column in table.columns[: len(names)]:
        column.no_wrap = column.header == "method"
    for texts, own in zip(labels, figures, strict=True):
        table.add_row(*map(Text, map(harmless_line, texts.values())), *(own[key] for key in keys))
    return table


def samples_column(
    scores: Sequence[tuple[float | None, float | None]], written: Callable[[float | None], str]
) -> list[str]:
    """Return the cells of `ALL_SAMPLES`, from each line's mean over peers and over samples.

    They are dashes, which leaves the column out, unless the two read differently in some line.
    """
    known = [(of_peers, of_samples) for of_peers, of_samples in scores if of_samples is not None]
    differs = any(written(of_peers) != written(of_samples) for of_peers, of_samples in known)
    return [written(of_samples) if differs else "-" for _, of_samples in scores]


def comparison_table(runs: Sequence[tuple[str, Mapping[str, Any]]]) -> Table:
    """Return a table of runs, one a line: what each was run by, and its summary."""
    headline = common_headline(headline_in(summary) for _, summary in runs)
    labels = [{"method": summary["method"], "run by": engine} for engine, summary in runs]
    figures = [
        {
            "score": headline.format(scores_in(summary)[0]) + app_text.mark(summary.get("by_app")),
            "worst": headline.format(scores_in(summary)[1]),
            "precision": ratio(summary["precision"]),
            "recall": ratio(summary["recall"]),
            "payload": human_bytes(summary["bytes_sent"]),
            "seconds": f"{summary['wall_s']:.1f}",
        }
        for _, summary in runs
    ]
    return terminal_table(labels, figures, headline.title)


def variants_note(lines: Sequence[Line]) -> str:
    """Return a sentence that names the methods which differ from their papers; "" if none does."""
    names = ", ".join(sorted(VARIANTS & {line.variant.partition(" ")[0] for line in lines}))
    return names and f'Variants of the published methods (see "Variants" in the manual): {names}.'


def optimism_note(lines: Sequence[Line]) -> str:
    """Return the meaning of the mark on a Flower app's scores; "" if no line has it."""
    names = ", ".join(dict.fromkeys(line.variant for line in lines if app_text.mark(line.by_app)))
    return names and f"{app_text.OPTIMISTIC} That holds for {names}."


def remark_lines(remarks: Iterable[tuple[str, str]]) -> list[str]:
    """Return each remark once, after the methods that it is on, from pairs of method and remark."""
    methods: dict[str, list[str]] = {}
    for method, remark in dict.fromkeys(remarks):
        methods.setdefault(remark, []).append(method)
    return [f"{', '.join(names)}: {remark}" for remark, names in methods.items() if remark]


def study_notes(lines: Sequence[Line]) -> list[str]:
    """Return the sentences that belong below a table or a picture of these lines."""
    remarks = remark_lines((line.variant, line.remark) for line in lines)
    return [*filter(None, [variants_note(lines), optimism_note(lines), *remarks])]


def study_table(lines: Sequence[Line], title: str = "") -> Table:
    """Return the lines of a study as a table for a terminal, a gap between its settings."""
    headline = common_headline(line.headline for line in lines)
    worse = "< local" if all(line.headline.maximise for line in lines) else "worse than local"
    scores = [(line.score_mean, line.score_over_samples) for line in lines]
    figures = [
        {
            "perplexity": "-" if line.perplexity is None else f"{line.perplexity:.1f}",
            "score": headline.spread(line.score_mean, line.score_sd) + app_text.mark(line.by_app),
            ALL_SAMPLES: over_samples,
            "worst": headline.number(line.score_worst),
            worse: "-" if line.below_local is None else f"{line.below_local:.3g}",
            "prec.": ratio(line.precision),
            "recall": ratio(line.recall),
            "payload": human_bytes(line.bytes_moved),
            "seconds": f"{line.seconds:.1f}",
        }
        for line, over_samples in zip(lines, samples_column(scores, headline.number), strict=True)
    ]
    labels = [{**line.labels, "method": line.variant} for line in lines]
    table = terminal_table(labels, figures, headline.heading)
    table.title = title
    for row, line, following in zip(table.rows, lines, lines[1:], strict=False):
        row.end_section = line.labels != following.labels
    options = dict.fromkeys(f"{line.variant}: {line.options}" for line in lines if line.options)
    table.caption = "\n".join([*options, *study_notes(lines)]) or None
    table.caption_justify = "left"
    return table


def write_csv(lines: Sequence[Line], path: Path) -> Path:
    """Write the lines of a study as CSV, figures at full precision, and return `path`."""
    scored = any(not line.headline.is_accuracy for line in lines)
    rows = []
    for line in lines:
        row: dict[str, object] = {**line.labels, "method": line.variant}
        if scored:
            row |= {"metric": line.headline.name, **{key: getattr(line, key) for key in SCORES}}
        if any(own.by_app for own in lines):
            row["by_app"] = line.by_app
        row |= {**line.figures, "options": line.options}
        if any(own.remark for own in lines):
            row["remark"] = line.remark
        row[OVER_SAMPLES] = line.score_over_samples
        rows.append(row)
    return write_rows(rows, path)
