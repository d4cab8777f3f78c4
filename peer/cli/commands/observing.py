"""The commands that observe a federation: `peer watch` and `peer status`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TextIO

import typer

from peer.base.logs import configure_logging
from peer.cli.command_classes import is_typed
from peer.cli.parsing import AsJson, FlagGroup, Flags, WebToken, flag
from peer.cli.process import end_on_signal
from peer.cli.setting_options import BROKER, settings_of
from peer.errors import StateError, UserError
from peer.plan import Plan
from peer.settings import PeerSettings
from peer.storage.run_directory import ADMISSION, INVITATIONS, PLAN, replica_states
from peer.system import event_loop, shell
from peer.text.terminal import print

if TYPE_CHECKING:
    from peer.cli.observe import Observer
    from peer.network.security.membership_file import Credentials
    from peer.observing.federation_log import FederationLog

_SOURCE = FlagGroup(
    paths=Annotated[
        list[Path] | None,
        typer.Argument(
            help="Run directory, or state directories of peers, to read on this machine."
        ),
    ],
    bootstrap=flag(list[str], "Bootstrap node of the federation; repeatable.", metavar="HOST:PORT"),
    state=flag(
        list[Path],
        "This device's state directory, or a bootstrap node's. Several are read as PATHS are.",
        metavar="DIR",
    ),
    local=flag(
        bool,
        "Show only this device's own record, or ask the federation. The default is to ask.",
        "--local/--ask",
    ),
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
    from peer.observing.directories import Directories

    settings = _settings(context, source)
    configure_logging(settings.log)
    # Once a federation has finished and gone, nobody would ever answer.
    record = _own_record(settings, source)
    is_gone = record is not None and record.is_over and _look(settings, source, record) is record
    observer = Directories([settings.state]) if is_gone else _observer(settings, source)
    if web is None:
        end_on_signal(follow(observer))
    else:
        end_on_signal(show_page([observer], web, web_token, unasked=web_open))


def status(context: typer.Context, *, source: SourceFlags, as_json: AsJson = False) -> None:
    """Show whether peers run, gain from joining, and with whom they learn; exit 1 on trouble."""
    from peer.views.status_text import print_status

    settings = _settings(context, source)
    record = _own_record(settings, source)
    found = _look(settings, source, record)
    is_healthy = print_status(found, as_json=as_json)
    paths = _paths(settings, source)
    if not as_json:
        if found is record:
            print("\nNobody else answers, so this is the device's own record.")
        elif record is not None:
            print("\nAdd --local for this device's own record, with the words of its errors.")
        elif len(paths) == 1 and _is_member(paths[0]):
            print("\nThis is one device's own record. To ask the node and the others, run:")
            print(f"peer status --state {shell.quoted(str(paths[0]))} --ask")
    for state in paths or ([] if _named_places(settings, source) else [settings.state]):
        _tell_of_pin(state, sys.stderr if as_json else sys.stdout)
        is_healthy &= not _waits_for_consent(state, says_so=not as_json)
    if not is_healthy:
        raise typer.Exit(1)


def _look(settings: PeerSettings, source: Flags, record: FederationLog | None) -> FederationLog:
    """Return how the federation is now, or the device's own `record` where nobody answers."""
    from peer.cli.observe import look_once
    from peer.observing.presence import Presence

    try:
        found = event_loop.run(look_once(_observer(settings, source, brief=True)))
    except UserError as error:
        if record is None:
            raise
        trouble = f"{error.message}; {error.hint}" if error.hint else error.message
    else:
        if record is None or not found.trouble:
            return found
        others = set(found.peers) - set(record.peers)
        if not record.is_over and any(found.presence(index) is Presence.ALIVE for index in others):
            return found
        trouble = found.trouble
    if not record.is_over:  # a device that has finished needs no bootstrap node
        record.set_trouble(trouble)
    return record


def _own_record(settings: PeerSettings, source: Flags) -> FederationLog | None:
    """Return what this device has stored, if the command asks its federation over the network."""
    from peer.observing.directories import Directories

    state = settings.state
    is_elsewhere = _named_places(settings, source) and not source["state"]
    if _paths(settings, source) or is_elsewhere or (state / INVITATIONS).exists():
        return None
    has_ticket = (state / ADMISSION).exists()
    if not (_is_member(state) if has_ticket else settings.bootstrap or settings.mqtt):
        return None
    try:
        stored = Directories([state])
    except (UserError, StateError):  # the others can be asked without a record
        return None
    return stored.look()


def _is_member(state: Path) -> bool:
    """Tell whether a directory is that of an invited device, which has not left or been revoked."""
    from peer.observing.stored import is_revoked

    is_device = (state / ADMISSION).exists() and not (state / INVITATIONS).exists()
    return is_device and not is_revoked(state)


def _tell_of_pin(state: Path, output: TextIO) -> None:
    from peer.storage.kept_models import pin_notice, pinned_model

    try:
        if (pinned := pinned_model(state)) is not None:
            print(f"\nIn {state}, {pin_notice(pinned)}.", file=output)
    except StateError as error:  # the device learns all the same
        print(f"\n{error.message}; {error.hint}", file=output)


def _waits_for_consent(state: Path, *, says_so: bool) -> bool:
    from peer.storage.owner.consent import Consent

    consent = Consent.stored(state) if state.is_dir() else Consent()
    if consent.asked is not None and says_so:
        print()
        print(f"This device waits for your consent to {'; '.join(consent.question())}.")
        print(f"To agree, run: {consent.command(state)}")
    return consent.asked is not None


def _settings(context: typer.Context, source: Flags) -> PeerSettings:
    """Return the settings, and settle in `source` what is observed. Raises UserError."""
    states = source["state"] or []
    if source["local"] is False and (source["paths"] or len(states) > 1):
        raise UserError("--ask asks the federation of one device", "name it by --state DIR")
    if source["paths"]:
        # PATHS override what the options before the command's name would observe.
        for name in ("state", "bootstrap", "mqtt"):
            if not is_typed(context, name):
                source[name] = None
    flags = {name: source[name] for name in source.keys() - {"paths", "state", "key", "local"}}
    return settings_of(context, state=source["state"][0] if source["state"] else None, **flags)


def _paths(settings: PeerSettings, source: Flags) -> list[Path]:
    """Return the directories that are to be read on this machine."""
    paths = [*(source["paths"] or []), *(source["state"] or [])]
    if source["paths"] or len(paths) > 1:
        return paths
    return [settings.state] if source["local"] else []


def _named_places(settings: PeerSettings, source: Flags) -> list[str]:
    """Return which of a bootstrap node and a broker the command line names to be asked."""
    # An invited device knows its node, and a ticket in --bootstrap is no address.
    if source["local"] or (source["state"] and (settings.state / ADMISSION).exists()):
        return []
    return [name for name in ("bootstrap", "mqtt") if source[name] and getattr(settings, name)]


def _observer(settings: PeerSettings, source: Flags, *, brief: bool = False) -> Observer:
    """Return an observer of what the command line names, or else of what the settings name.

    A `brief` one is for a single look. Raises UserError.
    """
    from peer.observing.directories import Directories
    from peer.observing.members import FederationObserver
    from peer.observing.stored import is_revoked

    paths = _paths(settings, source)
    named = _named_places(settings, source)
    if len(named) + bool(paths) > 1:
        raise UserError("name one source", "directories, --bootstrap or --mqtt")
    state = paths[0] if len(paths) == 1 else settings.state
    if not named and len(paths) < 2 and (state / INVITATIONS).exists():
        if source["local"]:
            raise UserError(f"{state} is a bootstrap node's, not a device's", "leave out --local")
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
    if login is None and (source["state"] or (state / PLAN).exists() or replica_states(state)):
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
