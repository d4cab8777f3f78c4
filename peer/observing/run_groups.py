"""The groups that a run directory has stored."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from peer.errors import UserError
from peer.metrics.found_groups import FoundGroups
from peer.metrics.groups import Grouping, Place
from peer.plan import Plan
from peer.storage.run_directory import MODELS, SUMMARY, read_json

_KEY = "found_groups"


def summary_entry(found: FoundGroups | None) -> dict[str, Any]:
    """Return what keeps the groups in the summary of a run that may have no files of models."""
    return {} if found is None else {_KEY: TypeAdapter(FoundGroups).dump_python(found, mode="json")}


def groups_of_run(run: Path, plan: Plan) -> FoundGroups | None:
    """Return the groups in a run's summary, or else in its final models; None if neither has any.

    Damaged files count as absent.
    """
    if not plan.finds_groups:
        return None
    with suppress(UserError, KeyError, ValueError):
        return TypeAdapter(FoundGroups).validate_python(read_json(run / SUMMARY)[_KEY])
    places: dict[Grouping, dict[int, Place]] = {}
    for file in sorted((run / MODELS).glob("peer-*.safetensors")):
        with suppress(OSError, ValueError):
            index = int(file.stem.removeprefix("peer-"))
            if (records := _records_in(file)) is not None:
                grouping, place = records
                places.setdefault(grouping, {})[index] = place
    if not places:
        return None
    # A peer that has left early may hold the models of an older fit.
    usual = max(places, key=lambda grouping: len(places[grouping]))
    return FoundGroups(usual, places[usual], class_names=dict(enumerate(plan.class_names or ())))


def _records_in(file: Path) -> tuple[Grouping, Place] | None:
    from safetensors import SafetensorError
    from safetensors.numpy import load_file

    from peer.learning.blend.blend import groups_in

    try:
        return groups_in(load_file(file))
    except SafetensorError:
        return None
