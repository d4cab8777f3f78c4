"""`simulate report`: figures, tables and a page about a directory.

That is a run directory, the state directories of its peers, or the directory of a comparison, a
sweep or a paper's table. In it, `plots/` has the pictures, `rounds.csv`, `report.tex` and, of many
runs, `report.csv` the tables, and `report.html` everything.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import fmean
from typing import Any

from peer.base.files.atomic import write_atomically
from peer.errors import UserError
from peer.metrics import app_text, group_text
from peer.metrics.bag_groups import shows_bag_groups
from peer.metrics.curves import Line, curves_of, rounds_sentence
from peer.metrics.formatting import human_bytes
from peer.metrics.found_groups import has_planted_groups
from peer.metrics.headline import Headline, headline_in, headline_of, scores_in
from peer.metrics.remedy import remedy_lines
from peer.metrics.rows import MetricRow
from peer.observing.run_groups import summary_entry
from peer.plan import Plan
from peer.plan.periods import OPEN
from peer.storage.run_directory import (
    INTERRUPTED,
    PLAN,
    SUMMARY,
    find_runs,
    read_json,
    read_plan,
    write_json,
)
from peer.storage.runs.merging import merge
from peer.storage.runs.rows import read_metrics, read_topology
from peer.storage.runs.summary import summarise
from peer.views.curves import curves_figure
from simulations.reports.collection import is_collection, read_collection, setting_name
from simulations.reports.curves import Measure, over_rounds
from simulations.reports.devices import as_run, is_open, notes_of
from simulations.reports.figures.bags import animate_bags
from simulations.reports.figures.style import describe_partition, save
from simulations.reports.gallery import Drawn, pictures_of_collection, pictures_of_run, shown
from simulations.reports.groups import bag_groups_of, groups_among, groups_section
from simulations.reports.html import PLOTS, SITES_PAGE, Page, Picture, write_page
from simulations.reports.latex import Sheet, latex, run_sheet, study_sheet
from simulations.reports.outcome import best_result, result_in
from simulations.reports.partners import has_partners, partner_table
from simulations.reports.tables import write_csv, write_rows
from simulations.reports.verdicts import verdict_table
from simulations.running.run import SITES, check_out
from simulations.scenarios.spec.scenario import SCENARIO

REPORT, PAGE = "report", "report.html"
ROUNDS = "rounds.csv"
MEASURES: tuple[Measure, ...] = ("accuracy", "loss", "precision", "recall", "payload_received")
_OF_PARTNERS = frozenset({"heatmap", "similarity", "topology", "evolution", "averaging", "bags"})
"""The pictures in which partners look like kin. Averaging also makes their models alike."""


def locate(paths: Sequence[Path], out: Path | None, *, overwrite: bool = False) -> Path:
    """Return the directory to report on; several peers' directories are merged into `out`.

    Raises UserError when a path holds no run, several runs are given without `out`, or that holds a
    finished run that it was not told to `overwrite`.
    """
    if len(paths) == 1 and is_collection(paths[0]):
        return paths[0]
    runs = [run for path in paths for run in find_runs(path)]
    if len(runs) == 1:
        return runs[0]
    if out is None:
        raise UserError(
            f"{len(runs)} peers' directories must be merged into a run directory",
            "name it with --out DIR",
        )
    if out.resolve() in [run.resolve() for run in runs]:
        raise UserError(f"--out {out} is one of the runs to merge", "name another directory")
    check_out(out, overwrite=overwrite)
    # The first one's plan is kept, and a device that left early lacks later names and rounds.
    summary = merge(sorted(runs, key=_news, reverse=True), out)
    summary |= summary_entry(groups_among(runs))
    if summary["finished"] < summary["peers"]:
        summary[INTERRUPTED] = True  # to be merged again
    write_json(out / SUMMARY, summary)
    return out


def _news(run: Path) -> tuple[int, int]:
    """Return how many names and rounds the plan of a run directory knows."""
    plan = read_plan(run)
    return sum(map(bool, plan.devices)), plan.last


def write_report(path: Path, *, animate: bool = False) -> list[Path]:
    """Write the report of a directory into it, and return the files, the page first.

    With `animate` the report of a run has a GIF of its bags forming, if it has bags. Raises
    UserError when nothing in the directory is a run, or no round was finished in it.
    """
    (path / PLOTS).mkdir(exist_ok=True)
    return _report_collection(path) if is_collection(path) else _report_run(path, animate)


def _report_run(run: Path, animate: bool) -> list[Path]:
    stated, rows, topology = read_plan(run), read_metrics(run), read_topology(run)
    if not rows:
        raise UserError(f"no round was finished in {run}")
    plan = as_run(stated, rows, topology)
    files, pictures = save_pictures(run, pictures_of_run(run, plan, rows, topology))
    if animate and any(row.bag for row in topology):
        gif = animate_bags(plan, *shown(plan, rows, topology), run / PLOTS / "bags.gif")
        caption = "The bags over the rounds, as in the pictures of the rounds."
        pictures.append(Picture(gif, "The bags forming", caption))
        files.append(gif)
    sheet = run_sheet(plan, rows)
    summary = read_json(run / SUMMARY)
    last = max(row.t for row in rows)
    notes = notes_of(stated, rows)
    # A device that went on keeps the summary of an earlier end.
    if stated.until is not None and last < stated.last:
        summary = {}
    is_finished = bool(summary) and not summary.get(INTERRUPTED)
    if stated.until != OPEN and not is_finished:
        notes.append(f"The run was not finished: round {last} of {stated.last} is its last so far.")
    if not summary:
        summary = summarise(stated, rows, topology, wall_s=rows[-1].time - rows[0].time)
    notes += app_text.summary_lines(summary)
    if "by_app" in summary:
        notes.append("The Flower app has set the rate, batches and epochs, whatever the plan says.")
    if attackers := sorted({row.index for row in rows if row.attacker}):
        names = ", ".join(map(str, attackers))
        notes.append(f"Peers {names} attack ({summary.get('attack', '')}); figures are of others.")
    found = groups_among([run])
    formed = bag_groups_of(run) if found is None and shows_bag_groups(stated) else None
    verdicts = verdict_table(stated, rows, topology)
    line = Line(plan.method, curves_of(rows), plan)
    page = Page(
        curves=curves_figure([line], headline_of(plan), plan.name_of),
        on_rounds=[*filter(None, [rounds_sentence(line, headline_of(plan))])],
        title=f"{plan.name}: {plan.method}",
        opening=replace(result_in(run), is_finished=is_finished).sentence,
        lead=_lead(plan),
        notes=notes,
        facts=_facts(stated, summary),
        verdicts=verdicts,
        advice=remedy_lines(stated, verdicts.verdicts) if verdicts else (),
        sheet=sheet,
        groups=groups_section(plan, formed or found),
        has_bag_groups=formed is not None,
        pictures=_without_chance([stated], pictures),
        partners=[partner_table(run, plan.method, found)] if has_partners(plan) else [],
        files=[(name, (run / name).read_text("utf-8")) for name in (PLAN, SCENARIO, SUMMARY)
               if (run / name).exists()],
    )  # fmt: skip
    labels = {"method": plan.method}
    return [
        write_page(page, run / PAGE),
        _write_rounds([(labels, [rows])], run / ROUNDS, [headline_of(plan)]),
        _write_latex(sheet, run),
        *files,
    ]


def _report_collection(path: Path) -> list[Path]:
    collection = read_collection(path)
    files, pictures = save_pictures(path, pictures_of_collection(collection))
    sheet = study_sheet(collection)
    notes = []
    if collection.unfinished:
        notes.append(f"Runs that are not finished, and left out: {collection.unfinished}.")
    first = collection.runs[0]
    plan = first.plan
    # Other settings may have other sites, so one answer cannot stand for them.
    is_one_setting = not any(group.labels for group in collection.groups)
    firsts = (group.runs[0].folder for group in collection.groups)
    found = groups_among(firsts) if is_one_setting else None
    page = Page(
        title=collection.name,
        opening=best_result(collection).sentence,
        lead=_lead(plan, several=True),
        notes=notes,
        facts=[
            ("runs", str(len(collection.runs))),
            ("methods", str(len({run.plan.method for run in collection.runs}))),
            ("seeds", str(len({run.plan.seed for run in collection.runs}))),
            ("peers", str(plan.n)),
            ("rounds", str(plan.rounds)),
        ],
        sheet=sheet,
        groups=groups_section(plan, found) if found else "",
        pictures=_without_chance([run.plan for run in collection.runs], pictures),
        files=[
            (f"{PLAN} of {first.folder.name}", (first.folder / PLAN).read_text("utf-8")),
            ("all runs", "\n".join(run.folder.name for run in collection.runs)),
        ],
        collection=True,
        partners=[
            partner_table(
                group.runs[0].folder, f"{group.name} {setting_name(group.labels)}".strip(), found
            )
            for group in collection.groups
            if has_partners(group.runs[0].plan)
        ],
    )
    lines = [group.line for group in collection.groups]
    told = [
        ({**group.labels, "method": group.name}, [run.rows for run in group.runs])
        for group in collection.groups
    ]
    return [
        _write_unless_of_sites(page, path),
        write_csv(lines, path / f"{REPORT}.csv"),
        _write_rounds(told, path / ROUNDS, [run.headline for run in collection.runs]),
        _write_latex(sheet, path),
        *files,
    ]


def _write_unless_of_sites(page: Page, path: Path) -> Path:
    """Write the page of many runs. That of `simulate sites` says more: it stays, or is restored."""
    if (path / SITES_PAGE).is_file() and not (path / PAGE).exists():
        write_atomically(path / PAGE, (path / SITES_PAGE).read_bytes())
    if (path / SITES).is_file() and (path / PAGE).is_file():
        return path / PAGE
    return write_page(page, path / PAGE)


def save_pictures(path: Path, drawn: Iterator[Drawn]) -> tuple[list[Path], list[Picture]]:
    """Write pictures, and return all files and what a page shows of them."""
    files: list[Path] = []
    pictures = []
    for own in drawn:
        written = save(own.figure, path / PLOTS / own.name)
        files += written
        pictures.append(Picture(written[0], own.heading, own.caption))
    return files, pictures


def _without_chance(plans: Sequence[Plan], pictures: Sequence[Picture]) -> Sequence[Picture]:
    """Return the pictures for a page. Without planted groups, a pattern of partners or a split may
    be chance: it gets a caution, and where nobody knows the truth, it stays in `plots/`."""
    if any(map(has_planted_groups, plans)):
        return pictures
    if not any(plan.knows_clusters for plan in plans):
        pictures = [picture for picture in pictures if picture.name not in _OF_PARTNERS]
    return [
        replace(picture, caption=f"{picture.caption} {group_text.MAY_BE_CHANCE}")
        if picture.name in _OF_PARTNERS or picture.name == "clustering"
        else picture
        for picture in pictures
    ]


def _lead(plan: Plan, *, several: bool = False) -> str:
    parts = [
        plan.data,
        describe_partition(plan),
        plan.model,
        f"{plan.n} peers",
        f"{plan.rounds} rounds",
    ]
    return " · ".join(parts if several else [plan.method, *parts, f"seed {plan.seed}"])


def _facts(plan: Plan, summary: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return what matters most of a summary, as texts; what it does not have is left out."""
    headline, (mean, worst) = headline_in(summary), scores_in(summary)
    mark = app_text.mark(summary.get("by_app"))
    clusters = summary["clusters_found"] if has_planted_groups(plan) else None
    told = [
        (f"{headline.title}, mean over peers", headline.format(mean) + mark),
        (f"{headline.title}, worst peer", headline.format(worst)),
        ("clusters found", str(clusters or "-")),
        ("payload sent", human_bytes(summary["bytes_sent"])),
        ("peers with rows", str(summary["peers"]))
        if plan.until == OPEN
        else ("peers that finished", f"{summary['finished']} of {plan.n or summary['peers']}"),
        ("time that the rows span" if is_open(plan) else "wall time", f"{summary['wall_s']:.0f} s"),
    ]
    if summary.get("perplexity") is not None:
        told.insert(0, ("perplexity", f"{summary['perplexity']:.1f}"))
    if "virtual_s" in summary:
        told.append(("virtual time", f"{summary['virtual_s']:.0f} s"))
    return [(name, text) for name, text in told if text != "-"]


def _write_rounds(
    groups: Sequence[tuple[Mapping[str, str], Sequence[Sequence[MetricRow]]]],
    path: Path,
    headlines: Sequence[Headline],
) -> Path:
    """Write the means over peers (and seeds) of every round as CSV, and return `path`."""
    measures: dict[str, Measure | Headline] = {
        own.name: own for own in headlines if own.name not in MEASURES
    }
    measures |= {name: name for name in MEASURES}
    lines = []
    for labels, runs in groups:
        values: dict[int, dict[str, list[float]]] = {}
        for run in runs:
            rows = [row for row in run if not row.attacker]
            for t in {row.t for row in rows}:
                values.setdefault(t, {name: [] for name in measures})
            for name, measure in measures.items():
                for place, mean in zip(*over_rounds(rows, measure), strict=True):
                    values[int(place)][name].append(mean)
        for t, by_name in sorted(values.items()):
            means = {name: fmean(seeds) if seeds else None for name, seeds in by_name.items()}
            lines.append({**labels, "round": t, **means})
    return write_rows(lines, path)


def _write_latex(sheet: Sheet, folder: Path) -> Path:
    path = folder / f"{REPORT}.tex"
    write_atomically(path, latex(sheet))
    return path
