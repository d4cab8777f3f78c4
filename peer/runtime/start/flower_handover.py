"""Hands the dry run of a ServerApp from a simulation to the processes of its peers.

Each of these would otherwise repeat it, with the real trainings of all nodes. The file lies beside
their states, and lasts no longer than the simulation that has written it.
"""

from __future__ import annotations

from dataclasses import fields
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgpack
import numpy as np

from peer.base.files.atomic import OWNER_ONLY, write_atomically
from peer.learning.flower.private_names import bytes_of, records_of
from peer.learning.flower.running import import_flower
from peer.learning.flower.server_rules import Optimiser, Rule
from peer.learning.learner import LocalState
from peer.plan import Plan

if TYPE_CHECKING:
    from peer.learning.flower.dry_app import Shown

HANDOVER = "dry-run.msgpack"


def hand_over(shown: Shown, plan: Plan, directory: Path) -> None:
    """Write what a dry run has shown for the peers of a plan, whose states are in `directory`."""
    from flwr.app import RecordDict

    def packed_instruction(instruction: Any) -> Any:
        return instruction._replace(records=bytes_of(RecordDict(dict(instruction.records))))

    server = {field.name: getattr(shown.server, field.name) for field in fields(shown.server)}
    server["initial"] = _packed(shown.server.initial)
    server["appended"] = {kind: _packed(arrays) for kind, arrays in shown.server.appended.items()}
    rounds = [
        {
            kind: {index: packed_instruction(sent) for index, sent in by_peer.items()}
            for kind, by_peer in by_kind.items()
        }
        for by_kind in shown.server.instructions.rounds
    ]
    server["instructions"] = rounds, dict(shown.server.instructions.fallback)
    content = shown._asdict() | {"server": server, "folder": str(shown.folder)}
    packed = msgpack.packb((plan.n, plan.seed, content))
    write_atomically(directory / HANDOVER, packed, mode=OWNER_ONLY)  # a config may hold a token


def handed_over(plan: Plan, directory: Path) -> Shown | None:
    """Return what `hand_over` has written for this plan, if there is any."""
    if not (file := directory / HANDOVER).is_file():
        return None
    n, seed, content = msgpack.unpackb(file.read_bytes(), use_list=False, strict_map_key=False)
    if (n, seed) != (plan.n, plan.seed):
        return None
    import_flower()
    from peer.learning.flower.dry_app import Shown
    from peer.learning.flower.scripts import ScriptFacts

    script = content["script"] and ScriptFacts(*content["script"])
    parts = {
        "server": _server_of(content["server"]),
        "script": script,
        "folder": Path(content["folder"]),
    }
    return Shown(**content | parts)


def _packed(arrays: LocalState) -> dict[str, Any]:
    return {name: (array.dtype.str, array.shape, array.tobytes()) for name, array in arrays.items()}


def _unpacked(packed: dict[str, Any]) -> LocalState:
    return {
        name: np.frombuffer(data, dtype).reshape(shape)
        for name, (dtype, shape, data) in packed.items()
    }


def _server_of(packed: dict[str, Any]) -> Any:
    from peer.learning.flower.instructions import Instruction, Instructions
    from peer.learning.flower.server import ServerSide

    def instruction_of(values: tuple[Any, ...]) -> Instruction:
        instruction = Instruction(*values)
        return instruction._replace(records=dict(records_of(values[2])))

    packed_rounds, fallback = packed["instructions"]
    rounds = [
        {
            kind: {index: instruction_of(values) for index, values in by_peer.items()}
            for kind, by_peer in by_kind.items()
        }
        for by_kind in packed_rounds
    ]
    fallback = {
        key: [*value] if isinstance(value, tuple) else value for key, value in fallback.items()
    }
    parts: dict[str, Any] = {
        "initial": _unpacked(packed["initial"]),
        "appended": {kind: _unpacked(arrays) for kind, arrays in packed["appended"].items()},
        "instructions": Instructions(rounds, fallback),
        "rule": Rule(*packed["rule"]),
        "optimisers_by_round": [
            values and Optimiser(*values) for values in packed["optimisers_by_round"]
        ],
    }
    return ServerSide(**packed | parts)
