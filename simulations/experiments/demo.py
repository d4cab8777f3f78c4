"""`simulate demo`: eight real peers find their cluster, beside three baselines."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from rich.text import Text

from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.storage.run_directory import COMPARISON, SUMMARY, read_json, write_json
from peer.text.console import Console
from simulations.reports.curves import over_rounds
from simulations.reports.report import write_report
from simulations.reports.tables import comparison_table
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.plans import shipped_plans
from simulations.running.run import Progress, changed, check_out, run_population, run_processes

BASELINES = ("local", "random", "oracle")


def demo_plan() -> Plan:
    """Return the plan that ships as plans/demo.toml."""
    return Plan.load(shipped_plans()["demo"])


def run_demo(
    out: Path,
    *,
    peers: int | None = None,
    rounds: int | None = None,
    seed: int | None = None,
    overwrite: bool = False,
) -> list[Path]:
    """Run the demo into `out`, and return the files of its report, the page first.

    An earlier demo in `out` is replaced, another finished run if told to `overwrite` it. Raises
    UserError for numbers that make no plan, FederationError when a process fails.
    """
    console = Console(highlight=False)
    plan = changed(demo_plan(), {"n": peers, "rounds": rounds, "seed": seed})
    overwrite = overwrite or read_json(out / SUMMARY).get("demo") is True
    check_out(out, overwrite=overwrite)
    clusters = plan.partition.clusters
    steps = Text(
        f"1 Deal handwritten digits to {plan.n} peers in {clusters} hidden clusters: "
        "the same images, but turned upside down in one of them.\n"
        f"2 Start {plan.n} peer processes and a bootstrap node; in {plan.rounds} rounds "
        f"each trains, and averages with those that learn alike ({plan.method}).\n"
        f"3 Compare with {', '.join(BASELINES)} on the same data, and draw the run.\n"
    )
    steps.highlight_regex(r"(?m)^\d", "bold")
    console.print(steps)
    live = run_processes(plan, out, overwrite=overwrite, extra={"demo": True})
    methods = (plan.method, *BASELINES)
    with console.status("") as status:

        def show(method: str, t: int) -> None:
            status.update(f"{method}: round {t} of {plan.rounds}")

        comparison = compare(plan, methods, out, progress=show)
        status.update("drawing")
        files = write_report(out)
    simulated = [("1 process", summary) for summary in comparison.values()]
    console.print(comparison_table([(f"{plan.n} peers", live), *simulated]))
    console.print(_agreement(live, comparison[plan.method]))
    console.print(f"Report: {files[0]}")
    return files


def compare(
    plan: Plan, methods: Sequence[str], out: Path, *, progress: Progress | None = None
) -> dict[str, dict[str, Any]]:
    """Run `plan` with other methods on the same data, by the reference; write comparison.json.

    Returns {method: its summary, with `curve`: [t, mean headline metric] of every round}.
    """
    comparison = {}
    maker = PopulationMaker(ComputeOptions(reference=True))
    for method in methods:
        rows: list[MetricRow] = []
        variant = changed(plan, {"method": method})
        with tempfile.TemporaryDirectory(prefix="panmesh-") as scratch:
            summary = run_population(
                variant, Path(scratch, "run"), maker=maker, progress=progress, on_row=rows.append
            )
        curve = zip(*over_rounds(rows, headline_of(plan)), strict=True)
        comparison[method] = {**summary, "curve": [(int(t), float(mean)) for t, mean in curve]}
    write_json(out / COMPARISON, comparison)
    return comparison


def _agreement(live: Mapping[str, Any], reference: Mapping[str, Any]) -> str:
    gap = abs(live["accuracy_mean"] - reference["accuracy_mean"])
    if gap == 0:
        return f"{live['method']}: the processes reached exactly what the one process computes."
    return f"{live['method']}: processes and one process differ by {100 * gap:.2f} points."
