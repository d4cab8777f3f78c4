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
from pathlib import Path
from typing import Any, Final

import tomli_w

from bootstrap.registry.last_start import LastStart
from bootstrap.tickets.first_plan import Wishes, plan_text
from peer.base.files.user_files import parse_toml, text_of
from peer.base.user_code import import_module, with_place
from peer.cli.process import end_by_exception, run_command
from peer.errors import UserError
from peer.learning.task_check import task_kind
from peer.network.wire import coding
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, HUB, OWN
from peer.plan.module_settings import ROUNDS
from peer.runtime.start.plan_check import check_plan
from peer.settings import PeerSettings
from peer.text.terminal import print

PLAN: Final = Path("/plan.toml")
FOLDER: Final = Path("/own")
NODE: Final = Path("/node")
COUNT: Final = Path("/federation/count")
SERVED: Final = Path("/tmp/plan.toml")  # noqa: S108 - each container has its own /tmp
WITHOUT_COUNT: Final = 10.0
"""Seconds between the node's own looks at the number of peers, while `count` says nothing."""
_OF_CODE: Final = ("PANMESH_MODEL", "PANMESH_TASK", "PANMESH_TRAIN", "PANMESH_EVALUATE")
_OF_SOURCES: Final = ("FOLDER", "PANMESH_DATA", *_OF_CODE)
_READABLE: Final = 'the containers run as user 10001: chmod -R a+rX "$FOLDER" lets them read it'


def plan_for(settings: PeerSettings, peers: int) -> Plan:
    """Return the plan, with n = `peers` unless it has its own membership. Raises UserError."""
    keys = _keys(settings)
    if _needs_count(keys, settings):
        keys["n"] = peers
    if keys == _written_keys():
        return Plan.load(PLAN)  # its comments may hold the values that it was founded with
    return Plan.from_toml(tomli_w.dumps(keys), source=os.getenv("PLAN") or "the plan")


def _written_keys() -> dict[str, Any]:
    try:
        return parse_toml(text_of(PLAN, "the plan"))
    except ValueError as error:
        raise UserError(f"{PLAN} is not valid TOML: {error}") from None


def _keys(settings: PeerSettings) -> dict[str, Any]:
    """Return the keys of the plan, with those that it leaves to the peers' variables."""
    keys = _written_keys()
    implied: dict[str, Any] = {}
    if settings.model is not None:
        implied["model"] = settings.model if settings.model.startswith(HUB) else CUSTOM
    if settings.task is not None:
        implied["task"] = {"kind": task_kind(settings.task)}
    if settings.data is not None:
        implied["data"] = OWN
    if os.getenv("PLAN"):
        return implied | keys
    if settings.data is not None:
        # The demo would turn half of the user's samples upside down.
        keys = parse_toml(plan_text(Wishes("compose", rounds=ROUNDS, model=implied.get("model"))))
        if implied.get("task") == {"kind": CUSTOM}:
            del keys["final"]  # the outputs of such a task cannot be blended
    return {key: own for key, own in keys.items() if key not in ("n", "min_peers")} | implied


def _needs_count(keys: dict[str, Any], settings: PeerSettings) -> bool:
    if "n" in keys:
        return False
    try:
        is_open = Plan.load(PLAN).n == 0
    except UserError:  # it needs an n; `plan_for` tells any other mistake
        return True
    return settings.dealt or not is_open


def check(settings: PeerSettings) -> None:
    """Rehearse the first peer's start, so that a mistake is told once. Raises UserError."""
    # The peers are not counted yet, so take the fewest that the plan allows.
    least = _keys(settings).get("min_peers")
    plan = plan_for(settings, max(2, least) if isinstance(least, int) else 2)
    check_plan(plan, central=True)
    coding.plan_text(plan)  # it refuses a plan that is too long to send
    if not any(settings.sources.texts):
        return  # an override file may give them to the peers alone
    from peer.joining.preview import Preview
    from peer.runtime.owner.guard import Guard
    from peer.runtime.start.rehearsal import rehearse

    # A method with a coordinator refuses a peer without a node. A rehearsal does not dial it.
    settings = settings.model_copy(update={"bootstrap": ["bootstrap:7700"]})
    rehearse(settings, plan, Preview(), Guard(settings, is_trial=True))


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
    last = LastStart.of(NODE)
    is_counted = _needs_count(_keys(settings), settings)
    if is_counted and last is None:
        if peers < 2:
            raise UserError(
                f"a federation needs at least 2 peers, and --scale gives {peers}",
                "repeat the command with --scale peer=8, for example",
            )
        _check_files(settings, peers)
        COUNT.write_text(f"{peers}\n", encoding="utf-8")
        return
    plan = last.plan if is_counted and last is not None else plan_for(settings, peers)
    # With none, the peers are services of an override file.
    if peers and not plan.quorum <= peers <= plan.places:
        wanted = plan.n or plan.quorum
        other = "begin anew after docker compose down --volumes"
        raise UserError(
            f"the federation is for {wanted} peers, and --scale gives {peers}",
            f"repeat the command with --scale peer={wanted}, or {other}"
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
    if not _needs_count(_keys(settings), settings):
        return plan_for(settings, 0)
    if (last := LastStart.of(NODE)) is not None:
        return plan_for(settings, last.plan.n)
    print("waiting for the service count to tell the number of peers")
    running, since = 0, time.monotonic()
    while not (COUNT.exists() and (peers := COUNT.read_text(encoding="utf-8"))):
        time.sleep(0.2)
        if time.monotonic() >= since + WITHOUT_COUNT:
            before, running, since = running, running_peers(), time.monotonic()
            # `up bootstrap peer` starts no `count`, and has always worked with the demo's number.
            if before == running == _written_keys().get("n"):
                return plan_for(settings, running)
    return plan_for(settings, int(peers))


def serve(settings: PeerSettings) -> None:
    """Become the command `bootstrap`, with the remaining arguments."""
    end_by_exception()  # the first process of a container would ignore SIGTERM during the wait
    SERVED.write_text(served_plan(settings).to_toml(), encoding="utf-8")
    imports = [f"--import={module}" for module in settings.imports]
    os.execvp("bootstrap", ["bootstrap", *imports, *sys.argv[2:]])  # noqa: S606, S607


def main() -> None:
    """Run the step that the first argument names. Raises UserError or StateError."""
    # The node and the peers give the warnings, for the true number of peers.
    logging.getLogger("peer").addHandler(logging.NullHandler())
    if not os.access(FOLDER, os.R_OK | os.X_OK):
        raise UserError("FOLDER cannot be read", _READABLE)
    if os.getenv("FOLDER"):
        os.chdir(FOLDER)
    settings = PeerSettings.gather(config=None)
    try:
        for module in settings.imports:
            import_module(module, "--import")
        {"check": check, "count": count, "serve": serve}[sys.argv[1]](settings)
    except UserError as error:
        raise UserError(with_place(error), _hint(error)) from None


def _hint(error: UserError) -> str:
    """Return an error's hint, or a better one where the mount is the likely cause."""
    if "Permission denied" in error.message and str(PLAN) not in error.message:
        return _READABLE
    if isinstance(error.__cause__, ModuleNotFoundError):
        folder = os.getenv("FOLDER") or "not set"
        return f"it is looked for in FOLDER, which is {folder}, and among the image's packages"
    given = ", ".join(f"{name}={os.environ[name]}" for name in _OF_SOURCES if os.getenv(name))
    return error.hint or (given and f"check {given}")


if __name__ == "__main__":
    run_command(main)
