"""`peer report`: one page for the people of a site."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from peer.base.files.atomic import OWNER_ONLY
from peer.base.files.user_files import write_output
from peer.base.user_code import import_module
from peer.cli.commands.model import OnDevice
from peer.cli.setting_options import State, settings_of
from peer.errors import UserError
from peer.storage.run_directory import ADMISSION, PLAN, replica_states
from peer.system import event_loop
from peer.text.terminal import print

if TYPE_CHECKING:
    from peer.observing.federation_log import FederationLog


def report(
    context: typer.Context,
    *,
    state: State = None,
    data: Annotated[
        str | None,
        typer.Option(metavar="FILE", help="The peer's data, if they have moved since it started."),
    ] = None,
    threshold: Annotated[
        float | None,
        typer.Option(
            metavar="P",
            help="Of two classes, score the model that answers with the second from this "
            "probability on.",
        ),
    ] = None,
    out: Annotated[Path, typer.Option(help="The page to write.")] = Path("report.html"),
    local: Annotated[
        bool | None,
        typer.Option(
            "--local/--ask",
            help="Send nothing, or ask the federation for its verdict. The default is to ask.",
        ),
    ] = None,
    device: OnDevice = "cpu",
) -> None:
    """Write a page for this site's own people, which opens offline.

    It says whether joining paid, how good the model is, which columns matter, what is odd in the
    data, and what has left the device. The peer may be running.
    """
    settings = settings_of(context, state=state, data=data)
    path = settings.state
    if not ((path / PLAN).exists() or (path / ADMISSION).exists()):
        replicas = replica_states(path)
        hint = f"name a replica: --state {replicas[0]}" if replicas else "give a peer's --state"
        raise UserError(f"no peer has run in {path}", hint)
    if out.is_file() and out.suffix.lower() not in (".html", ".htm"):
        raise UserError(f"--out {out} would replace a file that is no page", "name a .html file")
    for module in settings.imports:
        import_module(module, "--import")
    from peer.views.report.page import site_report

    federation = None if local else _ask_federation(path)
    write_output(
        out, site_report(path, settings.data, threshold, federation, device), mode=OWNER_ONLY
    )
    print(f"wrote {out}; it is made of this site's rows, so treat it as you treat your data")


def _ask_federation(state: Path) -> FederationLog | None:
    """Return what `peer status` would hear; None unless the device is a member by a ticket."""
    from peer.cli.observe import look_once
    from peer.observing.members import FederationObserver
    from peer.observing.stored import is_revoked

    if not (state / ADMISSION).exists() or is_revoked(state):
        return None
    try:
        return event_loop.run(look_once(FederationObserver.of_state(state, brief=True)))
    except UserError:  # the page then says that the verdict over all sites is not known
        return None
