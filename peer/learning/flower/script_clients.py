"""Makes a ClientApp of whatever a script has as its client."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from typing import Any

from flwr.app import Context
from flwr.client import Client, NumPyClient
from flwr.clientapp import ClientApp

from peer.base.flower_script import CLIENTS
from peer.base.user_code import takes
from peer.errors import UserError
from peer.wording import flag

_EACH_ITS_OWN = 'give a client_fn(context) that loads the data of node_config["partition-id"]'


def is_one_client(given: Any) -> bool:
    """Tell whether it is a client that is made already, with its data."""
    return isinstance(given, Client | NumPyClient)


def is_plain_class(given: Any) -> bool:
    """Tell whether it is a class of clients that is made without knowing for which peer."""
    is_class = inspect.isclass(given) and issubclass(given, Client | NumPyClient)
    return is_class and takes(given, 0) and _argument_of(given) is None


def one_client_error(name: str) -> UserError:
    """Return the refusal of one client for several peers."""
    return UserError(f"{name} has one client, which cannot be many peers", _EACH_ITS_OWN)


def client_app(given: Any, name: str, ids: Sequence[str] | None = None) -> ClientApp:
    """Return the ClientApp of the client `name`. Raises UserError if it is none.

    An old `client_fn(cid)` gets the partition-id as a text, or the one of the `ids` at that place.
    """
    if isinstance(given, ClientApp):
        return given
    make = _maker(given, name, ids)

    def client_fn(context: Context) -> Client:
        client = make(context)
        if not is_one_client(client):
            raise UserError(f"{name} returns {type(client).__name__}", "return a NumPyClient")
        return client.to_client()

    return ClientApp(client_fn)


def _maker(given: Any, name: str, ids: Sequence[str] | None) -> Callable[[Context], Any]:
    by_node: dict[int, Any] = {}

    def kept_client(context: Context) -> Any:
        """As under `start_client`, a node's client lasts from round to round."""
        if context.node_id not in by_node:
            if by_node and is_one_client(given):
                raise one_client_error(name)
            by_node[context.node_id] = given if is_one_client(given) else given()
        return by_node[context.node_id]

    def by_cid(context: Context) -> Any:
        if (index := context.node_config.get("partition-id")) is None:
            hint = "give " + flag("node_config", "partition-id=0") + ", with this device's number"
            raise UserError(f"{name} needs a cid", hint)
        return given(str(index) if ids is None else ids[int(index)])

    if is_one_client(given) or is_plain_class(given):
        return kept_client
    if not callable(given):
        raise UserError(f"{name} is of type {type(given).__name__}", f"name {CLIENTS}")
    argument = _argument_of(given)
    if not takes(given, 1) or (argument is None and inspect.isclass(given)):
        raise UserError(
            f"{name} has the arguments {inspect.signature(given)}, and no context or cid alone",
            f"name {CLIENTS} that needs no others; or name only the script, as FILE.py, and it "
            "runs until it starts Flower",
        )
    return by_cid if argument == "cid" else given


def _argument_of(make: Any) -> str | None:
    """Return "context" or "cid", if the name or the type of the first parameter tells."""
    for first in [*inspect.signature(make).parameters.values()][:1]:
        if "Context" in str(first.annotation) or first.name in ("context", "ctx"):
            return "context"
        is_text = first.annotation in (str, "str") and not inspect.isclass(make)
        if is_text or first.name in ("cid", "id") or first.name.endswith("_id"):
            return "cid"
    return None
