"""Commands that run a plan or a scenario once, and draw it: demo, run, report."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from dataclasses import replace
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from peer.cli.parsing import WebToken
from peer.errors import FederationError, UserError
from peer.metrics.headline import headline_of
from peer.metrics.verdict_text import counts_line
from peer.plan import Plan
from peer.plan.catalog import OWN
from peer.views.tracking.targets import Target
from peer.views.tracking.tracker import FederationTrackers
from simulations.cli.options import (
    Attackers,
    AttackName,
    AttackScale,
    Backend,
    ComputeDevice,
    DataSpec,
    Exact,
    Feign,
    InPrecision,
    Method,
    ModelPath,
    Models,
    Modules,
    OnDevice,
    Overwrite,
    Peers,
    PlanOrScenario,
    Precision,
    RayAddress,
    RayCores,
    RayShards,
    RayWait,
    Rounds,
    Seed,
    TaskName,
    Track,
    app,
    import_methods,
    model_option,
    plan_argument,
    ray_options,
    task_option,
    threat_of,
)

if TYPE_CHECKING:
    from simulations.running.ray_cluster import RayOptions
    from simulations.running.run import ComputeOptions
    from simulations.scenarios.run_scenario import Isolation

EQUIPMENT = "--exact, --device and --precision are for"
ATTACKERS_HINT = "a scenario says for itself who attacks, in [peers] or in a class of peers"


@app.command()
def demo(
    *,
    rounds: Annotated[int | None, typer.Option(help="Rounds to run.")] = None,
    peers: Annotated[int | None, typer.Option(help="Number of peers.")] = None,
    seed: Annotated[int | None, typer.Option(help="Seed of every random draw.")] = None,
    out: Annotated[
        Path, typer.Option(help="Run directory to write; an earlier demo in it is replaced.")
    ] = Path("runs/demo"),
    overwrite: Overwrite = False,
    show: Annotated[
        bool, typer.Option("--open/--no-open", help="Open the pictures, where there is a screen.")
    ] = True,
) -> None:
    """Eight real peers in two hidden clusters find out who is like them."""
    from simulations.experiments.demo import run_demo

    files = run_demo(out, peers=peers, rounds=rounds, seed=seed, overwrite=overwrite)
    if show and _has_screen():
        typer.launch(str(files[0].resolve()))


@app.command()
def run(
    plan: PlanOrScenario,
    *,
    method: Method = None,
    seed: Seed = None,
    rounds: Rounds = None,
    peers: Peers = None,
    backend: Annotated[
        Backend | None,
        typer.Option(
            help="A plan runs by real processes if not given, but in the laboratory with a "
            "coordinator or with options such as --data, --model or --evaluate-every. one-process "
            "is the plain reference of --exact. Scenarios run on the virtual network if not given."
        ),
    ] = None,
    netns: Annotated[
        bool,
        typer.Option("--netns", help="Scenarios: real processes, each in a network namespace."),
    ] = False,
    animate: Annotated[
        bool, typer.Option("--animate", help="Scenarios: make a GIF of the bags forming, too.")
    ] = False,
    data: DataSpec = None,
    model: ModelPath = None,
    task: TaskName = None,
    exact: Exact = False,
    device: OnDevice = ComputeDevice.CPU,
    precision: InPrecision = Precision.FLOAT32,
    evaluate_every: Annotated[
        int,
        typer.Option(min=1, help="Laboratory: evaluate in every so many rounds, and in the last."),
    ] = 1,
    modules: Modules = None,
    attack: AttackName = None,
    attackers: Attackers = 0.2,
    attack_scale: AttackScale = None,
    feign: Feign = False,
    ray: RayAddress = None,
    ray_cores: RayCores = 1,
    ray_wait: RayWait = 0,
    ray_shards: RayShards = None,
    track: Track = None,
    out: Annotated[
        Path | None, typer.Option(help="Run directory; runs/NAME-METHOD if not given.")
    ] = None,
    models: Models = None,
    overwrite: Overwrite = False,
) -> None:
    """Run a plan or a scenario on this machine, and draw it; a plan's population on many nodes."""
    from simulations.cli.scenarios import run as run_scenario
    from simulations.running.plans import simulated
    from simulations.running.run import ComputeOptions, changed
    from simulations.scenarios.spec.scenario import find, is_scenario

    import_methods(modules)
    targets = [Target.parse(text) for text in track or []]
    threat = threat_of(attack, attackers, attack_scale, feign)
    kind, task = task_option(task)
    compute = ComputeOptions(
        False, exact, device.resolved, data, model, threat, precision.value, task
    )
    plain = compute == ComputeOptions(data=data, model=model, task=task)
    usual = compute == ComputeOptions() and not modules and evaluate_every == 1
    changes = {"method": method, "seed": seed, "rounds": rounds, "n": peers, "task.kind": kind}
    changes["model"] = model_option(model)
    changes["data"] = None if data is None else OWN  # no run says that it had the plan's
    cluster = ray_options(
        ray,
        ray_cores,
        wait=ray_wait,
        gpu=device.resolved == "cuda",
        modules=modules,
        model=model,
        task=task,
    )
    if is_scenario(found := find(plan)):
        if cluster is not None:
            raise UserError("--ray is for plans", "simulate sweep runs many scenarios on Ray")
        if targets:
            raise UserError("--track is for plans", "simulate export puts a run into a tracker")
        if evaluate_every != 1:
            raise UserError("--evaluate-every is for plans, not for scenarios")
        isolation = _isolation(backend, netns=netns)
        if threat is not None:
            raise UserError("--attack is for plans", ATTACKERS_HINT)
        if isolation is not None and not plain:
            raise UserError(f"{EQUIPMENT} the virtual network", "leave out --backend")
        own = {f"plan.{key}": value for key, value in changes.items()}
        if isolation is not None:
            _check_models(models)
        run_scenario(
            found, own, out,
            compute=compute, modules=modules or [], isolation=isolation, animate=animate,
            models=models, overwrite=overwrite,
        )  # fmt: skip
        return
    chosen = plan_argument(plan)
    if backend in (Backend.VIRTUAL, Backend.DOCKER) or animate or netns:
        raise UserError(
            f"{plan} is a plan, not a scenario: there is no network to simulate",
            "docs/scenarios.md says how to make one of it",
        )
    _run_plan(
        simulated(changed(chosen, changes), "--peers 8"), backend, compute,
        modules=modules or [], usual=usual, out=out, models=models, overwrite=overwrite,
        cluster=cluster, shards=ray_shards, targets=targets, evaluate_every=evaluate_every,
    )  # fmt: skip


def _check_models(models: bool | None) -> None:
    """Raise UserError when live peers are told about their models, which they always leave."""
    if models is not None:
        raise UserError(
            "--models and --no-models are for the laboratory and the virtual network",
            "live peers always leave their models",
        )


def _isolation(backend: Backend | None, *, netns: bool) -> Isolation | None:
    """Return what a scenario is run on, None for the virtual network. Raises UserError."""
    from simulations.scenarios.run_scenario import Isolation

    if backend is Backend.ONE_PROCESS:
        raise UserError("scenarios do not run by one-process", "leave out --backend")
    if netns:
        if backend not in (None, Backend.PROCESSES):
            raise UserError("--netns is for real processes", "use --backend processes")
        return Isolation.NAMESPACES
    real = {Backend.PROCESSES: Isolation.PROCESSES, Backend.DOCKER: Isolation.CONTAINERS}
    return None if backend is None else real.get(backend)


def _run_plan(
    plan: Plan,
    backend: Backend | None,
    compute: ComputeOptions,
    *,
    modules: list[str],
    usual: bool,
    out: Path | None,
    models: bool | None,
    overwrite: bool,
    cluster: RayOptions | None,
    shards: int | None,
    targets: Sequence[Target],
    evaluate_every: int,
) -> None:
    """Run a plan, by default where it can be with that compute, and say what came of it."""
    from rich.console import Console

    from peer.storage.run_directory import SUMMARY
    from simulations.reports.report import write_report
    from simulations.reports.tables import comparison_table
    from simulations.running.divergence import tell_divergence
    from simulations.running.run import ComputeOptions

    target = out or Path("runs") / f"{plan.name}-{plan.method}"
    if backend is None:
        live = usual and not plan.traits.is_central and cluster is None
        backend = Backend.PROCESSES if live else Backend.LABORATORY
    if cluster is not None and backend is not Backend.LABORATORY:
        raise UserError("--ray is for the laboratory", "use --backend laboratory")
    if backend is Backend.PROCESSES:
        if compute != ComputeOptions(data=compute.data, model=compute.model, task=compute.task):
            raise UserError(f"--attack, {EQUIPMENT} the laboratory", "use --backend laboratory")
        if evaluate_every != 1:
            raise UserError("live peers evaluate in every round", "use --backend laboratory")
        _check_models(models)
        run = partial(_run_processes, compute=compute, modules=modules)
    else:
        compute = replace(compute, reference=backend is Backend.ONE_PROCESS)
        run = partial(
            _run_population, compute=compute, cluster=cluster, shards=shards, models=models,
            evaluate_every=evaluate_every,
        )  # fmt: skip
    with FederationTrackers(targets, target.name, plan) as trackers:
        on_row = trackers.add if targets else None
        summary = run(plan, target, overwrite=overwrite, on_row=on_row)
    Console(highlight=False).print(comparison_table([(backend.value, summary)]))
    if "attack" in summary:
        names = ", ".join(map(str, summary["attackers"]))
        print(f"Attack:   {summary['attack']} by peers {names}; all figures are of the others")
    if "verdicts" in summary:
        print(f"Verdict:  {counts_line(headline_of(plan), summary['verdicts'])}")
    print(f"Summary:  {target / SUMMARY}")
    print(f"Report:   {write_report(target)[0]}")
    tell_divergence([summary])


def _run_processes(
    plan: Plan, out: Path, *, compute: ComputeOptions, modules: Sequence[str], **options: Any
) -> dict[str, Any]:
    """Run a plan by real processes; return its summary."""
    from simulations.running.launcher import ProcessInputs
    from simulations.running.run import run_processes

    inputs = ProcessInputs(compute.data, compute.model, tuple(modules), compute.task)
    return run_processes(plan, out, inputs=inputs, **options)


def _run_population(
    plan: Plan,
    out: Path,
    *,
    compute: ComputeOptions,
    cluster: RayOptions | None,
    shards: int | None,
    **options: Any,
) -> dict[str, Any]:
    """Run a population, here or with its shards on the nodes of a cluster; return its summary."""
    from simulations.running.ray_cluster import RayCluster
    from simulations.running.ray_shards import sharded_engine
    from simulations.running.run import PopulationMaker, run_population

    if cluster is None:
        with PopulationMaker(compute) as maker:
            return run_population(plan, out, maker=maker, **options)
    with RayCluster(cluster) as ray:
        start = partial(sharded_engine, ray, compute=compute, shards=shards)
        with PopulationMaker(compute, sharded=start) as maker:
            return run_population(plan, out, maker=maker, **options)


@app.command()
def report(
    runs: Annotated[
        list[Path],
        typer.Argument(
            help="A run directory, peers' state directories, or the directory of a comparison, a "
            "sweep or a paper's table."
        ),
    ],
    out: Annotated[
        Path | None, typer.Option(help="Run directory to merge several peers' into.")
    ] = None,
    overwrite: Overwrite = False,
) -> None:
    """Write pictures, tables and a page about a run, or about many."""
    from simulations.reports.report import locate, write_report

    for file in write_report(locate(runs, out, overwrite=overwrite), animate=True):
        print(file)


class ExportKind(StrEnum):
    """What a run is exported to."""

    CSV = "csv"
    PARQUET = "parquet"
    TENSORBOARD = "tensorboard"
    MLFLOW = "mlflow"
    WANDB = "wandb"


@app.command()
def export(
    run: Annotated[Path, typer.Argument(help="Run directory.")],
    *,
    to: Annotated[ExportKind, typer.Option(help="A table, or a tracker.")],
    out: Annotated[
        str | None,
        typer.Option(help="File of a table; folder, URI or project of a tracker.", metavar="PLACE"),
    ] = None,
) -> None:
    """Write a run's metrics for other tools: a table, or a run of a tracker."""
    from peer.storage.run_directory import METRICS
    from peer.views.tracking.exports import TABLES, track_run, write_table

    if not (run / METRICS).exists():
        raise UserError(f"{run} is no run directory", "give what --out of simulate run named")
    if to.value in TABLES:
        file = Path(out) if out else run / f"metrics.{to.value}"
        print(f"wrote {write_table(run, file, to.value)} rows to {file}")
        return
    if out is None:
        raise UserError(f"where is the tracker, {to.value}?", "give --out: folder, URI or project")
    target = Target.parse(f"{to.value}:{out}")  # as a text, it has no password
    if track_run(run, [target]):
        raise FederationError(f"{target} has not taken all")
    print(f"put {run} into {target}")


@app.command()
def view(
    runs: Annotated[list[Path], typer.Argument(help="Run directories: one, or two side by side.")],
    web: Annotated[
        str, typer.Option(help="Where the page is.", metavar="HOST:PORT")
    ] = "127.0.0.1:7780",
    web_token: WebToken = None,
) -> None:
    """Show recorded or growing runs as a page: topology, bags, curves, events, every peer."""
    from peer.base.logs import configure_logging
    from peer.cli.observe import show_page
    from peer.cli.process import end_on_signal
    from peer.observing.directories import Directories
    from peer.storage.run_directory import find_runs

    found = [run for given in runs for run in (find_runs(given) or [given])]
    if len(found) > 2:
        names = ", ".join(str(run) for run in found[:6])
        raise UserError(f"{len(found)} runs, and a page shows two", f"name two of {names}")
    configure_logging("text")
    end_on_signal(show_page([Directories([run]) for run in found], web, web_token))


def _has_screen() -> bool:
    """Tell whether a picture can be shown to somebody: a terminal, and a desktop behind it."""
    desktop = sys.platform in ("darwin", "win32") or "DISPLAY" in os.environ
    return sys.stdout.isatty() and desktop
