"""The names of the files that a run leaves, and how its JSON files are read and written.

A run directory holds `plan.toml`, `metrics.jsonl` (a row a peer and round), `topology.jsonl` (who
averaged with whom) and `summary.json`; of live peers `traffic.json` (bytes by message kind), and of
all runs but those of a study `models/`, every peer's final model. A peer's state directory is the
run directory of that one peer; `peer.storage.runs` writes, reads and merges such directories.

Rows are appended and flushed. Only a plan that goes on past round T drops old ones. A process
killed while it writes leaves a torn last line: readers drop it and the next writer cuts it off. A
round that is run again after a restart appends its row again: the last row of each (peer, round)
counts.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any

from peer.base.files.atomic import write_atomically
from peer.base.files.formats import RUN, Format
from peer.base.files.user_files import parse_json, text_of
from peer.errors import UserError
from peer.plan import Plan

METRICS = "metrics.jsonl"
TOPOLOGY = "topology.jsonl"
PLAN = "plan.toml"
SUMMARY = "summary.json"
TRAFFIC = "traffic.json"
HEALTH = "health.json"
COMPARISON = "comparison.json"
ADMISSION = "admission.json"
"""A `peer.storage.admission.Admission`."""
INVITATIONS = "invitations.json"
NODE_KEY = "bootstrap.pem"
"""The devices and the secret key, in the directory of a bootstrap node with tickets."""
START = "start.safetensors"
"""A `peer.storage.start.Start`, of `MAX_START` bytes at most."""
MAX_START = 2 << 30
MAX_JSON_BYTES = 1 << 28
"""Of a summary, or any other JSON file of a run."""
INTERRUPTED = "interrupted"
"""Key of a summary that says that the run was ended before its last round."""
MODELS = "models"
COMMON = "common"
"""Beside a simulation's `MODELS`, under the same names: the weights that the sites have shared."""
REPLICA = "replica-"
EARLIER = "earlier"
"""The folder of what a device or a node had before each change of its federation."""
LEFT = "left.txt"
"""The mark of a device that has left its federation for good."""


@cache
def panmesh_version() -> str:
    """Return the installed version of panmesh, or "unknown" in a tree that is not installed."""
    try:
        return version("panmesh")
    except PackageNotFoundError:
        return "unknown"


def read_plan(run: Path) -> Plan:
    """Return the plan of a run directory. Raises UserError when it has none."""
    return Plan.load(run / PLAN)


def read_json(path: Path, form: Format = RUN) -> dict[str, Any]:
    """Return the object of a JSON file, {} if there is no such file. Raises UserError otherwise."""
    try:
        if not path.exists():
            return {}
        table = parse_json(text_of(path, "the file", limit=MAX_JSON_BYTES))
    except (OSError, ValueError) as error:
        raise UserError(f"cannot read {path}: {error}") from None
    if not isinstance(table, dict):
        raise UserError(f"{path} does not hold a JSON object")
    form.check(table, path)
    return table


def find_runs(path: Path) -> list[Path]:
    """Return the run directories at `path`: itself, or else those directly below it, by name.

    Raises UserError when there is none.
    """
    if (path / METRICS).exists():
        return [path]
    runs = sorted(file.parent for file in path.glob(f"*/{METRICS}"))
    if not runs:
        raise UserError(
            f"{path} is not a run directory: no {METRICS} in it",
            "give the --out directory of a run, or the --state directories of its peers",
        )
    return runs


def write_json(path: Path, value: Mapping[str, Any] | Sequence[Mapping[str, Any]]) -> None:
    """Replace `path` by a JSON object, or a list of them; after a crash the old or the new file is
    there, whole."""
    write_atomically(path, json.dumps(value, indent=2) + "\n")


def numbered_folders(parent: Path) -> list[Path]:
    """Return the folders in `parent` whose names are numbers, the highest last."""
    folders = (path for path in parent.glob("*") if path.name.isdecimal())
    return sorted(folders, key=lambda path: int(path.name))


def replica_states(state: Path) -> list[Path]:
    """Return the directories of the replicas that have run with a state directory, by number."""
    found = [path for path in state.glob(f"{REPLICA}*") if path.name[len(REPLICA) :].isdecimal()]
    return sorted(found, key=lambda path: int(path.name[len(REPLICA) :]))
