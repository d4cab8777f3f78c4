"""The `peer` command, assembled from its groups of commands."""

from __future__ import annotations

from peer.cli.commands.audit import audit
from peer.cli.commands.cache import cache
from peer.cli.commands.checks import doctor, health, inspect, show_config
from peer.cli.commands.leave import leave
from peer.cli.commands.membership import federation_app, keys_app
from peer.cli.commands.model import export, predict
from peer.cli.commands.observing import status, watch
from peer.cli.commands.report import report
from peer.cli.commands.run import run
from peer.cli.entry_points import make_callable
from peer.cli.parsing import VERSION_HELP, Commands
from peer.cli.process import run_command

app = Commands(
    pretty_exceptions_enable=False,
    epilog=VERSION_HELP,
    help="A peer that finds the peers worth learning with.\n\n"
    "Example: peer --bootstrap TICKET --data mine.csv\n\n"
    "Every option can also be a variable (PANMESH_BOOTSTRAP, ...) or a key of the --config file.",
)
app.callback(invoke_without_command=True)(run)
# --help lists the commands in this order.
for _command in (
    health, doctor, audit, report, export, predict, inspect, watch, status, leave, cache,
):  # fmt: skip
    app.command()(_command)
config_app = Commands(no_args_is_help=True, help="What this peer would run with.")
config_app.command("show")(show_config)
app.add_typer(config_app, name="config")
app.add_typer(federation_app, name="federation")
app.add_typer(keys_app, name="keys")


def main() -> None:
    """Run the command line."""
    run_command(app)


make_callable(__name__)
