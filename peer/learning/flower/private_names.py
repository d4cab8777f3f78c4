"""Every name of flwr that panmesh uses although flwr does not export it.

A new version of flwr may move any of them. `tests/deploy/test_installs.py` tries the oldest and the
newest version that panmesh allows. Flower is imported only when a function here is called.
"""

from __future__ import annotations

import importlib
import sys
from contextlib import suppress
from typing import Any

# The records in which a `NumPyClient` gets and returns its values.
FIT_PREFIX, EVALUATE_PREFIX = "fitins.", "evaluateins."
FIT_REPLY = "fitres"
METRICS_SUFFIX, STATUS_SUFFIX = "res.metrics", "res.status"

NOT_REGISTERED, NOT_IMPLEMENTED = "function registered with name", "does not implement"
"""Words of the errors of a ClientApp and of a `NumPyClient` that lack a function."""
RAISED_EXCEPTION = 2
"""The code of the error reply to an exception in a ClientApp."""
WORKFLOW_MODEL = "parameters"
"""Where `DefaultWorkflow` keeps the model in the ServerApp's `context.state`."""
CLIENT_CALL = "_call"
"""The attribute of a ClientApp that is None unless it is made of a `client_fn`."""

# Functions that are replaced for a while, each with the module that calls it.
MAKES_SERVER = ("flwr.server.compat.app", "init_defaults")
STARTS_NODE_UPDATES = [
    ("flwr.server.compat.app", "start_update_client_manager_thread"),
    ("flwr.server.workflow.default_workflows", "start_update_client_manager_thread"),
]
UPDATES_NODES = ("flwr.server.compat.app_utils", "_update_client_manager")
POOL_OF_SERVER = ("flwr.server.server", "concurrent")

_TELEMETRY = ("flwr.common.telemetry", "flwr.supercore.telemetry", "flwr_datasets.common.telemetry")


def located(place: tuple[str, str]) -> tuple[Any, str]:
    """Return the imported module of one of the places above, and the name in it."""
    module, name = place
    return importlib.import_module(module), name


def turn_telemetry_off() -> None:
    """Overrule the modules that have read FLWR_TELEMETRY_ENABLED already."""
    for name in sys.modules.keys() & _TELEMETRY:
        vars(sys.modules[name])["FLWR_TELEMETRY_ENABLED"] = "0"


def name_the_sender() -> None:
    """Do what Flower's runtime does before newer versions let anybody make a message."""
    with suppress(ImportError):
        from flwr.supercore.task_identity import TaskIdentity

        TaskIdentity.run_id = TaskIdentity.node_id = TaskIdentity.task_id = 1


def number_message(message: Any, number: str) -> None:
    """Give a message the id that Flower's Grid gives it when it is pushed."""
    vars(message.metadata)["_message_id"] = number


def node_info(node: int) -> Any:
    """Return what a Grid tells of a node."""
    from flwr.proto.node_pb2 import NodeInfo

    return NodeInfo(node_id=node)


def client_proxy(node: int, grid: Any) -> Any:
    """Return the `ClientProxy` by which Flower's older strategies reach a node."""
    from flwr.server.compat.grid_client_proxy import GridClientProxy

    return GridClientProxy(node, grid, 1)


def records_of(state: bytes) -> Any:
    """Return the RecordDict in a stored `context.state`, which is Flower's protobuf."""
    from flwr.common.serde import recorddict_from_proto
    from flwr.proto.recorddict_pb2 import RecordDict

    return recorddict_from_proto(RecordDict.FromString(state))


def bytes_of(records: Any) -> bytes:
    """Return what `records_of` reads."""
    from flwr.common.serde import recorddict_to_proto

    return bytes(recorddict_to_proto(records).SerializeToString())
