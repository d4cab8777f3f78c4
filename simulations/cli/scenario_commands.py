"""Commands for scenarios alone: show, calibrate, list, sweep."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from simulations.cli.options import (
    Again,
    Peers,
    RayAddress,
    RayCores,
    RayWait,
    Rounds,
    ScenarioFile,
    app,
    ray_options,
)


@app.command()
def show(
    scenario: ScenarioFile,
    *,
    out: Annotated[
        Path | None, typer.Option(help="Picture to write; runs/NAME-scenario.png if not given.")
    ] = None,
) -> None:
    """Draw a scenario's topology and script before anything runs."""
    from simulations.cli.scenarios import show as show_scenario
    from simulations.scenarios.spec.scenario import find

    show_scenario(find(scenario), out)


@app.command()
def calibrate(scenario: ScenarioFile, *, peers: Peers = None) -> None:
    """Measure how fast a scenario's peers train here, all at a time: what peers.speed may be."""
    from simulations.cli.scenarios import calibrate as calibrate_scenario
    from simulations.scenarios.spec.scenario import find

    calibrate_scenario(find(scenario), {"plan.n": peers})


@app.command("list")
def list_scenarios() -> None:
    """Say which scenarios and plans there are, and what each shows."""
    from simulations.cli.scenarios import listing

    listing()


@app.command()
def sweep(
    scenario: ScenarioFile,
    *,
    grid: Annotated[
        list[str],
        typer.Option(
            help="A key of the scenario and its values, as plan.method=pens,panm-grad; repeatable.",
            metavar="KEY=V1,V2",
        ),
    ],
    rounds: Rounds = None,
    processes: Annotated[
        int | None, typer.Option(min=1, help="Runs at a time; a core each if not given.")
    ] = None,
    ray: RayAddress = None,
    ray_cores: RayCores = 1,
    ray_wait: RayWait = 0,
    out: Annotated[
        Path | None, typer.Option(help="Directory of all runs; runs/NAME-sweep if not given.")
    ] = None,
    overwrite: Again = False,
) -> None:
    """Run a scenario with every combination of some keys' values. The same command goes on."""
    from simulations.cli.scenarios import sweep as sweep_scenario
    from simulations.scenarios.spec.scenario import find

    sweep_scenario(
        find(scenario), grid, {"plan.rounds": rounds}, out,
        processes=processes, overwrite=overwrite, ray=ray_options(ray, ray_cores, wait=ray_wait),
    )  # fmt: skip
