"""Runs one plan or scenario, or a sweep, for the commands, and prints the outcome.

It loads torch and matplotlib, so the commands import it only when they run something.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from peer.base.files.atomic import write_atomically
from peer.base.logs import warn_once
from peer.errors import UserError
from peer.metrics import app_text
from peer.metrics.formatting import human_bytes
from peer.metrics.headline import Headline, headline_in, headline_of
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_text import summary_lines
from peer.plan import Plan
from peer.storage.run_directory import SUMMARY
from peer.text.console import Console
from peer.text.terminal import print
from peer.views.tracking.targets import Target
from peer.views.tracking.tracker import FederationTrackers
from simulations.cli.options import Backend
from simulations.engine.common_samples import has_own_tests
from simulations.experiments.grid import parse_grid
from simulations.experiments.sweep import (
    make_cells,
    run_sweep,
    sweep_table,
    with_baseline,
    write_csv,
)
from simulations.reports.report import write_report
from simulations.reports.tables import comparison_table, make_console, remark_lines
from simulations.reports.topology_text import common_test, measure_lines
from simulations.running.checkpoints import discard_checkpoint
from simulations.running.divergence import tell_divergence
from simulations.running.jobs import on_ctrl_c, progress_bar
from simulations.running.launcher import ProcessInputs
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.ray_cluster import RayCluster, RayOptions
from simulations.running.ray_whole_run import needs_one_node, run_on_one_node
from simulations.running.reuse import StudyFolder, Wanted
from simulations.running.run import changed, check_out, kept_in, run_population, run_processes
from simulations.running.study import remark_on
from simulations.scenarios.laboratory import beyond_laboratory
from simulations.scenarios.run_scenario import Isolation, refuse_threat, run_real, run_scenario
from simulations.scenarios.spec.scenario import Scenario, load, shipped
from simulations.scenarios.spec.topology import describe_topology

_LABORATORY_FLAGS = "--exact, --device and --precision"
PARTITIONS = {Isolation.NAMESPACES: "nftables", Isolation.CONTAINERS: "Docker's networks"}
"""What enforces partitions where they are not emulated."""
OVERRUN = 0.02
"""Share of a run by which trainings may take too long before it is worth a word."""


@dataclass(frozen=True)
class RunRequest:
    """The flags of `simulate run` that plans and scenarios share; None where one is not given."""

    backend: Backend | None
    compute: ComputeOptions
    modules: Sequence[str]
    out: Path | None
    models: bool | None
    overwrite: bool

    @property
    def inputs(self) -> ProcessInputs:
        """What live peers get beside the plan."""
        return ProcessInputs(sources=self.compute.sources, modules=tuple(self.modules))

    @property
    def suits_live_peers(self) -> bool:
        """Whether `compute` names nothing but what live peers can be given, too."""
        return self.compute == ComputeOptions(sources=self.compute.sources)

    def refuse_models(self) -> None:
        """Raise UserError if --models or --no-models is given, which live peers do not take."""
        if self.models is not None:
            raise UserError(
                "--models and --no-models are for the laboratory and the virtual network",
                "live peers always leave their models",
            )


def run_plan(
    plan: Plan,
    request: RunRequest,
    *,
    cluster: RayOptions | None,
    shards: int | None,
    targets: Sequence[Target],
    evaluate_every: int,
) -> None:
    """Run a plan, print its summary, and write its report. Raises UserError."""
    out = request.out or Path("runs") / f"{plan.name}-{plan.method}"
    request = replace(request, compute=request.compute.with_measure(plan))
    backend, compute = request.backend, request.compute
    plan = with_logged_metric(plan, compute)
    if backend is None:
        usual = compute == ComputeOptions() and not request.modules and evaluate_every == 1
        live = usual and not plan.traits.is_central and cluster is None
        backend = Backend.PROCESSES if live else Backend.LABORATORY
    if cluster is not None and backend is not Backend.LABORATORY:
        raise UserError("--ray is for the laboratory", "use --backend laboratory")
    if cluster is not None and (shards or 1) > 1 and needs_one_node(plan, compute):
        raise UserError(
            "with this code or plan, all peers of a run are trained in one process",
            "leave out --ray-shards; simulate compare spreads whole runs over a cluster",
        )
    if backend is Backend.PROCESSES:
        if not request.suits_live_peers:
            problem = f"--attack, {_LABORATORY_FLAGS} are for the laboratory"
            raise UserError(problem, "use --backend laboratory")
        if evaluate_every != 1:
            raise UserError("live peers evaluate in every round", "use --backend laboratory")
        request.refuse_models()
    compute.warn_of_idle_keys([plan])
    console = Console(highlight=False)
    with on_ctrl_c(partial(kept_in, out)), ExitStack() as stack:
        trackers = stack.enter_context(FederationTrackers(targets, out.name, plan))
        if backend is Backend.PROCESSES:
            run = partial(run_processes, inputs=request.inputs)
        else:
            compute = replace(compute, reference=backend is Backend.ONE_PROCESS)
            laboratory = _laboratory(plan, compute, cluster, shards, stack)
            bar = progress_bar(console, plan.last, "rounds", what=plan.method, transient=True)
            update = stack.enter_context(bar)
            run = partial(
                laboratory, models=request.models, evaluate_every=evaluate_every,
                progress=lambda _, t: update(completed=t),
            )  # fmt: skip
        on_row = trackers.add if targets else None
        summary = run(plan, out, overwrite=request.overwrite, on_row=on_row)
    console.print(comparison_table([(backend.value, summary)]))
    if "attack" in summary:
        names = ", ".join(map(str, summary["attackers"]))
        print(f"Attack:   {summary['attack']} by peers {names}; all figures are of the others")
    _conclude(summary, headline_of(plan), out)


def _laboratory(
    plan: Plan,
    compute: ComputeOptions,
    cluster: RayOptions | None,
    shards: int | None,
    stack: ExitStack,
) -> Callable[..., dict[str, Any]]:
    """Return what runs a population: here, on one node, or in shards. `stack` ends its parts."""
    sharded = None
    if cluster is not None:
        if needs_one_node(plan, compute):
            return partial(run_on_one_node, ray=cluster, compute=compute)
        from simulations.running.ray_shards import sharded_engine  # it imports torch

        ray = stack.enter_context(RayCluster(cluster, compute.sources))
        sharded = partial(sharded_engine, ray, compute=compute, shards=shards)
    maker = stack.enter_context(PopulationMaker(compute, sharded=sharded))
    return partial(run_population if sharded else _run_or_resume, maker=maker)


def _run_or_resume(
    plan: Plan, out: Path, *, maker: PopulationMaker, overwrite: bool, **options: Any
) -> dict[str, Any]:
    """Do what `run_population` does, from a checkpoint of the same inputs unless `overwrite`."""
    compute = maker.compute
    compute.check(plan)
    check_out(out, overwrite=overwrite)
    if overwrite:
        discard_checkpoint(out)
    # A study has these options in the names of its folders.
    further = {"options": f"{compute.label(plan)} {compute.reference} {options['evaluate_every']}"}
    inputs = StudyFolder(out, compute, overwrite=overwrite).fingerprint_of(Wanted(plan, further))
    return run_population(plan, out, maker=maker, overwrite=overwrite, inputs=inputs, **options)


def with_logged_metric(plan: Plan, compute: ComputeOptions) -> Plan:
    """Return the plan with the `measure_changes` of some options. Raises UserError."""
    changes = compute.measure_changes(plan)
    return changed(plan, changes) if changes else plan


def _with_logged_metric(scenario: Scenario, compute: ComputeOptions) -> Scenario:
    changes = {f"plan.{key}": own for key, own in compute.measure_changes(scenario.plan).items()}
    return scenario.changed(changes) if changes else scenario


def _warn_of_idle_keys(scenarios: Sequence[Scenario], compute: ComputeOptions) -> None:
    written = [load(entry.path).plan for entry in shipped() if entry.name == scenarios[0].name]
    compute.warn_of_idle_keys([scenario.plan for scenario in scenarios], written=written)


def isolation_of(request: RunRequest, *, netns: bool) -> Isolation | None:
    """Return the kind of real peers that run a scenario, None for simulated ones.

    Raises UserError for flags that do not go with a scenario, or with real peers.
    """
    backend = request.backend
    if backend is Backend.ONE_PROCESS:
        raise UserError("scenarios do not run by one-process", "leave out --backend")
    if netns and backend not in (None, Backend.PROCESSES):
        raise UserError("--netns is for real processes", "use --backend processes")
    refuse_threat(request.compute)
    if not netns and backend not in (Backend.PROCESSES, Backend.DOCKER):
        return None
    if not request.suits_live_peers:
        raise UserError(f"{_LABORATORY_FLAGS} are for the virtual network", "leave out --backend")
    request.refuse_models()
    if netns:
        return Isolation.NAMESPACES
    return Isolation.CONTAINERS if backend is Backend.DOCKER else Isolation.PROCESSES


def run_one_scenario(
    scenario: Scenario,
    request: RunRequest,
    isolation: Isolation | None,
    *,
    animate: bool,
    evaluate_every: int = 1,
) -> None:
    """Run a scenario as `isolation_of` has chosen, print its summary, and write its report."""
    out = request.out or Path("runs") / f"{scenario.name}-{scenario.plan.method}"
    request = replace(request, compute=request.compute.with_measure(scenario.plan))
    scenario = _with_logged_metric(scenario, request.compute)
    _warn_of_idle_keys([scenario], request.compute)
    console = Console(highlight=False)
    console.print(f"{scenario.name}: {describe_topology(scenario.graphs)}", markup=False)
    in_laboratory = request.backend is Backend.LABORATORY and _suits_laboratory(scenario)
    is_virtual = isolation is None and not in_laboratory
    rows = scenario.plan.rounds * scenario.plan.n
    with on_ctrl_c(partial(kept_in, out)), progress_bar(console, rows) as update:
        has_begun = False

        def present(count: int) -> None:
            if not has_begun:
                update(description=f"{count} of {scenario.plan.n} peers present")

        def show(row: MetricRow) -> None:
            nonlocal has_begun
            has_begun = True
            passed = f"{row.time:.1f} virtual s" if is_virtual else f"round {row.t}"
            update(advance=1, description=passed)

        if isolation is None:
            simulate = partial(run_scenario, in_laboratory=in_laboratory)
            run = partial(simulate, compute=request.compute, models=request.models)
        else:
            run = partial(run_real, isolation=isolation, inputs=request.inputs, on_present=present)
        summary = run(
            scenario, out, evaluate_every=evaluate_every, progress=show, overwrite=request.overwrite
        )
    simulator = "laboratory" if in_laboratory else "virtual network"
    console.print(comparison_table([(isolation.value if isolation else simulator, summary)]))
    print(*measure_lines(scenario, summary, out), sep="\n")
    console.print(_account(summary, isolation))
    _conclude(summary, headline_in(summary), out, animate=animate)


def _suits_laboratory(scenario: Scenario) -> bool:
    """Tell whether the laboratory can run a scenario, and warn if it cannot."""
    if (cause := beyond_laboratory(scenario)) is not None:
        warn_once(f"the laboratory cannot run {cause}: this scenario runs on the virtual network")
        return False
    return True


def _conclude(
    summary: Mapping[str, Any], headline: Headline, out: Path, *, animate: bool = False
) -> None:
    """Print a run's verdict and its files, and write its report."""
    over_samples = summary.get("score_over_samples")
    as_in_table = headline.format(summary.get("score_mean"))
    if over_samples is not None and headline.format(over_samples) != as_in_table:
        print(f"Over all test samples: {headline.text(over_samples)}; over peers: {as_in_table}")
    if "verdicts" in summary:
        print(*summary_lines(headline, summary["verdicts"]), sep="\n")
    for line in app_text.summary_lines(summary):
        print(line)
    print(f"Summary:  {out / SUMMARY}")
    with on_ctrl_c(partial(kept_in, out)):
        print(f"Report:   {write_report(out, animate=animate)[0]}")
    tell_divergence([summary])


def _account(summary: Mapping[str, Any], isolation: Isolation | None) -> str:
    """Say how long a run took and what it moved."""
    moved = f"sent {human_bytes(summary['bytes_sent'])}"
    left_out = f"left out {summary['missing']} times"
    if "virtual_s" in summary:
        lost = human_bytes(summary["bytes_lost"])
        return f"Virtual time: {summary['virtual_s']:.1f} s; {moved}, lost {lost}; {left_out}"
    if "real_s" not in summary:
        return f"Without time or a network: {moved}"
    emulated = ", ".join(summary["emulated"])
    text = f"Time: {summary['real_s']:.1f} s; {moved}; {left_out}\nEmulated: {emulated}"
    if "bandwidth" not in summary["emulated"]:
        text += "; the kernel (tc tbf) limits bandwidth"
    if isolation in PARTITIONS:
        text += f"; partitions are made by {PARTITIONS[isolation]}"
    if summary["overrun_s"] > OVERRUN * summary["real_s"]:
        text += (
            f"\nThis machine is too slow for the scenario: one peer trained for "
            f"{summary['overrun_s']:.1f} s more than its device would. simulate calibrate says "
            "which speed it can keep to"
        )
    return text


def sweep(
    scenario: Scenario,
    grid: Sequence[str],
    out: Path | None,
    *,
    home: Path,
    compute: ComputeOptions,
    modules: Sequence[str],
    evaluate_every: int | None = None,
    baseline: bool = False,
    processes: int | None = None,
    overwrite: bool,
    ray: RayOptions | None = None,
) -> None:
    """Run every combination of the values of some keys, print a table, and write it as CSV.

    `home` is the folder of the scenario's file. With `baseline`, the grid has the method `local`.
    """
    out = out or Path("runs") / f"{scenario.name}-sweep"
    compute = compute.with_measure(scenario.plan)
    scenario = _with_logged_metric(scenario, compute)
    cells = make_cells(
        scenario, parse_grid(grid), out, compute=compute, evaluate_every=evaluate_every, home=home
    )
    _warn_of_idle_keys([cell.scenario for cell in cells], compute)
    console = make_console()
    results = run_sweep(
        cells,
        out,
        modules=modules,
        processes=processes,
        overwrite=overwrite,
        console=console,
        ray=ray,
    )
    if baseline:
        results = with_baseline(results)
    console.print(sweep_table(results))
    if any(app_text.mark(summary.get("by_app")) for _, summary in results):
        print(app_text.OPTIMISTIC)
    for line in remark_lines((summary["method"], remark_on([summary])) for _, summary in results):
        print(line)
    plans = [cell.plan for cell, summary in results if summary.get("common_mean") is not None]
    for text in sorted({common_test(plan) for plan in plans if has_own_tests(plan)}):
        print(f"common: on {text}. The other scores are on each peer's own test set.")
    write_atomically(out / "scenario.toml", scenario.to_toml())
    print(write_csv(results, out / "sweep.csv"))
    print(f"Report:   {write_report(out)[0]}")
    tell_divergence([summary for _, summary in results])
