"""Commands that run a plan or a scenario once, and draw it: demo, run, report."""

from __future__ import annotations

import sys
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from peer.cli.parsing import WebToken
from peer.errors import FederationError, UserError
from peer.system.abilities import has_desktop
from peer.text.terminal import print
from peer.views.tracking.targets import Target
from simulations.cli.options import (
    AttackFlags,
    Backend,
    ComputeFlags,
    Overwrite,
    Peers,
    PlanOrScenario,
    RayFlags,
    Rounds,
    Track,
    app,
    plan_argument,
)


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
    """Run a small demonstration: eight peers in two hidden groups find who has similar data."""
    from simulations.experiments.demo import run_demo
    from simulations.running.jobs import on_ctrl_c
    from simulations.running.run import kept_in

    with on_ctrl_c(lambda: kept_in(out)):
        files = run_demo(out, peers=peers, rounds=rounds, seed=seed, overwrite=overwrite)
    if show and _has_screen():
        typer.launch(str(files[0].resolve()))


@app.command()
def run(
    plan: PlanOrScenario = None,
    *,
    method: Annotated[str | None, typer.Option(help="Method, instead of the plan's.")] = None,
    seed: Annotated[int | None, typer.Option(help="Seed, instead of the plan's.")] = None,
    rounds: Rounds = None,
    peers: Peers = None,
    backend: Annotated[
        Backend | None,
        typer.Option(
            help="What runs the peers. By default a plan runs as processes, or in the laboratory "
            "if it has a coordinator or options such as --data, --model or --evaluate-every. A "
            "scenario runs on the virtual network; the laboratory runs its graph without time. "
            "one-process is a slow reference for --exact."
        ),
    ] = None,
    netns: Annotated[
        bool,
        typer.Option("--netns", help="Scenarios: real processes, each in a network namespace."),
    ] = False,
    animate: Annotated[
        bool, typer.Option("--animate", help="Scenarios: also animate who learns with whom.")
    ] = False,
    flags: ComputeFlags,
    attack: AttackFlags,
    evaluate_every: Annotated[
        int,
        typer.Option(
            min=1, help="Laboratory and scenarios: evaluate every N rounds, and in the last."
        ),
    ] = 1,
    cluster: RayFlags,
    ray_shards: Annotated[
        int | None,
        typer.Option(
            min=1,
            help="With --ray: parts to split the peers into; one per node if not given.",
            rich_help_panel="Several machines",
        ),
    ] = None,
    track: Track = None,
    out: Annotated[
        Path | None, typer.Option(help="Run directory; runs/NAME-METHOD if not given.")
    ] = None,
    models: Annotated[
        bool | None,
        typer.Option(
            "--models/--no-models",
            help="Laboratory and virtual network: save every peer's final model; by default only "
            "in runs of up to 100 peers.",
        ),
    ] = None,
    overwrite: Overwrite = False,
) -> None:
    """Run a plan or a scenario, and write its report."""
    from simulations.cli.flower_plans import default_plan, with_app

    compute, changes = flags.resolve(attack)
    changes |= {"method": method, "seed": seed, "rounds": rounds, "n": peers}
    targets = [Target.parse(text) for text in track or []]
    runs_here = backend is not Backend.PROCESSES
    if plan is None:  # an app's dry run need not wait for the imports below
        changes = with_app(default_plan(compute), changes, compute, method, runs_here=runs_here)

    from simulations.cli import runs
    from simulations.running.plans import simulated
    from simulations.running.run import changed
    from simulations.scenarios.spec.scenario import find, is_scenario, load

    request = runs.RunRequest(backend, compute, flags.modules or [], out, models, overwrite)
    ray = cluster.options(compute, flags.modules)
    if plan is not None and is_scenario(found := find(plan)):
        if ray is not None:
            raise UserError("--ray is for plans", "simulate sweep runs many scenarios on Ray")
        if targets:
            raise UserError("--track is for plans", "simulate export puts a run into a tracker")
        isolation = runs.isolation_of(request, netns=netns)
        scenario = load(found)
        changes = with_app(scenario.plan, changes, compute, method or scenario.plan.method)
        scenario = scenario.changed({f"plan.{key}": value for key, value in changes.items()})
        runs.run_one_scenario(
            scenario, request, isolation, animate=animate, evaluate_every=evaluate_every
        )
        return
    chosen = default_plan(compute) if plan is None else plan_argument(plan)
    if backend in (Backend.VIRTUAL, Backend.DOCKER) or animate or netns:
        raise UserError(
            f"{plan or chosen.name} is a plan, not a scenario: there is no network to simulate",
            'the manual\'s "Scenarios" says how to make one of it',
        )
    if plan is not None:
        changes = with_app(chosen, changes, compute, method, runs_here=runs_here)
    runs.run_plan(
        simulated(changed(chosen, changes), "--peers 8"), request,
        cluster=ray, shards=ray_shards, targets=targets, evaluate_every=evaluate_every,
    )  # fmt: skip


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
        Path | None, typer.Option(help="Run directory to merge several peers' directories into.")
    ] = None,
    overwrite: Overwrite = False,
) -> None:
    """Write pictures, tables and a page about a run, or about many."""
    from simulations.reports.report import locate, write_report

    for file in write_report(locate(runs, out, overwrite=overwrite), animate=True):
        print(file)


_LISTED_RUNS = 20


class ExportKind(StrEnum):
    """What a run is exported to."""

    CSV = "csv"
    PARQUET = "parquet"
    TENSORBOARD = "tensorboard"
    MLFLOW = "mlflow"
    WANDB = "wandb"


@app.command()
def export(
    run: Annotated[Path, typer.Argument(help="A run directory, or a folder with several.")],
    *,
    to: Annotated[ExportKind, typer.Option(help="A table, or a tracker.")],
    out: Annotated[
        str | None,
        typer.Option(help="File of a table; folder, URI or project of a tracker.", metavar="PLACE"),
    ] = None,
) -> None:
    """Write the metrics of a folder's runs for other tools: a table, or runs of a tracker."""
    from peer.views.tracking.exports import TABLES, track_run, write_table
    from simulations.running.folders import runs_within

    runs = runs_within(run)
    if to.value in TABLES:
        file = Path(out) if out else run / f"metrics.{to.value}"
        print(f"wrote {write_table(runs, file, to.value)} rows to {file}")
        return
    if out is None:
        raise UserError(f"where is the tracker, {to.value}?", "give --out: folder, URI or project")
    target = Target.parse(f"{to.value}:{out}")  # as a text, it has no password
    for folder in runs:
        if track_run(folder, [target]):
            raise FederationError(f"{target} has not received the whole run")
        print(f"put {folder} into {target}")


@app.command()
def view(
    runs: Annotated[
        list[Path],
        typer.Argument(help="Run directories: one, or two side by side. Or a folder with several."),
    ],
    web: Annotated[
        str, typer.Option(help="Address of the page.", metavar="HOST:PORT")
    ] = "127.0.0.1:7780",
    web_token: WebToken = None,
) -> None:
    """Serve a web page about finished or running runs: scores, and who learns with whom."""
    from peer.base.logs import configure_logging
    from peer.cli.observe import show_page
    from peer.cli.process import end_on_signal
    from peer.observing.directories import Directories
    from simulations.running.folders import runs_within

    if len(runs) > 2:
        raise UserError(f"{len(runs)} runs, and a page shows two", "name one or two")
    within = [*map(runs_within, runs)]
    on_page = within[0][:2] if len(runs) == 1 else [of_folder[0] for of_folder in within]
    if others := [str(run) for of_folder in within for run in of_folder if run not in on_page]:
        print(f"showing {' and '.join(map(str, on_page))}; to see others, name one or two of them:")
        print("\n".join(f"  {run}" for run in others[:_LISTED_RUNS]), flush=True)
    configure_logging("text")
    end_on_signal(show_page([Directories([run]) for run in on_page], web, web_token))


def _has_screen() -> bool:
    """Tell whether a picture can be shown to somebody: a terminal, and a desktop behind it."""
    return sys.stdout.isatty() and has_desktop()
