"""Makes the ServerApp and the ClientApp that a script would have as an app."""

from __future__ import annotations

import copy
import importlib.util
import re
import runpy
import sys
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import reduce
from typing import Any

from flwr.app import Context
from flwr.clientapp import ClientApp
from flwr.server import ServerAppComponents, ServerConfig
from flwr.server.strategy import FedAvg
from flwr.serverapp import ServerApp

from peer.base.flower_app import PROJECT, FlowerScript, config_of
from peer.base.flower_script import CLIENTS, MAIN
from peer.base.logs import warn_once
from peer.base.names import shown
from peer.errors import UserError
from peer.learning.flower.private_names import CLIENT_CALL, SERVER_FN
from peer.learning.flower.running import app_errors
from peer.learning.flower.script_clients import (
    client_app,
    is_one_client,
    is_plain_class,
    one_client_error,
)
from peer.learning.flower.start_calls import Heard, listening
from peer.plan import Plan
from peer.wording import flag

_OF_SERVER = ("server", "config", "strategy", "client_manager")
_TELLS_PEERS_APART = re.compile(rb"\b(node_config|node_id|cid)\b")


@dataclass(frozen=True)
class _Found:
    """What a script has. `arguments` are those of its call that starts Flower, if it makes one."""

    script: FlowerScript
    client: Any
    server: ServerApp | None
    arguments: Mapping[str, Any]
    parsed: frozenset[str]
    """The keys of the two configs that its argparse has taken."""


_last: list[_Found] = []
"""What the last script had, for when its module cannot run again."""


def apps_of(script: FlowerScript, *, is_repeated: bool) -> tuple[ServerApp, ClientApp]:
    """Return a ServerApp that has never run, and the ClientApp. Raises UserError.

    The script runs, unless it is imported already, or this call `is_repeated` after a failure.
    """
    is_imported = script.attribute != MAIN and script.module in sys.modules
    is_fresh = not (is_repeated or is_imported or script.held is not None)
    has_run = bool(_last) and _last[0].script.path == script.path and bool(_last[0].arguments)
    if is_repeated or (has_run and is_imported and script.held is None):
        found = _last[0]
    else:
        found = _find(script)
        # Flower's strategies forget their initial parameters once they have given them.
        unused = {
            k: copy.copy(own) if k == "strategy" else own for k, own in found.arguments.items()
        }
        _last[:] = [replace(found, arguments=unused)]
    client = client_app(found.client, script.name, found.arguments.get("clients_ids"))
    if found.server is not None:
        return found.server if is_fresh else _with_copied_strategy(found.server), client
    if getattr(client, CLIENT_CALL) is None:
        raise UserError(
            f"{script.name} uses the Message API, and only a ServerApp has its initial arrays",
            "import one ServerApp into its module, or give the app's folder",
        )
    parts = {key: own for key, own in found.arguments.items() if key in _OF_SERVER}
    server = _legacy_server(parts)
    return server if is_fresh else _with_copied_strategy(server), client


def is_last(script: FlowerScript) -> bool:
    """Tell whether `apps_of` has last succeeded with this script and these configs."""
    return bool(_last) and _last[0].script == script


def states_rounds() -> bool:
    """Tell whether the script of the last `apps_of` has a number of rounds of its own."""
    return _last[0].server is not None or "config" in _last[0].arguments


def may_ignore_its_number() -> bool:
    """Tell whether the script of the last `apps_of` shows no use of its node config."""
    found = _last[0]
    if found.parsed & (config_of(found.script.node_config).keys() - {"num-partitions"}):
        return False
    return is_one_client(found.client) or not _TELLS_PEERS_APART.search(found.script.code)


def simulated_size(script: FlowerScript) -> int | None:
    """Return how many clients the script of the last `apps_of` simulates, if it says so.

    Raises UserError if its client cannot be many peers.
    """
    client, arguments = _last[0].client, _last[0].arguments
    if is_one_client(client):
        raise one_client_error(script.name)
    is_for_one_device = "server_address" in arguments and "client_fn" in arguments
    if is_plain_class(client) or (is_for_one_device and not _TELLS_PEERS_APART.search(script.code)):
        warn_once(
            f"{script.name} does not ask which peer it is, so all may have the same data; a "
            'client_fn(context) can read context.node_config["partition-id"]'
        )
    size = arguments.get("num_clients") or arguments.get("num_supernodes")
    return int(size or len(arguments.get("clients_ids", ()))) or None


def _find(script: FlowerScript) -> _Found:
    variables, heard = _variables_of(script)
    given = heard.arguments
    client = _client_in(script, variables, given) if script.held is None else script.held
    has_legacy_server = bool(given.keys() & {*_OF_SERVER, "num_clients", "clients_ids"})
    servers = [] if has_legacy_server else _all_of(ServerApp, variables)
    server = given.get("server_app") or (servers[0] if len(servers) == 1 else None)
    if server is None and not has_legacy_server:
        count = f"{len(servers)} ServerApps" if servers else "no strategy"
        warn_once(
            f"{script.name} comes with {count}, so plain FedAvg stands in, and the run config is "
            "the config of fit and evaluate; a strategy counts only if the client's module has one "
            "ServerApp, or if the script starts its server when it is named as FILE.py"
        )
    has_own_configs = server is not None or given.keys() & {"server", "strategy"}
    unread = sorted(script.whole_run_config().keys() - heard.options)
    if unread and has_own_configs and script.held is None and b"run_config" not in script.code:
        warn_once(f"{script.name} makes its own configs, and never reads {shown(unread)}")
    return _Found(script, client, server, given, frozenset(heard.options))


def _variables_of(script: FlowerScript) -> tuple[Mapping[str, Any], Heard]:
    """Return the global variables of the script's module, and the calls that it has made."""
    module = sys.modules.get(script.module)
    if script.held is not None or not script.is_importable:
        return vars(module) if module else {}, Heard()
    if module is not None and script.attribute != MAIN:
        return vars(module), Heard()
    options = config_of(script.run_config) | config_of(script.node_config)
    names_ray = re.search(rb"\b(import|from) ray\b", script.code) is not None
    variables: Mapping[str, Any] = {}
    program = script.module.rpartition(".")[2] + ".py"
    try:
        with (
            app_errors(f"cannot import {script.module}"),
            listening(program, options, names_ray=names_ray) as heard,
        ):
            if script.attribute == MAIN:
                variables = runpy.run_module(script.module, run_name=MAIN, alter_sys=True)
            else:
                # An ordinary import would drop the module when a call ends it.
                if (spec := importlib.util.find_spec(script.module)) is None or not spec.loader:
                    raise ModuleNotFoundError(f"No module named {script.module!r}")
                module = sys.modules[script.module] = importlib.util.module_from_spec(spec)
                variables = vars(module)
                spec.loader.exec_module(module)
    except BaseException as error:
        if script.attribute != MAIN:
            sys.modules.pop(script.module, None)
        if isinstance(error, UserError):
            error.hint = _hint_for(script, error)
        raise
    return variables, heard


def _hint_for(script: FlowerScript, error: UserError) -> str:
    if PROJECT in error.hint:
        return f"modules are looked for in {script.folder} and among the installed ones"
    if isinstance(error.__cause__, IndexError) and b"argv[" in script.code:
        return "sys.argv has no arguments here; with argparse, it gets those of the two configs"
    return error.hint


def _client_in(script: FlowerScript, variables: Mapping[str, Any], given: Mapping[str, Any]) -> Any:
    if script.attribute != MAIN:
        first, *inner = script.attribute.split(".")
        try:
            return reduce(getattr, inner, variables[first])
        except (KeyError, AttributeError):
            hint = f"name {CLIENTS}" + " that is there before it starts Flower" * bool(given)
            raise UserError(f"module {script.module!r} has no {script.attribute!r}", hint) from None
    started = [given[key] for key in ("client_app", "client_fn", "client") if key in given]
    if len(clients := started[:1] or _all_of(ClientApp, variables)) != 1:
        raise UserError(
            f"the script {script.name} starts no Flower client and no simulation",
            f"name {CLIENTS} in it: " + flag("flower", "FILE.py:NAME"),
        )
    return clients[0]


def _all_of(kind: type, variables: Mapping[str, Any]) -> list[Any]:
    return [*{id(own): own for own in variables.values() if issubclass(type(own), kind)}.values()]


def _legacy_server(parts: Mapping[str, Any]) -> ServerApp:
    """Return a ServerApp of the `parts` that a script has given to Flower, and FedAvg if none."""

    def server_fn(context: Context) -> ServerAppComponents:
        def config_in(t: int) -> dict[str, Any]:
            return {**context.run_config, "server_round": t}

        plain = {
            "strategy": FedAvg(on_fit_config_fn=config_in, on_evaluate_config_fn=config_in),
            "config": ServerConfig(num_rounds=Plan.model_fields["rounds"].default),
        }
        if "server" in parts:
            del plain["strategy"]
        return ServerAppComponents(**(plain | dict(parts)))

    return ServerApp(server_fn=server_fn)


def _with_copied_strategy(server: ServerApp) -> ServerApp:
    """Return a ServerApp whose run leaves a strategy that the program keeps as it is."""
    if (make := getattr(server, SERVER_FN)) is None:
        other: ServerApp = _copied(server)
        return other

    def server_fn(context: Context) -> ServerAppComponents:
        return ServerAppComponents(**{k: _copied(own) for k, own in vars(make(context)).items()})

    other = copy.copy(server)
    setattr(other, SERVER_FN, server_fn)
    return other


def _copied(given: Any) -> Any:
    try:
        return copy.deepcopy(given)
    except (TypeError, RuntimeError, copy.Error):  # it has a lock, a file or a tensor's graph
        return copy.copy(given)
