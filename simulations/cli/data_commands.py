"""The commands for data sets: list, fetch."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from peer.cli.parsing import Commands
from peer.text.terminal import print
from simulations.cli.options import app

data_app = Commands(no_args_is_help=True, help="List or download the built-in data sets.")
app.add_typer(data_app, name="data")


@data_app.command("list")
def list_data() -> None:
    """List the data sets, and where each is on this machine."""
    from peer.data.sources.downloads import SOURCES, fetch_hint
    from peer.data.sources.standard import found_in
    from peer.metrics.formatting import human_bytes
    from peer.plan.catalog import DATA_SETS

    for name in DATA_SETS:
        place = found_in(name)
        if place is None:
            size = human_bytes(sum(file.size for file in SOURCES[name].files))
            place = f"not here: {fetch_hint(name)} ({size})"
        print(f"{name:15} {place}")


@data_app.command()
def fetch(
    name: Annotated[str, typer.Argument(help="Data set; see simulate data list.")],
    *,
    to: Annotated[
        Path | None,
        typer.Option(
            help="Folder; $PANMESH_DATASETS/NAME or ~/.cache/panmesh/data/NAME by default."
        ),
    ] = None,
) -> None:
    """Download a data set, check it, and put it where runs look for it. It can be resumed."""
    from rich.progress import (
        BarColumn,
        DownloadColumn,
        Progress,
        TaskID,
        TextColumn,
        TransferSpeedColumn,
    )

    from peer.data.sources.downloads import fetch as fetch_files
    from peer.data.sources.standard import found_in, usual_folder
    from peer.errors import UserError
    from peer.text.console import Console

    if to is None and (place := found_in(name)) is not None:
        print(f"{name} is there: {place}")
        return
    folder = to or usual_folder(name)
    if folder is None:
        raise UserError("there is no folder for data: no home", "give one: --to FOLDER")
    title = TextColumn("{task.description}", markup=False)
    columns = title, BarColumn(), DownloadColumn(), TransferSpeedColumn()
    console = Console(stderr=True)
    with Progress(*columns, console=console, disable=not console.is_terminal) as bar:
        tasks: dict[str, TaskID] = {}

        def show(file: str, done: int, size: int) -> None:
            if file not in tasks:
                tasks[file] = bar.add_task(file, total=size)
            bar.update(tasks[file], completed=done)

        fetch_files(name, folder, show)
    print(f"{name} is in {folder}")
