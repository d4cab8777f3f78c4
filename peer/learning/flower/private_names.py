"""Every name of flwr that panmesh uses although flwr does not export it.

A new release of flwr may move any of them. `tests/deploy/test_installs.py` tries the oldest and the
newest release that panmesh allows.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any

from flwr.common.serde import recorddict_from_proto, recorddict_to_proto
from flwr.proto.node_pb2 import NodeInfo
from flwr.proto.recorddict_pb2 import RecordDict as StoredRecords
from flwr.server.compat import app as legacy_start
from flwr.server.compat.grid_client_proxy import GridClientProxy
from flwr.server.workflow import default_workflows

__all__ = [
    "MAKES_SERVER",
    "REGISTERS_CLIENTS",
    "GridClientProxy",
    "NodeInfo",
    "StoredRecords",
    "recorddict_from_proto",
    "recorddict_to_proto",
]

MAKES_SERVER = (legacy_start, "init_defaults")
"""The function that gives a `server_fn` its `Server` and config, in the module that calls it."""
REGISTERS_CLIENTS = [
    (module, "start_update_client_manager_thread") for module in (legacy_start, default_workflows)
]
"""The function whose thread keeps a `ClientManager` up to date, in each module that calls it."""

# The records in which a `NumPyClient` gets and returns its values.
FIT_PREFIX, EVALUATE_PREFIX = "fitins.", "evaluateins."
FIT_REPLY, EVALUATE_REPLY = "fitres", "evaluateres"
METRICS_SUFFIX, STATUS_SUFFIX = "res.metrics", "res.status"

_TELEMETRY = ("flwr.common.telemetry", "flwr.supercore.telemetry", "flwr_datasets.common.telemetry")


def turn_telemetry_off() -> None:
    """Overrule the modules that have read FLWR_TELEMETRY_ENABLED already."""
    for name in sys.modules.keys() & _TELEMETRY:
        vars(sys.modules[name])["FLWR_TELEMETRY_ENABLED"] = "0"


def name_the_sender() -> None:
    """Do what Flower's runtime does before newer releases let anybody make a message."""
    with suppress(ImportError):
        from flwr.supercore.task_identity import TaskIdentity

        TaskIdentity.run_id = TaskIdentity.node_id = TaskIdentity.task_id = 1


def number_message(message: Any, number: str) -> None:
    """Give a message the id that Flower's Grid gives it when it is pushed."""
    vars(message.metadata)["_message_id"] = number
