"""A starting node brings its state into today's format, after it has kept a copy.

The registry is replaced first, since its version tells that the copy is made. Every other file is
converted if it needs that, so the next start finishes what a kill has cut off.
"""

from __future__ import annotations

from pathlib import Path

from bootstrap.registry.index_registry import FILE as REGISTRY
from peer.base.files import formats
from peer.base.files.atomic import storing
from peer.base.files.checksummed import read_fields, write_fields
from peer.errors import StateError
from peer.migrate import nodes
from peer.plan import Plan
from peer.storage.originals import convert_plan_file, keep_original, needs_upgrade
from peer.storage.run_directory import PLAN


def upgrade_run(state: Path, plan: Plan) -> None:
    """Convert the state of a node that holds it. That of another plan stays as it is, so that it
    can be refused unchanged. Raises StateError."""
    if not (state / REGISTRY).exists():
        return
    stored = read_fields(state / REGISTRY, formats.STATE)
    registry = nodes.registry(stored, plan)
    if registry.get("plan") != plan.digest:
        return
    if needs_upgrade(state / REGISTRY):
        keep_original(state)
        _write(state / REGISTRY, formats.STATE, registry)
    for name, form, step in nodes.BESIDE_REGISTRY:
        try:
            stored = read_fields(state / name, form)
        except (FileNotFoundError, StateError):
            continue  # whoever needs the file says what is wrong with it
        if (converted := step(stored, plan)) != stored:
            _write(state / name, form, converted)


def upgrade_fleet(directory: Path, run: Path) -> None:
    """Convert the directory of a federation with tickets, which the caller holds.

    One copy has both the directory's own files and its `run`. Raises StateError.
    """
    if needs_upgrade(run / REGISTRY):
        registry = read_fields(run / REGISTRY, formats.STATE)
        keep_original(directory, inner=run.name)
        _write(run / REGISTRY, formats.STATE, registry)
    convert_plan_file(directory / PLAN)


def _write(file: Path, form: formats.Format, fields: nodes.Fields) -> None:
    with storing(file):
        write_fields(file, form, fields)
