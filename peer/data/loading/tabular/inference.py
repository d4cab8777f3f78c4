"""Infers the task from a table's label, for commands that have no plan file."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from peer.base.names import printable
from peer.data.dataset.classes import ClassPlan
from peer.data.encoding.columns import as_numbers
from peer.data.loading.tabular.labels import MANY_CLASSES
from peer.data.sources.registry import parse_spec
from peer.data.sources.tables import column_of, read_tables
from peer.plan.tables.data import TablePlan


def infer_task(spec: str, roles: TablePlan) -> tuple[str, str]:
    """Return classification or regression for the tables of a spec, and the reason in words.

    [choice] Numbers are a quantity if some are fractions, or if there are over `MANY_CLASSES`
    different ones, or if most occur once. Raises UserError.
    """
    if spec.startswith("images:"):
        return "classification", "a folder a class"
    if roles.positive:
        return "classification", "--positive makes two classes"
    _, request = parse_spec(spec, ClassPlan())
    tables = read_tables(
        replace(request, roles=roles.model_copy(update={"text": ()}), targets="number"), quiet=True
    ).tables
    name = printable(roles.labels[0])
    columns = [column_of(table, roles.labels[0]) for table in tables]
    values = np.concatenate([as_numbers(c, np.arange(len(c.values)))[0] for c in columns])
    if 2 * sum(len(c.values) for c in columns if c.kind == "text") > len(values):
        return "classification", f"{name} holds names"
    values = values[~np.isnan(values)]
    different = np.unique(values)
    if len(different) > 2 and (different % 1).any():
        return "regression", f"{name} holds fractions"
    many = len(different) > min(MANY_CLASSES, max(2, len(values) // 2))
    kind = "regression" if many else "classification"
    return kind, f"{name} holds {len(different):,} different numbers"
