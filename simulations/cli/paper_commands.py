"""The command that repeats the studies of the two papers."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from peer.text.terminal import print
from simulations.cli.options import (
    Again,
    ComputeDevice,
    Exact,
    InPrecision,
    OnDevice,
    Overrides,
    Precision,
    RayFlags,
    app,
)


@app.command()
def paper(
    table: Annotated[str | None, typer.Argument(help="Table or figure; see --list.")] = None,
    *,
    full: Annotated[
        bool, typer.Option("--full", help="Use larger sizes and three seeds; takes hours.")
    ] = False,
    paper_rules: Annotated[
        bool,
        typer.Option("--paper-rules", help="Follow the papers where panmesh's defaults do not."),
    ] = False,
    show: Annotated[bool, typer.Option("--list", help="List the tables and figures.")] = False,
    seeds: Annotated[str | None, typer.Option(help="Seeds, as 0,1,2 or 0-9.")] = None,
    only: Annotated[
        list[str] | None,
        typer.Option(help="A method or setting to run, as the table names it; repeatable."),
    ] = None,
    overrides: Overrides = None,
    exact: Exact = False,
    device: OnDevice = ComputeDevice.CPU,
    precision: InPrecision = Precision.FLOAT32,
    cluster: RayFlags,
    out: Annotated[
        Path | None, typer.Option(help="Directory of all runs; runs/paper-TABLE if not given.")
    ] = None,
    overwrite: Again = False,
) -> None:
    """Reproduce a table or figure of a paper, and say which of its claims hold here.

    It also says where its runs depart from the paper.
    """
    from simulations.experiments.grid import parse_seeds
    from simulations.experiments.paper.run import run_paper, table_names
    from simulations.running.maker import ComputeOptions

    if show or table is None:
        for name, title, runs in table_names():
            print(f"{name:<11} {runs:>3} runs  {title}")
        return
    size = "-full" if full else ""
    rules = "-paper-rules" if paper_rules else ""
    compute = ComputeOptions(exact=exact, device=device.resolved, precision=precision.value)
    run_paper(
        table,
        out or Path("runs") / f"paper-{table}{size}{rules}",
        full=full,
        paper_rules=paper_rules,
        only=only or [],
        seeds=None if seeds is None else parse_seeds(seeds),
        overrides=overrides or [],
        compute=compute,
        overwrite=overwrite,
        ray=cluster.options(compute),
    )
