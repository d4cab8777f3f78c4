"""`simulate paper`: runs one of `simulations.experiments.paper_tables`, prints and reads it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Unpack

from rich.console import Console

from peer.base.files.atomic import write_atomically
from peer.data.loading.loading import load_dataset
from peer.errors import UserError
from simulations.experiments.grid import parse_single
from simulations.experiments.paper_tables import (
    ON_DIGITS,
    OURS,
    TABLES,
    PaperClaim,
    PaperTable,
    paper_plan,
)
from simulations.experiments.separation import separation, separation_rows, separation_table
from simulations.reports.figures.studies import study_figure
from simulations.reports.figures.style import save
from simulations.reports.purity import purity, purity_figure, purity_rows, purity_table
from simulations.reports.ranks import ranks, ranks_table
from simulations.reports.tables import make_console, study_table, write_csv, write_rows
from simulations.running.maker import ComputeOptions
from simulations.running.run import changed
from simulations.running.study import Line, Study, StudyOptions, StudySetting, note_of, run_study

FULL_SEEDS = (0, 1, 2)
LEAST = 0.002
"""[choice] Least difference of two figures where a claim says "above": 0.2 points of accuracy."""


def run_paper(
    name: str,
    out: Path,
    *,
    full: bool = False,
    only: Sequence[str] = (),
    seeds: Sequence[int] | None = None,
    overrides: Sequence[str] = (),
    compute: ComputeOptions,
    **options: Unpack[StudyOptions],
) -> None:
    """Run unfinished runs of a table (all with `overwrite`), print it, write CSV, picture, reading.

    `overrides` are texts KEY=VALUE for every run, above the table's. Settings whose data are not on
    this machine are left out, with a message; without any data they run on the embedded digits.
    `only`: names of methods and labels of settings; of each kind that it names, others are left
    out. Raises UserError.
    """
    if name not in TABLES:
        raise UserError(f"there is no table {name}", f"choose from {', '.join(TABLES)}")
    table, console = TABLES[name], make_console()
    study = _study(table, full=full, seeds=seeds, overrides=overrides)
    study = _with_data(_part(study, only), compute, console)
    lines = run_study(study, out, compute=compute, console=console, **options)
    if only:
        out /= "part"  # the files of the whole table stay
    out.mkdir(parents=True, exist_ok=True)
    report = {"iii": _report_purity, "cfl": _report_separation, "rivals": _report_ranks}.get(
        name, _report
    )
    report(table, study, lines, out, console)


def table_names() -> list[tuple[str, str, int]]:
    """Return (name, title, number of runs by default) of every table."""
    return [
        (name, table.title, len(_study(table, full=False, seeds=None, overrides=()).cells))
        for name, table in TABLES.items()
    ]


def reading(claims: Sequence[PaperClaim], lines: Sequence[Line]) -> list[str]:
    """Return a line for each claim that can be judged: what the paper says, and what was seen."""
    return [text for claim in claims if (text := _judge(claim, lines))]


def _judge(claim: PaperClaim, lines: Sequence[Line]) -> str:
    compared = list(_compared(claim, lines))
    if not compared:
        return ""
    points = claim.figure == "accuracy_mean"
    parts = (
        f"{place} {100 * d:+.1f}" if points else f"{place} {d:+.2f}" for place, d, _ in compared
    )
    differences = ", ".join(part.strip() for part in parts) + (" points" if points else "")
    return f"{claim.text}: {_verdict([seen for *_, seen in compared])} ({differences})"


def _verdict(seen: Sequence[bool]) -> str:
    """Return in words in how many comparisons a claim was seen."""
    if len(seen) == 1:
        return "seen" if seen[0] else "not seen"
    if not any(seen):
        return f"not seen in any of {len(seen)}"
    return f"seen in {'all' if all(seen) else f'{sum(seen)} of'} {len(seen)}"


def _compared(claim: PaperClaim, lines: Sequence[Line]) -> Iterator[tuple[str, float, bool]]:
    """Yield (where, better - worse, whether the claim is seen) of all pairs that it compares."""
    chosen = claim.better.keys() | claim.worse.keys()

    def of(group: Mapping[str, str]) -> dict[tuple[str, ...], Line]:
        found = {}
        for line in lines:
            labels = {**line.labels, "method": line.variant}
            if all(labels.get(key) == text for key, text in group.items()):
                found[tuple(text for key, text in labels.items() if key not in chosen)] = line
        return found

    better, worse = of(claim.better), of(claim.worse)
    for place in better:
        if place in worse:
            pair = better[place].figures, worse[place].figures
            above, below = (figures[claim.figure] for figures in pair)
            if above is not None and below is not None:
                difference = above - below
                yield " ".join(place), difference, difference >= _least(claim, pair)


def _least(claim: PaperClaim, pair: Iterable[Mapping[str, float | int | None]]) -> float:
    """Return the least difference of two lines' figures with which a claim is seen."""
    if claim.margin is not None:
        return -claim.margin
    deviation = f"{claim.figure.removesuffix('_mean')}_sd"
    return max(LEAST, *(figures[deviation] or 0.0 for figures in pair))


def _study(
    table: PaperTable, *, full: bool, seeds: Sequence[int] | None, overrides: Sequence[str]
) -> Study:
    forced = dict(parse_single(text) for text in overrides)
    own, variants = table.settings(full), table.variants
    if forced.keys() & table.optional:
        variants = [v for v in variants if v.changes.keys().isdisjoint(table.optional)]
    for key in forced:
        varied = len({setting.changes.get(key) for setting in own}) > 1
        if varied or any(key in variant.changes for variant in variants):
            raise UserError(f"{key} is what this table varies", "leave it out of --set")
    settings = [
        StudySetting(setting.labels, {**table.changes, **setting.changes, **forced})
        for setting in own
    ]
    return Study(
        base=paper_plan(full),
        settings=settings,
        variants=variants,
        seeds=seeds or (FULL_SEEDS if full else (0,)),
        baseline=table.baseline,
    )


def _part(study: Study, only: Sequence[str]) -> Study:
    """Return the part of a study that `only` names. Raises UserError for a name that it has not."""
    labels = [label for setting in study.settings for label in setting.labels.items()]
    names = dict.fromkeys([*(own.name for own in study.variants), *(text for _, text in labels)])
    if unknown := [name for name in only if name not in names]:
        raise UserError(f"--only: this table has no {unknown[0]}", f"it has {', '.join(names)}")
    narrowed = {key for key, text in labels if text in only}
    return replace(
        study,
        settings=[own for own in study.settings if all(own.labels[k] in only for k in narrowed)],
        variants=[own for own in study.variants if own.name in only] or study.variants,
    )


def _with_data(study: Study, compute: ComputeOptions, console: Console) -> Study:
    """Return the study without the settings whose data are not there, and say which."""
    if compute.data is not None:
        return study
    there = []
    for setting in study.settings:
        plan = changed(study.base, setting.changes)
        try:
            load_dataset(plan.data, seed=plan.seed)
        except UserError as error:
            hint = f" ({error.hint})" if error.hint else ""
            console.print(f"left out {' '.join(setting.labels.values())}: {error.message}{hint}")
        else:
            there.append(setting)
    return replace(study, settings=there) if there else _on_digits(study, console)


def _on_digits(study: Study, console: Console) -> Study:
    """Return the study on the embedded digits, which are small, as is the model that they need."""
    console.print("runs on the embedded digits instead: the numbers will differ from the paper's")
    found: dict[tuple[tuple[str, str], ...], StudySetting] = {}
    for own in study.settings:
        labels = {**own.labels, "data": "digits"} if "data" in own.labels else own.labels
        changes = {"partition.train_per_peer": 50, **own.changes, **ON_DIGITS}
        found.setdefault(tuple(labels.items()), StudySetting(labels, changes))
    return replace(study, settings=list(found.values()))


def _report(
    table: PaperTable, study: Study, lines: Sequence[Line], out: Path, console: Console
) -> None:
    console.print(study_table(lines, table.title))
    text = reading(table.claims, lines)
    console.print("What is claimed, and what was seen here (differences of the two):")
    for line in text:
        console.print(f"  {line}", soft_wrap=True)
    write_atomically(out / "reading.txt", "".join(f"{line}\n" for line in text))
    seeds = ", ".join(map(str, study.seeds))
    note = f"{note_of(study)} · seeds {seeds}"
    pictures = save(study_figure(lines, table.title, note), out / "table")
    console.print(f"{write_csv(lines, out / 'table.csv')}  {pictures[0]}")


def _report_ranks(
    table: PaperTable, study: Study, lines: Sequence[Line], out: Path, console: Console
) -> None:
    _report(table, study, lines, out, console)
    if all(line.variant != OURS for line in lines):
        (out / "ranks.csv").unlink(missing_ok=True)
        return
    found = ranks(lines, OURS)
    console.print(ranks_table(found, OURS, lines[0].headline))
    write_rows([vars(own) for own in found], out / "ranks.csv")


def _report_purity(
    table: PaperTable, study: Study, lines: Sequence[Line], out: Path, console: Console
) -> None:
    purities = []
    for setting in study.settings:
        runs = {line.variant: line.runs for line in lines if line.labels == setting.labels}
        plan = changed(study.base, setting.changes)
        purities.append(purity(setting.labels["clusters"], plan, runs))
    console.print(purity_table(purities, table.title))
    file = write_rows(purity_rows(purities), out / "table.csv")
    pictures = save(purity_figure(purities, table.title), out / "table")
    console.print(f"{file}  {pictures[0]}")


def _report_separation(
    table: PaperTable, _study: Study, lines: Sequence[Line], out: Path, console: Console
) -> None:
    rows = separation_rows([separation(line.labels, run) for line in lines for run in line.runs])
    console.print(separation_table(rows, table.title))
    console.print(write_rows(rows, out / "table.csv"))
