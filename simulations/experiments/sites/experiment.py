"""Runs all seeds of `simulate sites`, prints the tables, and writes the directory."""

from __future__ import annotations

import shutil
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import tomli_w
from rich.console import Console
from rich.table import Table
from rich.text import Text

from peer.base.files.spreadsheet import csv_text
from peer.base.files.user_files import write_output
from peer.base.names import shown
from peer.data.loading.checks.notes import INFLATING
from peer.learning.build import tell_of_limits
from peer.metrics import group_text
from peer.metrics.found_groups import FoundGroups
from peer.metrics.headline import headline_of, positive_of
from peer.metrics.verdict_figures import count_verdicts
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.plan.methods import ALONE, AUTO
from peer.plan.tables.data import Encoding
from peer.storage.run_directory import MODELS, PLAN, SUMMARY, read_json, write_json
from peer.views.status_text import verdict_parts
from simulations.experiments.sites.jobs import BEST, Trial, run_trial
from simulations.experiments.sites.planning import (
    REPORT,
    SCORES,
    Planned,
    read_sites,
    with_public_ranges,
    with_sums,
)
from simulations.experiments.sites.planning import check_out as check_out  # noqa: PLC0414
from simulations.experiments.sites.results import Results, verdicts_of
from simulations.experiments.sites.workers import Workers
from simulations.reports.groups import groups_among, groups_section, named_groups
from simulations.reports.html import PLOTS, SITES_PAGE, Page, write_page
from simulations.reports.latex import Sheet
from simulations.reports.partners import has_partners, partner_table
from simulations.reports.sizes import scores_by_size
from simulations.reports.tables import make_console
from simulations.reports.verdicts import VerdictTable
from simulations.running.divergence import tell_divergence
from simulations.running.jobs import progress_bar
from simulations.running.maker import ComputeOptions
from simulations.running.run import SITES, changed
from simulations.running.study import CELLS

PREDICTIONS, VERDICTS = "predictions.csv", "verdicts.json"
GROUPS = "groups.json"
_PRINTED_SITES = 40
_PRINTED_MEMBERS = 6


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
    sums: bool | None = None,
    groups: bool = True,
    workers: Workers | None = None,
) -> None:
    """Run methods and baselines on the sites of `spec` into `out`, which `check_out` has allowed.

    `modules` register methods; `notes` about the data go into the report. A pretrained `model`
    computes its features on `device`. `sums` is final.sums, if the user has set it. With `groups`,
    the methods that have sums look for groups. `workers` that were started beforehand save time.
    Raises UserError.
    """
    plan, task, _ = planned
    # A trial derives each method's plan from this one, and drops the key where it has no effect.
    plan = changed(plan, {"final.groups": groups})
    methods = [*dict.fromkeys(name for name in methods if name != ALONE), ALONE]
    compute = ComputeOptions(
        True, data=spec, model=model, task=task if plan.task.kind == CUSTOM else None
    )
    for method in methods:
        compute.check(changed(plan, {"method": method}))
    console, results = make_console(), None

    def done(_job: str, of_a_seed: int) -> None:
        update(total=of_a_seed * len(seeds), advance=1)

    with workers or Workers(modules) as pool, ExitStack() as stack:
        for seed in seeds:
            seeded = with_public_ranges(changed(plan, {"seed": seed}), spec, task, model, device)
            data = read_sites(spec, seeded, task, model, device)
            dialects = [site.table.dialect for site in data.sites]
            trial = Trial(
                seeded, data.dataset().in_memory(), compute, out, results is None, dialects, sums
            )
            if results is None:
                results = Results(trial, methods)
                print(*_introduction(planned, trial), sep="\n", flush=True)
                most = max(len(site.train) for site in data.sites)
                tell_of_limits(seeded, trial.dataset, most, task)
                _begin(trial, {site.name: site.table.source for site in data.sites})
                bar = progress_bar(console, None, "steps", what="training", transient=True)
                update = stack.enter_context(bar)
            run_trial(trial, methods, pool, done)
            results.add(trial, data)
            write_output(out / PREDICTIONS, csv_text(results.predictions))
            write_output(out / SCORES, csv_text(results.records()))
    assert results is not None
    found = {name: verdicts_of(results, name) for name in methods[:-1] or methods}
    tables = {name: table for name, table in found.items() if table is not None}
    advice = _conclude(results, tables, console) if tables else []
    if plan.n <= _PRINTED_SITES and not tables:
        _print(results.by_site(methods), console)
    _print(results.by_method(), console)
    for name, text in results.explanations():
        console.print(Text(f"{name} {text}.", "dim"))
    found_groups = _tell_groups(results)
    if advice:
        print("", *advice, sep="\n")
    _report(planned, results, notes, tables.get(plan.method), advice, groups=found_groups)
    for doubt in _doubts(notes):
        print(f"\n{doubt}")
    files = [PREDICTIONS, SCORES, *([VERDICTS] if tables else []), GROUPS, f"{MODELS}/"]
    print(f"\nwrote {out / REPORT}, {', '.join(files)}, and {PLAN} for live peers")
    tell_divergence([read_json(path) for path in sorted((out / CELLS).glob(f"*/{SUMMARY}"))])


def _doubts(notes: Sequence[str]) -> list[str]:
    """Return the notes on the data that must stand beside the verdict, since it may be false."""
    found = [note for note in notes if INFLATING.search(note)]
    return [f"The scores and the verdict may be too good. {note}" for note in found[:3]]


def _conclude(results: Results, tables: Mapping[str, VerdictTable], console: Console) -> list[str]:
    """Print the verdicts of the plan's method, write those of all, and return a recommendation."""
    plan, figures = results.first.plan, dict[str, Any]()
    for method, table in tables.items():
        sites = [{"site": plan.name_of(own.index), **own.to_json()} for own in table.verdicts]
        figures[method] = count_verdicts(own.verdict for own in table.verdicts) | {"sites": sites}
    best = recommended({method: own["verdicts"] for method, own in figures.items()})
    facts = {"version": 1, "seed": plan.seed, "metric": results.headline.name, "recommended": best}
    write_json(results.first.out / VERDICTS, facts | {"methods": figures})
    table, titles = tables[plan.method], {"peer": "site", "score": results.headline.title}
    print(f"\n{plan.method} against each site alone, seed {plan.seed}", *table.overall, sep="\n")
    if plan.n <= _PRINTED_SITES:
        pooled = dict(enumerate(results.scores(results.first.pooled)))
        console.print("", *verdict_parts(plan, table.verdicts, titles, {}, pooled), sep="\n")
    elif table.warnings:
        print(*table.warnings, sep="\n")
    if best is None:
        untried = "" if AUTO in tables else f" Try --methods {AUTO}, which also uses their models."
        return [f"No method has shown a gain over the sites alone.{untried}"]
    first = "" if best == plan.method else f" Name it first in --methods to get its {PLAN}."
    advice = [f"For devices, {best} is recommended: it beat the sites alone.{first}"]
    if "from_sums" in figures[best]["verdicts"] and not plan.by_sums:
        advice.append("Its plan has models from sums. --set final.sums=false shows what they add.")
    return advice


def _tell_groups(results: Results) -> FoundGroups | None:
    """Print and write the groups of the first seed. All methods with sums find the same."""
    trial = results.first
    plan = trial.plan
    found = groups_among(map(trial.folder, results.methods))
    write_json(trial.out / GROUPS, {"version": 1, "seed": plan.seed} | named_groups(plan, found))
    if found is not None:
        print("", *group_text.lines(plan, found, _PRINTED_MEMBERS), sep="\n")
    return found


def recommended(counts: Mapping[str, Mapping[str, Any]]) -> str | None:
    """Return the method with the largest gain of the federation, by the `verdicts` of each. One
    that loses at half of the sites has not won."""
    won = {
        method: own["federation"]["change"]
        for method, own in counts.items()
        if own["federation"]
        and own["federation"]["outcome"] == "gain"
        and 2 * own["loss"] < own["peers"]
    }
    return min(won, key=won.__getitem__, default=None)


def _introduction(planned: Planned, trial: Trial) -> list[str]:
    plan, data = trial.plan, trial.dataset
    classes = f"; classes: {shown(data.class_names)}" if data.class_names else ""
    if (positive := positive_of(plan, data.class_names)) is not None:
        classes += f"; positive: {positive}" + " (--positive names another)" * (
            not plan.table.positive
        )
    inputs = f"{len(data.features or ()):,} columns become {data.shape[0]:,} inputs"
    if data.base is not None:
        inputs = f"{data.base.title} makes {data.shape[0]:,} features of the {data.base.reads}"
    return [
        f"task: {planned.task} ({planned.reason}){classes}; metric: {headline_of(plan).title}",
        f"{plan.n} sites, {len(data.train_y):,} training rows, {len(data.test_y):,} test rows; "
        f"{inputs}",
        *_what_leaves(planned.plan),
    ]


def _what_leaves(plan: Plan) -> list[str]:
    if not plan.by_sums:
        return []
    lines = ["only masked sums leave a site"]
    if plan.finds_groups:
        lines[0] += "; members also learn who is in which group, and each group's totals"
    lines.append(
        "on devices, each site's scores and verdict would stay there; only a simulation shows them"
    )
    if plan.epsilon:
        unit = "subject" if plan.table.subject else "row"
        lines.append(
            f"the sums have noise for epsilon = {plan.epsilon:g} and delta = "
            f"{plan.privacy.delta:g}, for one {unit}; the exported models have none"
        )
    if plan.epsilon and plan.encoding == Encoding():
        lines.append(
            "ranges and the names of categories and classes are taken from these tables, and are "
            f"treated as public; {PLAN} lists them"
        )
    return lines


def _begin(trial: Trial, sources: dict[str, str]) -> None:
    """Remove an earlier experiment's files, and no others; write the plan."""
    out = trial.out
    plan = with_sums(trial.plan, trial.plan.final.sums)
    out.mkdir(parents=True, exist_ok=True)
    for name in (REPORT, SITES_PAGE, PREDICTIONS, SCORES, VERDICTS, GROUPS):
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


def _print(sheet: Sheet, console: Console) -> None:
    table = Table(box=None, pad_edge=False)
    for place, heading in enumerate(sheet.headings):
        left = place < len(sheet.labels)
        table.add_column(Text(heading), justify="left" if left else "right", overflow="fold")
    table.columns[0].no_wrap = sheet.headings[0] == "method"  # a site's name may be very long
    for texts, figures in sheet.lines():
        table.add_row(*map(Text, texts), *(Text(own, "bold" * best) for own, best in figures))
    console.print("", table, Text(sheet.caption, "dim"))


def _report(
    planned: Planned,
    results: Results,
    notes: Sequence[str],
    verdicts: VerdictTable | None,
    advice: Sequence[str],
    *,
    groups: FoundGroups | None,
) -> None:
    trial = results.first
    out, plan, data = trial.out, trial.plan, trial.dataset
    # The curves of the rounds are left to `simulate report`: they are of the bare networks.
    models = {"alone": BEST, "federated": plan.method, "pooled": trial.pooled}
    models = models if verdicts else {"alone": ALONE, "federated": plan.method}
    scores = {name: results.scores(method) for name, method in models.items()}
    seeds = f" with seed {plan.seed}; the tables below have means over all seeds"
    above = f'"Federated" is the method {plan.method}{seeds * (len(results.chosen) > 1)}.'
    facts = {
        "sites": plan.n, "training rows": len(data.train_y), "test rows": len(data.test_y),
        "inputs": data.shape[0], "rounds": plan.rounds, "seeds": len(results.chosen),
    }  # fmt: skip
    of_images = data.base is not None and data.base.reads == "images"
    predicted = "the classes of images" if of_images else f"column {shown(data.labels)}"
    page = Page(
        title=f"{out.resolve().name}: {plan.n} sites predict {predicted}",
        lead=_introduction(planned, trial)[0],
        notes=[
            *_doubts(notes),
            *(f"{line[0].upper()}{line[1:]}." for line in _what_leaves(planned.plan)),
        ],
        facts=[(name, f"{value:,}") for name, value in facts.items()],
        sheet=results.by_method(),
        by_site=results.by_site(dict.fromkeys([*models.values(), *results.metrics])),
        partners=[
            partner_table(trial.folder(name), name, groups)
            for name in results.methods
            if has_partners(trial.plan_of(name))
        ],
        verdicts=verdicts,
        advice=[above, *advice],
        groups=groups_section(planned.plan, groups),
        groups_answer=group_text.headline(planned.plan, groups) if groups else "",
        by_size=scores_by_size(plan, results.headline, results.sizes[0], scores),
        methods=results.explanations(),
        pictures=[],
        files=[
            ("notes on the data", "\n".join(notes) or "none"),
            (PLAN, (out / PLAN).read_text("utf-8")),
        ],
    )
    write_page(page, out / SITES_PAGE)
    write_page(page, out / REPORT)
