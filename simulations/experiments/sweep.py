"""`simulate sweep`: every combination of a scenario's keys, several runs at a time.

Each run is a process with one thread and a run directory of its own. An interrupted sweep continues
where it was; an extended one runs what is new.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from rich.table import Table

from peer.errors import UserError
from peer.metrics import app_text
from peer.metrics.formatting import human_bytes, ratio
from peer.metrics.headline import common_headline, headline_in, scores_in
from peer.plan.methods import ALONE
from peer.storage.run_directory import SUMMARY, read_json
from peer.system.limits import cores
from peer.text.console import Console
from simulations.engine.common_samples import has_own_tests
from simulations.experiments.grid import Grid, combinations
from simulations.reports.tables import ALL_SAMPLES, samples_column, terminal_table, write_rows
from simulations.running.fingerprints import fingerprint
from simulations.running.maker import ComputeOptions
from simulations.running.ray_cluster import RayOptions
from simulations.running.reuse import Wanted
from simulations.running.runner import run_jobs
from simulations.running.study import CELLS, OVER_SAMPLES, check_collection, line_of, remark_on
from simulations.running.study_runs import make_runs
from simulations.scenarios.run_scenario import check_virtual
from simulations.scenarios.scenario_task import ScenarioTask
from simulations.scenarios.spec.scenario import Scenario

COLUMNS = (
    "accuracy_mean", "accuracy_worst", "precision", "recall", "bytes_received", "virtual_s",
    "wall_s",
)  # fmt: skip
"""Figures of a summary that the table has."""
AGREEMENT = ("common_mean", "common_worst", "consensus_distance", "spectral_gap")
"""Further figures, which not every run has."""
BELOW_LOCAL = "below_local"
USUAL_OPTIONS = ComputeOptions()


@dataclass(frozen=True, kw_only=True)
class SweepCell(ScenarioTask):
    """One run of a sweep. `labels` are the values of the varied keys, as written."""

    labels: Mapping[str, str]

    @property
    def wanted(self) -> Wanted:
        """What a finished run must be made of. The folder's name has the rest of the scenario."""
        wanted = super().wanted
        if not self.reads_graph_file:
            return wanted
        graphs = [
            (graph.is_directed(), [*graph.nodes.data()], [*graph.edges.data()])
            for graph in self.scenario.graphs
        ]
        return replace(wanted, further={**wanted.further, "the graph": fingerprint(repr(graphs))})

    @property
    def reads_graph_file(self) -> bool:
        """Whether its graph is in a file, which the scenario only names."""
        topology = self.scenario.topology
        shapes = getattr(topology, "graphs", [topology])
        return any(getattr(shape, "file", None) for shape in shapes)


def make_cells(
    scenario: Scenario,
    grid: Grid,
    out: Path,
    *,
    compute: ComputeOptions = USUAL_OPTIONS,
    evaluate_every: int | None = None,
    home: Path = Path(),
) -> list[SweepCell]:
    """Return every combination; relative paths are in the folder `home`.

    Peers are evaluated in every `evaluate_every`-th round (by default a fiftieth of all) and in the
    last. Raises UserError when a combination makes no scenario.
    """
    cells = []
    for labels, changes in combinations(grid):
        varied = scenario.changed(changes, home)
        label = compute.label(varied.plan)
        name = "-".join(filter(None, (varied.plan.method, varied.digest, label)))
        folder = out / CELLS / name
        every = evaluate_every or max(1, varied.plan.rounds // 50)
        cells.append(SweepCell(varied.plan, folder, compute, every, scenario=varied, labels=labels))
    return cells


def run_sweep(
    cells: Sequence[SweepCell],
    out: Path,
    *,
    processes: int | None = None,
    overwrite: bool = False,
    console: Console | None = None,
    ray: RayOptions | None = None,
    modules: Sequence[str] = (),
) -> list[tuple[SweepCell, dict[str, Any]]]:
    """Run unfinished runs (all with `overwrite`), one a core, and return all summaries.

    With `ray` they run on its cluster. `modules` register methods and metrics. A terminal shows
    progress and time left. Raises UserError when a cell cannot be run or a finished run is of other
    inputs, and else as `run_jobs` does; finished runs stay.
    """
    for cell in cells:
        check_virtual(cell.scenario, cell.compute)
        if ray and cell.reads_graph_file:
            raise UserError(
                "topology.file: nodes of a Ray cluster do not have this file",
                'write the links into the scenario: kind = "edges", edges = [[0, 1], ...]',
            )
    check_collection(out)
    run = partial(run_jobs, workers=processes or cores(), modules=modules, isolated=True, ray=ray)
    make_runs(cells, out, overwrite=overwrite, console=console or Console(), run=run)
    return [(cell, read_json(cell.folder / SUMMARY)) for cell in cells]


def with_baseline(
    results: Sequence[tuple[SweepCell, dict[str, Any]]],
) -> list[tuple[SweepCell, dict[str, Any]]]:
    """Add to each summary how many peers do worse than in the run of `local` of its setting."""

    def setting(cell: SweepCell) -> tuple[str, ...]:
        return tuple(value for key, value in cell.labels.items() if key != "plan.method")

    alone = {setting(cell): cell.folder for cell, _ in results if cell.plan.method == ALONE}
    compared = []
    for cell, summary in results:
        line = line_of(cell.labels, summary["method"], [cell.folder], [alone[setting(cell)]])
        below = "-" if line.below_local is None else round(line.below_local)
        compared.append((cell, summary | {BELOW_LOCAL: below}))
    return compared


def sweep_table(results: Sequence[tuple[SweepCell, Mapping[str, Any]]]) -> Table:
    """Return the runs as a table for a terminal."""
    headline = common_headline(headline_in(summary) for _, summary in results)
    worse = "< local" if headline.maximise else "worse than local"
    tests_differ = any(has_own_tests(cell.plan) for cell, _ in results)
    summaries = [summary for _, summary in results]
    scores = [(scores_in(summary)[0], summary.get(OVER_SAMPLES)) for summary in summaries]
    column = samples_column(scores, headline.format)
    figures = [
        {
            "score": headline.format(scores_in(summary)[0]) + app_text.mark(summary.get("by_app")),
            ALL_SAMPLES: over_samples,
            "worst": headline.format(scores_in(summary)[1]),
            "common": headline.format(summary.get("common_mean")) if tests_differ else "-",
            worse: str(summary.get(BELOW_LOCAL, "-")),
            "prec.": ratio(summary["precision"]),
            "recall": ratio(summary["recall"]),
            "payload": human_bytes(summary["bytes_received"]),
            "virtual s": f"{summary['virtual_s']:.1f}",
            "seconds": f"{summary['wall_s']:.1f}",
        }
        for summary, over_samples in zip(summaries, column, strict=True)
    ]
    return terminal_table([cell.labels for cell, _ in results], figures, headline.title)


def write_csv(results: Sequence[tuple[SweepCell, Mapping[str, Any]]], path: Path) -> Path:
    """Write the runs as CSV, figures at full precision, and return `path`."""
    scored = any(not headline_in(summary).is_accuracy for _, summary in results)
    has_remarks = any(remark_on([summary]) for _, summary in results)
    rows = []
    for cell, summary in results:
        row: dict[str, object] = {**cell.labels}
        if scored:
            mean, worst = scores_in(summary)
            row |= {"metric": headline_in(summary).name, "score_mean": mean, "score_worst": worst}
        row |= {name: summary[name] for name in COLUMNS} | {"run": cell.folder.name}
        row |= {key: summary[key] for key in (BELOW_LOCAL, "by_app") if key in summary}
        row |= {name: summary.get(name) for name in AGREEMENT}
        if has_remarks:
            row["remark"] = remark_on([summary])
        row[OVER_SAMPLES] = summary.get(OVER_SAMPLES)
        rows.append(row)
    return write_rows(rows, path)
