"""The encoding that a plan takes from a public example table."""

from __future__ import annotations

from pathlib import Path

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.cli.table_options import table_spec
from peer.data.dataset.dialect import Dialect
from peer.data.encoding.summary import merge
from peer.data.loading.loading import infer_task, read_data
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.catalog import OWN
from peer.plan.tables.data import Encoding, TablePlan
from peer.tables.loading.table_data import TableData


def example_of(
    file: Path, roles: TablePlan, task: str | None, *, has_columns: bool
) -> tuple[Encoding, str]:
    """Return the encoding of a public example table, and its task unless one is given. All of its
    rows and categories count, because they are no secret. Without `has_columns`, as for a
    pretrained model, it has only the classes or the label's range. Raises UserError."""
    if not roles.labels:
        raise UserError("which column of the example is the label?", "give --label COLUMN")
    spec = table_spec([file], Dialect())
    task = task or infer_task(spec, roles)[0]
    plan = Plan.model_validate({"n": 2, "data": OWN, "task": {"kind": task}, "table": roles})
    data = read_data(spec, plan, "number" if task == "regression" else "classes")
    assert isinstance(data, TableData)
    encoding = merge({0: data.public_summary()}, plan)
    if not has_columns:
        return Encoding(classes=encoding.classes, target=encoding.target), task
    data.dataset(encoding, quiet=True)  # it refuses what no device could use
    if listed := [
        f"{own.name} ({len(own.categories)})" for own in encoding.columns if own.categories
    ]:
        warn_once(
            f"the plan shows every device the example's categories of {shown(listed)}; so the "
            "example must be public or made up, and --omit leaves a column out"
        )
    return encoding, task
