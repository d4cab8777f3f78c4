"""The commands that observe a federation: `peer watch` and `peer status`."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from peer.base.logs import configure_logging
from peer.cli.parsing import AsJson, FlagGroup, Flags, WebToken, flag
from peer.cli.process import end_on_signal
from peer.cli.setting_options import BROKER, settings_of
from peer.errors import UserError
from peer.plan import Plan
from peer.settings import PeerSettings
from peer.storage.run_directory import ADMISSION, INVITATIONS, PLAN, replica_states

if TYPE_CHECKING:
    from peer.cli.observe import Observer
    from peer.network.security.membership_file import Credentials

_SOURCE = FlagGroup(
    paths=Annotated[
        list[Path] | None,
        typer.Argument(
            help="Run directory, or state directories of peers, to read on this machine."
        ),
    ],
    bootstrap=flag(list[str], "Bootstrap node of the federation; repeatable.", metavar="HOST:PORT"),
    state=flag(list[Path], "State of a peer, repeatable; or a bootstrap node's directory."),
    **BROKER,
    plan=flag(Path, "The plan that the federation runs, with --mqtt."),
    federation=flag(Path, "Federation file, in a federation with keys."),
    key=flag(Path, "Secret key of a listed member; needless if the federation file has a token."),
)
SourceFlags = Annotated[Flags, _SOURCE]


def watch(
    context: typer.Context,
    *,
    source: SourceFlags,
    web: Annotated[
        str | None, typer.Option(help="Show it as a page at this address.", metavar="HOST:PORT")
    ] = None,
    web_token: WebToken = None,
    web_open: Annotated[
        bool,
        typer.Option(
            "--web-open",
            help="Ask for no password. Use it only if no other machine can reach the port.",
        ),
    ] = False,
) -> None:
    """Follow a federation live: in the terminal, or as a page with --web."""
    from peer.cli.observe import show_page
    from peer.cli.observe import watch as follow

    settings = _settings(context, source)
    configure_logging(settings.log)
    observer = _observer(settings, source)
    if web is None:
        end_on_signal(follow(observer))
    else:
        end_on_signal(show_page([observer], web, web_token, unasked=web_open))


def status(context: typer.Context, *, source: SourceFlags, as_json: AsJson = False) -> None:
    """Show whether peers run, gain from joining, and with whom they learn; exit 1 on trouble."""
    from peer.cli.observe import look_once
    from peer.observing.directories import Directories
    from peer.views.status_text import print_status

    settings = _settings(context, source)
    found = asyncio.run(look_once(_observer(settings, source, brief=True)))
    is_named = any(source[name] for name in ("paths", "state", "bootstrap", "mqtt"))
    if found.trouble and not is_named and (settings.state / PLAN).exists():
        # A device that has finished needs no bootstrap node.
        own = asyncio.run(look_once(Directories([settings.state])))
        found = own if own.is_over else found
    is_healthy = print_status(found, as_json=as_json)
    paths = [*(source["paths"] or []), *(source["state"] or [])]
    devices = [own for own in paths if (own / ADMISSION).exists()]
    if not as_json and len(paths) == len(devices) == 1 and not (paths[0] / INVITATIONS).exists():
        print("\nThis is one device's own record, which does not look at the node or the others.")
        print(f"A member sees all by putting --state first: peer --state {paths[0]} status")
    for state in paths if is_named else [settings.state]:
        is_healthy &= not _waits_for_consent(state, says_so=not as_json)
    if not is_healthy:
        raise typer.Exit(1)


def _waits_for_consent(state: Path, *, says_so: bool) -> bool:
    from peer.cli.process import harmless
    from peer.storage.owner.consent import Consent

    consent = Consent.stored(state) if state.is_dir() else Consent()
    if consent.asked is not None and says_so:
        print()
        print(harmless(f"This device waits for your consent to {'; '.join(consent.question())}."))
        print(harmless(f"To agree, run: {consent.command(state)}"))
    return consent.asked is not None


def _settings(context: typer.Context, source: Flags) -> PeerSettings:
    # Here --state names what to observe, not this device's own state.
    names = source.keys() - {"paths", "state", "key"}
    return settings_of(context, **{name: source[name] for name in names})


def _observer(settings: PeerSettings, source: Flags, *, brief: bool = False) -> Observer:
    """Return an observer of what the command line names, or else of what the settings name.

    A `brief` one is for a single look. Raises UserError.
    """
    from peer.observing.directories import Directories
    from peer.observing.members import FederationObserver
    from peer.observing.stored import is_revoked

    paths = [*(source["paths"] or []), *(source["state"] or [])]
    named = [name for name in ("bootstrap", "mqtt") if source[name] is not None]
    if len(named) + bool(paths) > 1:
        raise UserError("name one source", "directories, --bootstrap or --mqtt")
    state = paths[0] if len(paths) == 1 else settings.state
    if not named and len(paths) < 2 and (state / INVITATIONS).exists():
        return FederationObserver.of_state(state, brief=brief)
    if paths:
        return Directories(paths)
    if not named and (state / ADMISSION).exists():
        # Nobody answers a revoked device.
        is_out = is_revoked(state)
        return Directories([state]) if is_out else FederationObserver.of_state(state, brief=brief)
    login = settings.broker()
    if settings.bootstrap and "mqtt" not in named:
        credentials = _member(settings, source["key"])
        return FederationObserver(settings.bootstrap, credentials=credentials, brief=brief)
    if login is None and settings.is_invited:
        raise UserError(
            "a ticket is for joining: to observe, the state of the device that used it is needed",
            "leave out --bootstrap: peer --state DIR status",
        )
    if login is None and ((state / PLAN).exists() or replica_states(state)):
        return Directories([state])
    if login is None:
        raise UserError(
            "nothing is named to observe",
            "give a directory, --bootstrap HOST:PORT or --mqtt mqtts://USER@HOST:8883/FEDERATION",
        )
    from peer.network.security.membership_file import MembershipFile
    from peer.observing.broker import BrokerObserver

    known = None if settings.plan is None else Plan.load(settings.plan)
    members = None if settings.federation is None else MembershipFile.load(settings.federation)
    return BrokerObserver(login, plan=known, federation=members)


def _member(settings: PeerSettings, key: Path | None) -> Credentials | None:
    """Return the credentials of an observer, None without a federation file."""
    if settings.federation is None:
        return None
    from peer.network.security.identity import IdentityKey
    from peer.network.security.membership_file import Credentials

    own = IdentityKey.generate() if key is None else IdentityKey.load(key)
    return Credentials(own, settings.federation)
