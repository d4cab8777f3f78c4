"""Makes the ServerApp and the ClientApp that a script would have as an app."""

from __future__ import annotations

import importlib.util
import re
import runpy
import sys
from collections.abc import Mapping
from functools import reduce
from typing import Any, NamedTuple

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
from peer.learning.flower.private_names import CLIENT_CALL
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


class ScriptFacts(NamedTuple):
    """What the run of a script has shown.

    Attributes:
        states_rounds: whether it has a number of rounds of its own.
        size: how many clients it simulates, if it says so.
        has_one_client: whether its client is made already, with its data.
        is_same_for_all: whether its clients cannot know which peer they are.
        may_ignore_its_number: whether it shows no use of its node config.
    """

    states_rounds: bool
    size: int | None
    has_one_client: bool
    is_same_for_all: bool
    may_ignore_its_number: bool

    def check_for_many_peers(self, name: str) -> None:
        """Raise UserError if the script `name` cannot be many peers, and warn if all are alike."""
        if self.has_one_client:
            raise one_client_error(name)
        if self.is_same_for_all:
            warn_once(
                f"{name} does not ask which peer it is, so all may have the same data; a "
                'client_fn(context) can read context.node_config["partition-id"]'
            )


class Parts:
    """What a script has. Making it runs the script, unless it is imported, and raises UserError."""

    def __init__(self, script: FlowerScript) -> None:
        self._script = script
        variables, self._heard = _variables_of(script)
        arguments = self._heard.arguments
        self._given = script.held
        if script.held is None:
            self._given = _client_in(script, variables, arguments)
        self.client = client_app(self._given, script.name, arguments.get("clients_ids"))
        self._has_legacy_server = bool(
            arguments.keys() & {*_OF_SERVER, "num_clients", "clients_ids"}
        )
        self._servers = [*script.held_servers, *_all_of(ServerApp, variables)]
        self._server = arguments.get("server_app")
        if self._server is None and len(self._servers) == 1 and not self._has_legacy_server:
            (self._server,) = self._servers

    def server(self) -> ServerApp:
        """Return its ServerApp, or one of what it has given to Flower. Raises UserError."""
        script, arguments = self._script, self._heard.arguments
        if self._server is None and not self._has_legacy_server:
            count = f"{len(self._servers)} ServerApps" if self._servers else "no strategy"
            warn_once(
                f"{script.name} comes with {count}, so plain FedAvg stands in, and the run config "
                "is the config of fit and evaluate; a strategy counts only if the client's module "
                "has one ServerApp, or if the script starts its server when it is named as FILE.py"
            )
        has_own_configs = self._server is not None or arguments.keys() & {"server", "strategy"}
        unread = sorted(script.whole_run_config().keys() - self._heard.options)
        if unread and has_own_configs and script.held is None and b"run_config" not in script.code:
            warn_once(f"{script.name} makes its own configs, and never reads {shown(unread)}")
        if self._server is not None:
            return self._server
        if getattr(self.client, CLIENT_CALL) is None:
            raise UserError(
                f"{script.name} uses the Message API, and only a ServerApp has its initial arrays",
                "import one ServerApp into its module, or give the app's folder",
            )
        return _legacy_server({key: own for key, own in arguments.items() if key in _OF_SERVER})

    @property
    def facts(self) -> ScriptFacts:
        """What its run has shown."""
        script, arguments = self._script, self._heard.arguments
        has_one_client = is_one_client(self._given)
        tells_apart = _TELLS_PEERS_APART.search(script.code) is not None
        is_for_one_device = "server_address" in arguments and "client_fn" in arguments
        parsed = self._heard.options & config_of(script.node_config).keys() - {"num-partitions"}
        size = arguments.get("num_clients") or arguments.get("num_supernodes")
        return ScriptFacts(
            states_rounds=self._server is not None or "config" in arguments,
            size=int(size or len(arguments.get("clients_ids", ()))) or None,
            has_one_client=has_one_client,
            is_same_for_all=is_plain_class(self._given) or (is_for_one_device and not tells_apart),
            may_ignore_its_number=not parsed and (has_one_client or not tells_apart),
        )


def _variables_of(script: FlowerScript) -> tuple[Mapping[str, Any], Heard]:
    """Return the global variables of the script's module, and the calls that it has made."""
    module = sys.modules.get(script.module)
    if script.held is not None:
        return {}, Heard()
    if not script.is_importable:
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
