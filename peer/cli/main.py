"""The `peer` command, assembled from its groups of commands."""

from __future__ import annotations

from peer.cli.commands.agree import agree
from peer.cli.commands.audit import audit
from peer.cli.commands.cache import cache
from peer.cli.commands.checks import doctor, health, inspect, show_config
from peer.cli.commands.leave import leave
from peer.cli.commands.membership import federation_app, keys_app
from peer.cli.commands.model import export, predict
from peer.cli.commands.observing import status, watch
from peer.cli.commands.report import report
from peer.cli.commands.run import run
from peer.cli.commands.serve import serve
from peer.cli.entry_points import make_callable
from peer.cli.parsing import VERSION_HELP, Commands
from peer.cli.process import run_command

app = Commands(
    pretty_exceptions_enable=False,
    epilog=VERSION_HELP,
    help="Learn a model together with other sites, while your rows stay on this device.\n\n"
    "To join a federation and learn: peer --bootstrap TICKET --data mine.csv\n\n"
    "Every option can also be a variable (PANMESH_BOOTSTRAP, ...) or a key of the --config file.",
)
app.callback(invoke_without_command=True)(run)
_OTHER = "Other commands"
for _panel, _commands in {
    "Commands before you join": (inspect, doctor),
    "Commands for the model": (report, predict, export, serve),
    "Commands for a member": (status, watch, audit, health, agree, leave),
    _OTHER: (cache,),
}.items():
    for _command in _commands:
        app.command(rich_help_panel=_panel)(_command)
config_app = Commands(no_args_is_help=True, help="Show the settings that a peer would run with.")
config_app.command("show")(show_config)
for _name, _app in {"config": config_app, "federation": federation_app, "keys": keys_app}.items():
    app.add_typer(_app, name=_name, rich_help_panel=_OTHER)


def main() -> None:
    """Run the command line."""
    run_command(app)


make_callable(__name__)
