"""The commands for federations without tickets: `peer federation` and `peer keys`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from peer.cli.parsing import Commands
from peer.cli.process import end_on_signal
from peer.cli.setting_options import BrokerFlags, State, settings_of
from peer.errors import UserError
from peer.plan import Plan
from peer.text.terminal import print

federation_app = Commands(
    no_args_is_help=True, help="Manage the members of a federation that has no tickets."
)
keys_app = Commands(
    no_args_is_help=True, help="Make or show this peer's key; its id is the device's fingerprint."
)

FederationFile = Annotated[Path, typer.Argument(help="Federation file.")]


@federation_app.command("publish")
def publish_plan(
    context: typer.Context,
    plan: Annotated[Path, typer.Argument(help="The plan that the federation runs.")],
    root: Annotated[Path, typer.Option(help="The secret key of the federation's root, root.pem.")],
    *,
    broker: BrokerFlags,
) -> None:
    """Sign a plan and leave it at a broker, where the federation's peers find it."""
    from peer.cli.observe import publish
    from peer.network.security.identity import IdentityKey

    key = IdentityKey.load(root)
    if (login := settings_of(context, **broker).broker()) is None:
        raise UserError("no broker is named", "give --mqtt mqtts://USER@HOST:8883/FEDERATION")
    end_on_signal(publish(login, Plan.load(plan), key))
    print(f"the federation {login.federation} at {login.place} runs {plan}")


@federation_app.command("new")
def new_federation(
    file: FederationFile,
    keys: Annotated[
        Path | None,
        typer.Option(help="Folder for root.pem and bootstrap.pem; that of FILE if not given."),
    ] = None,
    token: Annotated[
        bool, typer.Option(help="Admit whoever has the file, or listed members only.")
    ] = True,
    if_missing: Annotated[
        bool, typer.Option("--if-missing", help="Do nothing when FILE exists.")
    ] = False,
) -> None:
    """Make a federation: FILE for all members, and the secret keys of its root and its bootstrap
    node."""
    from peer.network.security.membership_file import found

    if if_missing and file.exists():
        return
    folder = keys or file.parent
    found(file, folder, token=token)
    print(f"wrote {file} for all members, {folder / 'bootstrap.pem'} for the bootstrap node alone")
    print(f"wrote {folder / 'root.pem'}: it signs plans, keep it off the network")


@federation_app.command("add")
def add_member(
    file: FederationFile,
    card: Annotated[
        str, typer.Argument(help="The card that peer keys show prints for the member.")
    ],
    name: Annotated[str, typer.Option(help="A readable name for the member.")] = "",
) -> None:
    """List a member, so that it is admitted by its key."""
    from peer.network.security.membership_file import Card, MembershipFile, rewrite

    member = Card.parse(card, name)
    rewrite(file, MembershipFile.load(file).with_member(member))
    print(f"listed {member.peer}")


@federation_app.command("revoke")
def revoke_member(
    file: FederationFile,
    peer: Annotated[str, typer.Argument(help="Id of the peer to refuse from now on.")],
    new_token: Annotated[
        bool, typer.Option("--new-token", help="Also refuse everyone who has only the old file.")
    ] = False,
) -> None:
    """Refuse a peer from now on, at every member that has the new file."""
    from peer.network.security.membership_file import MembershipFile, rewrite

    federation = MembershipFile.load(file).without(peer)
    rewrite(file, federation.with_new_token() if new_token else federation)
    print(f"revoked {peer}")


@keys_app.command("new")
def new_keys(context: typer.Context, state: State = None) -> None:
    """Make this peer's secret key, in its state directory, and print the id that follows from it.

    A key that is there already is never replaced.
    """
    from peer.network.security.identity import KEY_FILE, IdentityKey

    path = settings_of(context, state=state).state / KEY_FILE
    key = IdentityKey.generate()
    key.save(path)
    print(f"wrote {path}: keep it secret\nid {key.peer}")


@keys_app.command("show")
def show_keys(context: typer.Context, state: State = None) -> None:
    """Print what others may know of this peer's key: its id, the KEY of its addresses
    (KEY@HOST:PORT), and the card by which a federation lists it."""
    from peer.network.security.identity import KEY_FILE, IdentityKey
    from peer.network.security.membership_file import Card

    key = IdentityKey.load(settings_of(context, state=state).state / KEY_FILE)
    card = Card.of(key)
    print(f"id {card.peer}\nkey {card.curve}\ncard {card}")
