"""Runs one of the papers' tables, with the data that this machine has."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Unpack

from rich.console import Console

from peer.data.loading.loading import load_dataset
from peer.errors import UserError
from peer.plan import Plan
from simulations.experiments.grid import parse_single
from simulations.experiments.paper import findings
from simulations.experiments.paper.departures import (
    by_paper_rules,
    other_departures,
    rule_departures,
)
from simulations.experiments.paper.gap import measure_gaps
from simulations.experiments.paper.gap_findings import gap_findings
from simulations.experiments.paper.headlines import HEADLINES
from simulations.experiments.paper.output import show
from simulations.experiments.paper.table import PaperTable
from simulations.experiments.paper.tables import GAP, ON_DIGITS, TABLES, paper_plan
from simulations.reports.tables import make_console
from simulations.running.maker import ComputeOptions
from simulations.running.plans import load_plan
from simulations.running.run import changed
from simulations.running.study import Line, Study, StudyOptions, StudySetting, run_studies

FULL_SEEDS = (0, 1, 2)
_FINDINGS: dict[str, Callable[[PaperTable, Study, Sequence[Line], Path], findings.Findings]] = {
    **dict.fromkeys(HEADLINES, findings.of_curves),
    "recall": partial(findings.of_curves, measures=("precision", "recall")),
    "iii": findings.of_purity,
    "cfl": findings.of_splits,
    "rivals": findings.of_ranks,
}


def run_paper(
    name: str,
    out: Path,
    *,
    full: bool = False,
    paper_rules: bool = False,
    only: Sequence[str] = (),
    seeds: Sequence[int] | None = None,
    overrides: Sequence[str] = (),
    compute: ComputeOptions,
    **options: Unpack[StudyOptions],
) -> None:
    """Run unfinished runs of a table (all with `overwrite`), print it, and write its files.

    `overrides` are texts KEY=VALUE for every run, above the table's. Settings whose data are not on
    this machine are left out, with a message; without any data they run on the embedded digits.
    `only`: names of methods and labels of settings; of each kind that it names, others are left
    out. With `paper_rules`, the papers' methods follow the papers where panmesh's defaults do not.
    The `HEADLINES` always do, and take no other data in place of theirs. Raises UserError.
    """
    if name not in TABLES:
        raise UserError(f"there is no table {name}", f"choose from {', '.join(TABLES)}")
    if name == GAP and options.get("ray"):
        raise UserError("the separation gap is measured on this machine", "leave out --ray")
    table = TABLES[name]
    console = make_console()
    is_headline = name in HEADLINES
    paper_rules |= is_headline
    if paper_rules:
        table = replace(table, changes={**table.changes, **table.with_paper_rules})
    study = _study(table, full=full, seeds=seeds, overrides=overrides)
    study = _part(by_paper_rules(study) if paper_rules else study, only)
    if not is_headline:
        study = _with_data(study, compute, console)
    plans = [cell.plan for cell in study.cells]
    compute.warn_of_idle_keys(plans, given=[parse_single(text)[0] for text in overrides])
    folder = out / "part" if only else out  # the files of the whole table stay
    if name == GAP:
        overwrite = options.get("overwrite", False)
        gaps = measure_gaps(plans, out, compute=compute, console=console, overwrite=overwrite)
        folder.mkdir(parents=True, exist_ok=True)
        found = gap_findings(gaps, table.title, folder)
    else:
        lines = run_studies([(study, compute)], out, console=console, **options)
        folder.mkdir(parents=True, exist_ok=True)
        found = _FINDINGS.get(name, findings.of_accuracy)(table, study, lines, folder)
    departures = _departures(table, plans, compute, paper_rules=paper_rules)
    lead = findings.describe(study)
    show(found, departures, folder, title=table.title, lead=lead, console=console)


def table_names() -> list[tuple[str, str, int]]:
    """Return (name, title, number of runs by default) of every table."""
    return [
        (name, table.title, len(_study(table, full=False, seeds=None, overrides=()).cells))
        for name, table in TABLES.items()
    ]


def _study(
    table: PaperTable, *, full: bool, seeds: Sequence[int] | None, overrides: Sequence[str]
) -> Study:
    forced = dict(parse_single(text) for text in overrides)
    own, variants = table.settings(full), table.variants
    forced_tables = {key.partition(".")[0] for key in forced}
    if (forced.keys() | forced_tables).intersection(table.optional):
        variants = [v for v in variants if v.changes.keys().isdisjoint(table.optional)]
    for key in forced:
        varied = len({setting.changes.get(key) for setting in own}) > 1
        if varied or any(key in variant.changes for variant in variants):
            raise UserError(f"{key} is what this table varies", "leave it out of --set")
    settings = [
        StudySetting(setting.labels, {**table.changes, **setting.changes, **forced})
        for setting in own
    ]
    base = paper_plan(full) if table.plan is None else load_plan(table.plan)
    return Study(
        base=base,
        settings=settings,
        variants=variants,
        seeds=seeds or (FULL_SEEDS if full else (base.seed,)),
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
    if compute.sources.texts.data is not None:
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


def _departures(
    table: PaperTable, plans: Sequence[Plan], compute: ComputeOptions, *, paper_rules: bool
) -> list[str]:
    of_rules = rule_departures(plans)
    if of_rules and not paper_rules:
        of_rules.append("--paper-rules runs without the departures above. Those below remain.")
    return [*of_rules, *other_departures(plans, table.setup, compute)]
