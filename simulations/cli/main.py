"""The `simulate` command."""

from __future__ import annotations

import os
import sys
from importlib import import_module

from peer.cli.process import end_by_exception, run_command
from peer.errors import FederationError
from peer.settings.variables import without_settings
from peer.text.terminal import print
from simulations.cli.options import app
from simulations.cli.outline import OUTLINE

FAILED = 1

app.arrange(OUTLINE)
# Each registers its commands.
for _module in ("run", "site", "study", "scenario", "data", "bench"):
    import_module(f"simulations.cli.{_module}_commands")


def main() -> None:
    """Run the command line."""
    end_by_exception()
    run_command(_run)


def _run() -> None:
    # What is set for a peer of this machine's own must not change what a run's peers do.
    for name in os.environ.keys() - without_settings(os.environ).keys():
        del os.environ[name]
    try:
        app(_with_address(sys.argv[1:]))
    except FederationError as error:
        print(f"error: {error}", file=sys.stderr)
        sys.exit(FAILED)


def _with_address(arguments: list[str]) -> list[str]:
    """Return the command line with an address after a --ray that has none."""
    if "--ray" not in arguments:
        return arguments
    after = arguments.index("--ray") + 1
    if after < len(arguments) and not arguments[after].startswith("-"):
        return arguments
    return [*arguments[:after], "auto", *arguments[after:]]
