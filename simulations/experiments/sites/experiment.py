"""Runs all seeds of `simulate sites`, prints the tables, and writes the directory."""

from __future__ import annotations

import itertools
import shutil
from collections.abc import Sequence
from pathlib import Path

import tomli_w
from rich.console import Console
from rich.table import Table
from rich.text import Text

from peer.base.files.spreadsheet import csv_text
from peer.base.files.user_files import write_output
from peer.base.names import shown
from peer.errors import UserError
from peer.metrics.headline import headline_of
from peer.plan.catalog import CUSTOM
from peer.plan.methods import ALONE, AUTO
from peer.storage.run_directory import MODELS, PLAN, SUMMARY, read_json, write_json
from simulations.experiments.sites.jobs import BEST, Trial, run_trial
from simulations.experiments.sites.planning import Planned, read_sites
from simulations.experiments.sites.results import Results, verdicts_of
from simulations.experiments.sites.workers import Workers
from simulations.reports.collection import read_collection
from simulations.reports.gallery import pictures_of_collection
from simulations.reports.html import Page, write_page
from simulations.reports.latex import Sheet
from simulations.reports.partners import partner_table
from simulations.reports.report import PLOTS, save_pictures
from simulations.reports.tables import make_console
from simulations.reports.verdicts import VerdictTable
from simulations.running.divergence import tell_divergence
from simulations.running.jobs import progress_bar
from simulations.running.maker import ComputeOptions
from simulations.running.run import changed
from simulations.running.study import CELLS

SITES, PREDICTIONS, SCORES, REPORT = "sites.json", "predictions.csv", "scores.csv", "report.html"
_PRINTED_SITES = 40
_RECOMMENDED = f"For devices, {AUTO} is recommended: it also uses each site's own models."


def check_out(out: Path, *, overwrite: bool) -> None:
    """Raise UserError unless `out` is new, empty, or an experiment that may be replaced."""
    if out.exists() and not (out / SITES).is_file() and (out.is_file() or any(out.iterdir())):
        raise UserError(f"{out} exists and is not of simulate sites", "name another with --out")
    if (out / REPORT).exists() and not overwrite:
        raise UserError(
            f"{out} holds a finished experiment",
            "name another directory with --out, or replace it with --overwrite",
        )


def run_sites(
    spec: str,
    planned: Planned,
    methods: Sequence[str],
    seeds: Sequence[int],
    out: Path,
    *,
    modules: Sequence[str] = (),
    notes: Sequence[str] = (),
    model: str | None = None,
    device: str = "cpu",
) -> None:
    """Run methods and baselines on the sites of `spec` into `out`, which `check_out` has allowed.

    `modules` register methods; `notes` about the data go into the report. A pretrained `model`
    computes its features on `device`. Raises UserError.
    """
    plan, task, _ = planned
    methods = [*dict.fromkeys(name for name in methods if name != ALONE), ALONE]
    compute = ComputeOptions(
        True, data=spec, model=model, task=task if plan.task.kind == CUSTOM else None
    )
    for method in methods:
        compute.check(changed(plan, {"method": method}))
    console, results = make_console(), None
    with Workers(modules) as workers:
        for seed in seeds:
            seeded = changed(plan, {"seed": seed})
            data = read_sites(spec, seeded, task, model, device)
            dialects = [site.table.dialect for site in data.sites]
            trial = Trial(
                seeded, data.dataset().in_memory(), compute, out, results is None, dialects
            )
            if results is None:
                results = Results(trial, methods)
                print(*_introduction(planned, trial), sep="\n", flush=True)
                _begin(trial, {site.name: site.table.source for site in data.sites})
            _run(trial, methods, workers, console)
            results.add(trial, data)
            write_output(out / PREDICTIONS, csv_text(results.predictions))
            write_output(out / SCORES, csv_text(results.records()))
    assert results is not None
    if plan.n <= _PRINTED_SITES:
        _print(results.by_site([BEST, *methods[:-1]]), console)
    _print(results.by_method(), console)
    verdicts = verdicts_of(results.first)
    _report(planned, results, notes, verdicts)
    if verdicts is not None:
        print(f"\nVerdict of {plan.method}, seed {seeds[0]}: {verdicts.counts}")
    print(_RECOMMENDED if plan.method == AUTO else f"{_RECOMMENDED} Name it first in --methods.")
    print(f"\nwrote {out / REPORT}, {PREDICTIONS}, {SCORES}, {MODELS}/, and {PLAN} for live peers")
    tell_divergence([read_json(path) for path in sorted((out / CELLS).glob(f"*/{SUMMARY}"))])


def _introduction(planned: Planned, trial: Trial) -> list[str]:
    plan, data = trial.plan, trial.dataset
    classes = f"; classes: {shown(data.class_names)}" if data.class_names else ""
    inputs = f"{len(data.features or ()):,} columns become {data.shape[0]:,} inputs"
    if data.base is not None:
        inputs = f"{data.base.title} makes {data.shape[0]:,} features of the {data.base.reads}"
    return [
        f"task: {planned.task} ({planned.reason}){classes}; metric: {headline_of(plan).title}",
        f"{plan.n} sites, {len(data.train_y):,} training rows, {len(data.test_y):,} test rows; "
        f"{inputs}",
    ]


def _begin(trial: Trial, sources: dict[str, str]) -> None:
    """Remove an earlier experiment's files, and no others; write the plan."""
    out, plan = trial.out, trial.plan
    out.mkdir(parents=True, exist_ok=True)
    for name in (REPORT, PREDICTIONS, SCORES):
        (out / name).unlink(missing_ok=True)
    for name in (CELLS, MODELS, PLOTS):
        shutil.rmtree(out / name, ignore_errors=True)
    names = [plan.name_of(index) for index in range(plan.n)]
    sites = [{"index": i, "name": name, "file": sources[name]} for i, name in enumerate(names)]
    write_json(out / SITES, {"version": 1, "data": trial.compute.data, "sites": sites})
    is_folders = (trial.compute.data or "").startswith("images:")
    flags = "--data images:FOLDER" if is_folders else "--data FILE"
    if trial.compute.model is not None:
        flags += " --model hf:FOLDER" if plan.model == CUSTOM else f" --model {plan.model}"
    named = plan.model_dump(include={"method", "model", "rounds", "seed"})
    write_output(
        out / PLAN,
        "# Serve it:      bootstrap --plan plan.toml --listen HOST:PORT\n"
        f"# At each site:  peer --bootstrap HOST:PORT --index I --state DIR {flags}\n"
        f"# I is the site's place in partition.names, from 0; {SITES} lists them.\n"
        + tomli_w.dumps(named | plan.model_dump(mode="json", exclude_defaults=True)),
    )


def _run(trial: Trial, methods: Sequence[str], workers: Workers, console: Console) -> None:
    seed, count = f"seed {trial.plan.seed}", itertools.count(1)
    with progress_bar(console, None, "jobs", transient=True) as update:
        update(description=seed)

        def done(name: str, total: int) -> None:
            update(total=total, advance=1)
            if not console.is_terminal:
                print(f"{seed}, job {next(count)} of {total}: {name}", flush=True)

        run_trial(trial, methods, workers, done)


def _print(sheet: Sheet, console: Console) -> None:
    table = Table(box=None, pad_edge=False)
    for place, heading in enumerate(sheet.headings):
        left = place < len(sheet.labels)
        table.add_column(Text(heading), justify="left" if left else "right", overflow="fold")
    for texts, figures in sheet.lines():
        table.add_row(*map(Text, texts), *(Text(own, "bold" * best) for own, best in figures))
    console.print("", table, Text(sheet.caption, "dim"))


def _report(
    planned: Planned, results: Results, notes: Sequence[str], verdicts: VerdictTable | None
) -> None:
    trial = results.first
    out, plan, data = trial.out, trial.plan, trial.dataset
    (out / PLOTS).mkdir(exist_ok=True)
    _, pictures = save_pictures(out, pictures_of_collection(read_collection(out)))
    facts = {
        "sites": plan.n, "training rows": len(data.train_y), "test rows": len(data.test_y),
        "inputs": data.shape[0], "rounds": plan.rounds, "seeds": len(results.chosen),
    }  # fmt: skip
    of_images = data.base is not None and data.base.reads == "images"
    predicted = "the classes of images" if of_images else f"column {shown(data.labels)}"
    page = Page(
        title=f"{out.resolve().name}: {plan.n} sites predict {predicted}",
        lead=_introduction(planned, trial)[0],
        notes=[],
        facts=[(name, f"{value:,}") for name, value in facts.items()],
        sheet=results.by_method(),
        by_site=results.by_site(dict.fromkeys([BEST, *results.metrics])),
        partners=[partner_table(trial.folder(name), name) for name in results.methods[:-1]],
        verdicts=verdicts,
        pictures=pictures,
        files=[
            ("notes on the data", "\n".join(notes) or "none"),
            (PLAN, (out / PLAN).read_text("utf-8")),
        ],
    )
    write_page(page, out / REPORT)
