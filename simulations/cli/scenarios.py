"""What `simulate` does with scenarios: run, show, list, sweep."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rich.console import Console

from peer.base.files.atomic import write_atomically
from peer.metrics.formatting import human_bytes
from peer.metrics.headline import headline_in
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_text import counts_line
from peer.plan import Plan
from peer.storage.run_directory import SUMMARY
from simulations.experiments.grid import parse_grid
from simulations.experiments.sweep import run_sweep, sweep_table, write_csv
from simulations.reports.figures.style import save
from simulations.reports.report import write_report
from simulations.reports.tables import comparison_table, make_console
from simulations.running.divergence import tell_divergence
from simulations.running.jobs import progress_bar
from simulations.running.launcher import ProcessInputs
from simulations.running.plans import shipped_plans
from simulations.running.run import ComputeOptions
from simulations.scenarios.run_scenario import Isolation, run_real, run_scenario
from simulations.scenarios.run_scenario import calibrate as measure_speeds
from simulations.scenarios.spec.scenario import Scenario, load, shipped
from simulations.scenarios.spec.topology import describe_graph

if TYPE_CHECKING:
    from simulations.running.ray_cluster import RayOptions

PARTITIONS = {Isolation.NAMESPACES: "nftables'", Isolation.CONTAINERS: "Docker's networks"}
"""Whose the partitions are, where they are not emulated."""
OVERRUN = 0.02
"""Share of a run by which trainings may take too long before it is worth a word."""


def run(
    path: Path,
    changes: Mapping[str, Any],
    out: Path | None,
    *,
    compute: ComputeOptions,
    modules: Sequence[str],
    isolation: Isolation | None,
    animate: bool,
    models: bool | None,
    overwrite: bool,
) -> None:
    """Run the scenario of a file, print its summary, and draw it.

    `isolation`: the kind of real peers, None for the virtual network, which keeps `models` or not.
    """
    scenario = load(path).changed(changes)
    out = out or Path("runs") / f"{scenario.name}-{scenario.plan.method}"
    console = Console(highlight=False)
    console.print(f"{scenario.name}: {describe_graph(scenario.graph)}")
    with progress_bar(console, scenario.plan.rounds * scenario.plan.n) as update:

        def show(row: MetricRow) -> None:
            update(advance=1, description=_passed(row, virtual=isolation is None))

        if isolation is None:
            summary = run_scenario(
                scenario, out, compute=compute, progress=show, models=models,
                overwrite=overwrite,
            )  # fmt: skip
        else:
            inputs = ProcessInputs(compute.data, compute.model, tuple(modules), compute.task)
            summary = run_real(
                scenario,
                out,
                isolation=isolation,
                inputs=inputs,
                progress=show,
                overwrite=overwrite,
            )
    where = "virtual network" if isolation is None else isolation.value
    console.print(comparison_table([(where, summary)]))
    console.print(_account(summary, isolation))
    if "verdicts" in summary:
        print(f"Verdict:  {counts_line(headline_in(summary), summary['verdicts'])}")
    print(f"Summary:  {out / SUMMARY}")
    print(f"Report:   {write_report(out, animate=animate)[0]}")
    tell_divergence([summary])


def calibrate(path: Path, changes: Mapping[str, Any]) -> None:
    """Say how fast the peers of a scenario train on this machine."""
    scenario = load(path).changed(changes)
    speeds = measure_speeds(scenario)
    print(
        f"{scenario.plan.n} peers train {speeds.median:.0f} samples a second each (median), the "
        f"slowest {speeds.slowest:.0f}\nReal processes keep to peers.speed up to about "
        f"{speeds.slowest / 2:.2g}"
    )


def _passed(row: MetricRow, *, virtual: bool) -> str:
    return f"{row.time:.1f} virtual s" if virtual else f"round {row.t}"


def _account(summary: Mapping[str, Any], isolation: Isolation | None) -> str:
    """Say how long a run took and what it moved."""
    moved = f"sent {human_bytes(summary['bytes_sent'])}"
    left_out = f"left out {summary['missing']} times"
    if "virtual_s" in summary:
        lost = human_bytes(summary["bytes_lost"])
        return f"Virtual time: {summary['virtual_s']:.1f} s; {moved}, lost {lost}; {left_out}"
    emulated = ", ".join(summary["emulated"])
    text = f"Time: {summary['real_s']:.1f} s; {moved}; {left_out}\nEmulated: {emulated}"
    if "bandwidth" not in summary["emulated"]:
        text += "; bandwidth is tbf's"
    if isolation in PARTITIONS:
        text += f"; partitions are {PARTITIONS[isolation]}"
    if summary["overrun_s"] > OVERRUN * summary["real_s"]:
        text += (
            f"\nThis machine is too slow for the scenario: one peer trained for "
            f"{summary['overrun_s']:.1f} s more than its device would. simulate calibrate says "
            "which speed it can keep to"
        )
    return text


def show(path: Path, out: Path | None) -> None:
    """Draw the topology and the script of a scenario before anything runs."""
    from simulations.reports.figures.timelines import scenario_figure, tell

    scenario = load(path)
    print(f"{scenario.name}: {scenario.claim}" if scenario.claim else scenario.name)
    plan = scenario.plan
    print(f"{plan.method}, {plan.data}, {plan.partition.label}, {plan.rounds} rounds")
    print(f"{scenario.topology.kind}: {describe_graph(scenario.graph)}")
    for event in sorted(scenario.script, key=lambda own: (own.round or 0, own.second or 0.0)):
        when = f"round {event.round}" if event.round is not None else f"second {event.second:g}"
        print(f"{when:<12} {tell(event)}")
    stem = out.with_suffix("") if out is not None else Path("runs") / f"{scenario.name}-scenario"
    stem.parent.mkdir(parents=True, exist_ok=True)
    for picture in save(scenario_figure(scenario), stem):
        print(picture)


def listing() -> None:
    """Say which scenarios and plans come with panmesh."""
    for own in shipped():
        print(f"{own.name:<24} {own.claim}")
    for name, path in shipped_plans().items():
        plan = Plan.load(path)
        told = f"{plan.method}, {plan.data}, {plan.partition.label}, {plan.model}"
        print(f"{name:<24} A plan: {told}, {plan.n} peers, {plan.rounds} rounds")


def sweep(
    path: Path,
    grid: Sequence[str],
    changes: Mapping[str, Any],
    out: Path | None,
    *,
    processes: int | None,
    overwrite: bool,
    ray: RayOptions | None = None,
) -> None:
    """Run every combination of the values of some keys, print a table, and write it as CSV."""
    scenario: Scenario = load(path).changed(changes)
    out = out or Path("runs") / f"{scenario.name}-sweep"
    console = make_console()
    results = run_sweep(
        scenario, parse_grid(grid), out,
        processes=processes, overwrite=overwrite, console=console, ray=ray,
    )  # fmt: skip
    console.print(sweep_table(results))
    write_atomically(out / "scenario.toml", scenario.to_toml())
    print(write_csv(results, out / "sweep.csv"))
    print(f"Report:   {write_report(out)[0]}")
    tell_divergence([summary for _, summary in results])
