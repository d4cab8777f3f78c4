"""The `peer` command, assembled from its groups of commands."""

from __future__ import annotations

import sys

from peer.cli.commands.agree import agree
from peer.cli.commands.audit import audit
from peer.cli.commands.cache import cache
from peer.cli.commands.checks import doctor, health, inspect, show_config
from peer.cli.commands.leave import leave
from peer.cli.commands.membership import federation_app, keys_app
from peer.cli.commands.model import export, predict, serve
from peer.cli.commands.observing import status, watch
from peer.cli.commands.report import report
from peer.cli.commands.rollback import rollback
from peer.cli.commands.run import run
from peer.cli.outline import OUTLINE
from peer.cli.parsing import Commands
from peer.cli.process import run_command

_OTHER_MEANINGS = {
    # A peer's address is often open to the network, and predictions are served without a password.
    "serve --listen": "--listen before serve is the peer's address; to serve there, put it after",
    "inspect --task": "--task before inspect is the peer's task; for a FILE, put it after",
    # Without FILE, inspect reads it from the settings. With FILE, it needs no state.
    "inspect --state": "",
}

app = Commands(pretty_exceptions_enable=False)
app.arrange(OUTLINE, _OTHER_MEANINGS)
app.callback(invoke_without_command=True)(run)
_OF_DATA_AND_MODEL = (inspect, doctor, report, predict, export, serve, rollback, cache)
_OF_MEMBERS = (status, watch, audit, agree, leave, health)
for _command in (*_OF_DATA_AND_MODEL, *_OF_MEMBERS):
    app.command()(_command)
config_app = Commands(no_args_is_help=True, help="Show the settings that a peer would run with.")
config_app.command("show")(show_config)
for _name, _app in {"config": config_app, "federation": federation_app, "keys": keys_app}.items():
    app.add_typer(_app, name=_name)


def main() -> None:
    """Run the command line."""
    # Left to read them itself, typer would expand * and %NAME% in every value on Windows.
    run_command(lambda: app(sys.argv[1:]))
