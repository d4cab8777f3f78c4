"""The `panmesh` command, which leads to the three programs.

It lies in `simulations`, since only this package may import the other two.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import NamedTuple

import typer

from peer.cli.help.page import HELP_ALL, example_block, list_blocks, wrapped
from peer.cli.process import run_command
from peer.errors import UserError
from simulations.cli.outline import OUTLINE


class Program(NamedTuple):
    """An installed command: the package with its `main` and `outline`, and what it is for."""

    package: str
    summary: str


PROGRAMS = {
    "simulate": Program("simulations.cli", "Try a federation on this machine. Begin here."),
    "bootstrap": Program("bootstrap.cli", "Found a real federation, and run its meeting point."),
    "peer": Program("peer.cli", "Join a federation with this device's data, and use the model."),
}


def main() -> None:
    """Run the program that the first argument names, or else say which there are."""
    if len(sys.argv) > 1 and sys.argv[1] in PROGRAMS:
        del sys.argv[0]
        import_module(f"{PROGRAMS[sys.argv[0]].package}.main").main()
    else:
        run_command(_introduce)


def _introduce() -> None:
    if len(sys.argv) > 1 and sys.argv[1] not in ("--help", HELP_ALL):
        raise UserError(f"panmesh has no program {sys.argv[1]!r}", _hint(sys.argv[1]))
    summaries = {name: program.summary for name, program in PROGRAMS.items()}
    blocks = [
        "Usage: panmesh PROGRAM [COMMAND] [OPTIONS]",
        wrapped(
            "Federated learning: devices train your PyTorch module, your Flower app or a model of "
            "your tables together, and their data stay with them."
        ),
        *list_blocks({"Programs, which also run without the word panmesh": summaries}),
        example_block([*OUTLINE.examples[""], "bootstrap --help"]),
    ]
    typer.echo("\n\n".join(blocks))


def _hint(word: str) -> str:
    """Return what to write for a word that may be a command of some programs."""
    meant = [
        f"{name} {word}"
        for name, program in PROGRAMS.items()
        for group in import_module(f"{program.package}.outline").OUTLINE.groups.values()
        if word in group
    ]
    return "write " + " or ".join(f"panmesh {words}" for words in meant or PROGRAMS)
