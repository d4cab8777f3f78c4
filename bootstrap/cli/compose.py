"""The steps of docker-compose.yml: `check` before all else, `count` the peers, and `serve` them.

Compose tells no container the number after --scale. But it starts `count` only when all peers run,
and the project's DNS then has an address for each of them.
"""

from __future__ import annotations

import logging
import os
import socket
import sys
import time
from contextlib import suppress
from importlib.metadata import PackageNotFoundError
from typing import Final

from bootstrap.containers import mounts
from bootstrap.containers.beginning import changed_since, note_beginning
from bootstrap.containers.plan import ask_code, needs_count, plan_for, stated_keys, written_keys
from bootstrap.containers.variables import check_settings, peer_settings
from bootstrap.registry.last_start import LastStart, check_continues
from bootstrap.registry.results import plan_in
from peer.base.names import shown
from peer.base.user_code import import_module, with_place
from peer.cli.process import end_by_exception, run_command
from peer.errors import MetricError, StateError, UserError
from peer.network.wire import coding
from peer.plan import Plan
from peer.plan.history import adjusted
from peer.plan.periods import OPEN
from peer.runtime.start.plan_check import check_plan
from peer.settings import PeerSettings
from peer.text.terminal import print
from peer.views.tracking.targets import Target

WITHOUT_COUNT: Final = 10.0
"""Seconds between the node's own looks at the number of peers, while `count` says nothing."""
NODES_OF_APP: Final = 8
"""[choice] The peers for which an app that names no number is checked, until they are counted."""
_OF_CODE: Final = ("PANMESH_MODEL", "PANMESH_TASK", "PANMESH_TRAIN", "PANMESH_EVALUATE")
_OF_SOURCES: Final = ("FOLDER", "PANMESH_DATA", "PANMESH_FLOWER", *_OF_CODE)
_OF_RESULTS: Final = (*_OF_SOURCES, "PANMESH_DEALT", "PANMESH_RUN_CONFIG", "PANMESH_NODE_CONFIG")
_ANEW: Final = "begin anew after docker compose down --volumes"


def check(settings: PeerSettings) -> None:
    """Rehearse the first peer's start, so that a mistake is told once. Raises UserError."""
    check_settings(settings)
    # A method with a coordinator refuses a peer without a node. A rehearsal does not dial it.
    settings = settings.model_copy(update={"bootstrap": ["bootstrap:7700"]})
    settings.check()
    peers = _assumed_peers(settings)
    try:
        _check_for(settings, peers)
    except UserError as error:
        is_guessed = needs_count(settings) and LastStart.of(mounts.NODE) is None
        if settings.flower is None or not is_guessed or error.__cause__ is None:
            raise
        with suppress(UserError):  # the app may have too few samples for so many partitions
            _check_for(settings, 2)
            return
        error.hint += f"; it was tried for {peers} peers, and the n of a PLAN would tell yours"
        raise


def _check_for(settings: PeerSettings, peers: int) -> None:
    ask_code(settings, peers)
    plan = plan_for(settings, peers)
    check_plan(plan, central=True)
    coding.plan_text(plan)  # it refuses a plan that is too long to send
    _check_resumption(plan)
    for tracker in settings.track:
        Target.parse(tracker)
    _rehearse(settings, plan)


def _rehearse(settings: PeerSettings, plan: Plan) -> None:
    # The node runs this file, too, and needs none of these.
    from peer.runtime.owner.floors import Floors

    with_keys = settings.for_index(0).model_copy(update={"federation": mounts.FEDERATION})
    Floors.of(with_keys).check(plan, with_keys)
    if settings.flower is not None:
        _rehearse_app(settings, plan)
        return
    if not any(settings.sources.texts):
        return  # an override file may give them to the peers alone
    from peer.joining.preview import Preview
    from peer.runtime.owner.guard import Guard
    from peer.runtime.start.first_round import FirstRound
    from peer.runtime.start.rehearsal import rehearse

    rehearse(settings, plan, Preview(), Guard(settings, is_trial=True), FirstRound())


def _rehearse_app(settings: PeerSettings, plan: Plan) -> None:
    from peer.runtime.start.flower_start import rehearse_app

    facts = rehearse_app(settings, plan, 0).script
    if facts is None or (script := settings.sources.flower) is None:
        return
    if settings.dealt:
        facts.check_for_many_peers(script.name)
    if facts.may_ignore_its_number:
        print(
            f"warning: {script.name} does not ask which peer it is, so all may have the same data; "
            "give its argument --KEY the peer's number by PANMESH_NODE_CONFIG='KEY={index}'",
            file=sys.stderr,
        )


def _check_resumption(plan: Plan) -> None:
    """Raise UserError for a plan, code or data with which the federation cannot go on."""
    last = LastStart.of(mounts.NODE)
    if last is None or not mounts.BEGUN_WITH.exists():
        note_beginning(_OF_RESULTS)
    if last is None:
        return
    try:
        check_continues(mounts.NODE, plan_in(mounts.NODE, adjusted(plan, last.plan)))
    except StateError as error:
        raise UserError(error.message, f"give the variables of before, or {_ANEW}") from None
    # Peers that learn without an end take up new samples and code by themselves.
    if changed := changed_since(_OF_RESULTS, with_files=plan.until != OPEN):
        raise UserError(
            f"{shown(changed)} changed since this federation began, and it repeats no round, so "
            "its results would not be those of the new code or data",
            f"undo that to go on, or copy the states and {_ANEW}",
        )


def _assumed_peers(settings: PeerSettings) -> int:
    """Return a number of peers that the plan allows, since they are not counted yet."""
    if (last := LastStart.of(mounts.NODE)) is not None and last.plan.n:
        return last.plan.n
    app = settings.sources.flower
    peers = 2 if app is None else max(2, app.supernodes or NODES_OF_APP)
    least = stated_keys(settings).get("min_peers")
    return max(peers, least) if isinstance(least, int) else peers


def running_peers() -> int:
    """Return how many containers the service `peer` has."""
    try:
        # The dot keeps the host's search domains out of it.
        return len(socket.getaddrinfo("peer.", None, socket.AF_INET, socket.SOCK_STREAM))
    except socket.gaierror:
        return 0


def count(settings: PeerSettings) -> None:
    """Note the number of peers for the node. Raises UserError if the plan needs another."""
    peers = running_peers()
    last = LastStart.of(mounts.NODE)
    is_counted = needs_count(settings)
    if is_counted and last is None:
        if peers < 2:
            raise UserError(
                f"a federation needs at least 2 peers, and --scale gives {peers}",
                "repeat the command with --scale peer=8, for example",
            )
        _check_files(settings, peers)
        if settings.flower is not None:  # a trimmed mean, for one, depends on the number
            ask_code(settings, peers)
        mounts.COUNT.write_text(f"{peers}\n", encoding="utf-8")
        return
    plan = last.plan if is_counted and last is not None else plan_for(settings, peers)
    # With none, the peers are services of an override file.
    if peers and not plan.quorum <= peers <= plan.places:
        wanted = plan.n or plan.quorum
        raise UserError(
            f"the federation is for {wanted} peers, and --scale gives {peers}",
            f"repeat the command with --scale peer={wanted}, or {_ANEW}"
            + ("" if is_counted or not plan.n else ", with a plan that has no n"),
        )
    _check_files(settings, peers)


def _check_files(settings: PeerSettings, peers: int) -> None:
    """Raise UserError if a peer lacks its own file, because all others would wait for it."""
    if settings.for_index(0).data == settings.data:
        return
    from peer.runtime.data.data_source import DataWatch

    for index in range(peers):
        if (data := settings.for_index(index).data) and DataWatch(data).is_absent:
            raise UserError(
                f"peer {index} has no data: FOLDER lacks {data}",
                f"add the files up to index {peers - 1}, or give --scale peer={index}",
            )


def served_plan(settings: PeerSettings) -> Plan:
    """Return the plan for the node, once its n is known. Raises UserError or StateError."""
    if not needs_count(settings):
        return plan_for(settings, 0)
    if (last := LastStart.of(mounts.NODE)) is not None:
        return plan_for(settings, last.plan.n)
    print("waiting for the service count to tell the number of peers")
    running, since = 0, time.monotonic()
    while not (mounts.COUNT.exists() and (peers := mounts.COUNT.read_text(encoding="utf-8"))):
        time.sleep(0.2)
        if time.monotonic() >= since + WITHOUT_COUNT:
            before, running, since = running, running_peers(), time.monotonic()
            # `up bootstrap peer` starts no `count`, and has always worked with the demo's number.
            if before == running == written_keys().get("n"):
                return plan_for(settings, running)
    return plan_for(settings, int(peers))


def serve(settings: PeerSettings) -> None:
    """Become the command `bootstrap`, with the remaining arguments."""
    end_by_exception()  # the first process of a container would ignore SIGTERM during the wait
    mounts.SERVED.write_text(served_plan(settings).to_toml(), encoding="utf-8")
    # The flag overrules the node's own variable.
    modules = [*settings.imports, *os.getenv("PANMESH_BOOTSTRAP_IMPORTS", "").split()]
    imports = [f"--import={module}" for module in modules]
    os.execvp("bootstrap", ["bootstrap", *imports, *sys.argv[2:]])  # noqa: S606, S607


def main() -> None:
    """Run the step that the first argument names. Raises UserError or StateError."""
    # The node and the peers give the warnings and name the method, for the true number of peers.
    logging.getLogger("peer.base.progress").setLevel(logging.INFO)
    logging.getLogger("peer").addHandler(logging.NullHandler())
    try:
        settings = peer_settings()
        for module in settings.imports:
            import_module(module, "--import")
        {"check": check, "count": count, "serve": serve}[sys.argv[1]](settings)
    except UserError as error:
        has_place = ", line " in error.message
        raise UserError(error.message if has_place else with_place(error), _hint(error)) from None


def _hint(error: UserError) -> str:  # noqa: PLR0911 - one for each cause
    """Return an error's hint, or a better one for somebody who runs Compose."""
    if "Permission denied" in error.message and str(mounts.PLAN) not in error.message:
        return mounts.READABLE
    if "Read-only file system" in error.message:
        return "FOLDER is read-only: let your code write to /state, which is its home, or to /tmp"
    if isinstance(error, MetricError):
        return (
            "name the number that decides, and whether it is better high or low: "
            f"METRIC={error.metric} DIRECTION={error.direction}"
        )
    if " -m pip install " in error.hint:
        return f"add it to the requirements of FOLDER: {error.hint.partition(' pip install ')[2]}"
    if isinstance(error.__cause__, PackageNotFoundError):
        return "the code in FOLDER is not installed: catch that error, or require a wheel of it"
    if isinstance(error.__cause__, ModuleNotFoundError):
        folder = os.getenv("FOLDER") or "not set"
        return f"it is looked for in FOLDER, which is {folder}; list a package in its requirements"
    given = ", ".join(f"{name}={os.environ[name]}" for name in _OF_SOURCES if os.getenv(name))
    return error.hint or (given and f"check {given}")


if __name__ == "__main__":
    run_command(main)
