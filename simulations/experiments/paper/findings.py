"""What the finished runs of a paper's table come to. Each function also writes its rows as CSV."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from rich.table import Table
from sklearn.metrics import adjusted_rand_score

from peer.storage.run_directory import read_plan
from peer.storage.runs.rows import final_rows, read_metrics
from peer.text.figures import Figure
from simulations.experiments.paper.claims import reading
from simulations.experiments.paper.table import PaperTable
from simulations.experiments.paper.tables import OURS
from simulations.reports.curves import Measure
from simulations.reports.figures.cfl_splits import attempts_of, splits_of
from simulations.reports.figures.studies import study_figure
from simulations.reports.figures.study_curves import curves_figure
from simulations.reports.purity import purity, purity_figure, purity_rows, purity_table
from simulations.reports.ranks import ranks, ranks_table
from simulations.reports.tables import empty_table, study_table, write_csv, write_rows
from simulations.running.run import changed
from simulations.running.study import Line, Study, note_of

CSV = "table.csv"
SPLITS = "splits.csv"


@dataclass(frozen=True)
class Findings:
    """Tables, the main one first; a figure; and a line for each claim that could be judged."""

    tables: Sequence[Table]
    figure: Figure | None = None
    reading: Sequence[str] = ()


def describe(study: Study) -> str:
    """Return in a line what all runs of a study have in common, and their seeds."""
    word = "seed" if len(study.seeds) == 1 else "seeds"
    return f"{note_of(study)} · {word} {', '.join(map(str, study.seeds))}"


def of_accuracy(table: PaperTable, study: Study, lines: Sequence[Line], out: Path) -> Findings:
    """Return the methods' scores, and which of the table's claims they show."""
    write_csv(lines, out / CSV)
    figure = study_figure(lines, table.title, describe(study))
    return Findings([study_table(lines, table.title)], figure, reading(table.claims, lines))


def of_curves(
    table: PaperTable,
    study: Study,
    lines: Sequence[Line],
    out: Path,
    measures: Sequence[Measure] = ("accuracy",),
) -> Findings:
    """Return the scores of a single setting, drawn over the rounds, and any splits of CFL."""
    write_csv(lines, out / CSV)
    tables = [study_table(lines, table.title)]
    splitting = {variant.name for variant in study.variants if variant.method == "cfl"}
    splits = [
        separation_row({"method": line.variant}, run)
        for line in lines
        if line.variant in splitting
        for run in line.runs
    ]
    if splits:
        write_rows(splits, out / SPLITS)
        tables.append(_table_of(splits, "When the clusters came apart"))
    figure = curves_figure(lines, table.title, describe(study), measures)
    return Findings(tables, figure, reading(table.claims, lines))


def of_ranks(table: PaperTable, study: Study, lines: Sequence[Line], out: Path) -> Findings:
    """Return the methods' scores, and their ranks if our own method has run."""
    findings = of_accuracy(table, study, lines, out)
    if all(line.variant != OURS for line in lines):
        (out / "ranks.csv").unlink(missing_ok=True)
        return findings
    found = ranks(lines, OURS)
    write_rows([vars(rank) for rank in found], out / "ranks.csv")
    return replace(findings, tables=[*findings.tables, ranks_table(found, OURS, lines[0].headline)])


def of_purity(table: PaperTable, study: Study, lines: Sequence[Line], out: Path) -> Findings:
    """Return the share of peers with only true neighbours, in theory and in the runs."""
    purities = []
    for setting in study.settings:
        runs = {line.variant: line.runs for line in lines if line.labels == setting.labels}
        plan = changed(study.base, setting.changes)
        purities.append(purity(setting.labels["clusters"], plan, runs))
    write_rows(purity_rows(purities), out / CSV)
    return Findings([purity_table(purities, table.title)], purity_figure(purities, table.title))


def of_splits(table: PaperTable, _study: Study, lines: Sequence[Line], out: Path) -> Findings:
    """Return when each run of CFL split, and whether it found the true clusters."""
    rows = [separation_row(line.labels, run) for line in lines for run in line.runs]
    write_rows(rows, out / CSV)
    return Findings([_table_of(rows, table.title)])


def _table_of(rows: Sequence[Mapping[str, str]], title: str) -> Table:
    table = empty_table(rows[0], [], title)
    for row in rows:
        table.add_row(*row.values())
    return table


def separation_row(labels: Mapping[str, str], run: Path) -> dict[str, str]:
    """Return how the run of CFL in a directory ended, as texts by column, after the `labels`.

    The adjusted Rand index is 1 when the clusters found are the true ones.
    """
    plan, rows = read_plan(run), read_metrics(run)
    splits = splits_of(attempts_of(rows))
    last = final_rows(rows)
    true = [plan.cluster_of(i) for i in range(plan.n)]
    rand = float(adjusted_rand_score(true, [row.notes["node"] for row in last]))
    rounds_after = max(row.t for row in last) - max(splits, default=0)
    return {
        **labels,
        "seed": str(plan.seed),
        "splits in rounds": ", ".join(map(str, splits)) or "-",
        "rounds after": str(rounds_after),
        "adjusted Rand": f"{rand:.3f}",
        "as it should": "yes" if rand == 1 and len(splits) < plan.partition.clusters else "NO",
    }
