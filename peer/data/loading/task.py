"""Which task the labels of some data suggest, for commands without a plan file."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from peer.base.sources import Sources, as_sources
from peer.base.user_code import HELD
from peer.data.dataset.dataset import Array, Samples
from peer.data.encoding.column import Column
from peer.data.sources.objects import has_folders, read_object
from peer.data.sources.registry import reader_of
from peer.plan.catalog import CUSTOM, HUB
from peer.plan.tables.data import TablePlan
from peer.tables.sources.labels import task_of_labels
from peer.tables.sources.tables import column_of, read_tables
from peer.wording import flag


def infer_task(data: Sources | str, roles: TablePlan, device: str = "cpu") -> tuple[str, str]:
    """Return classification or regression for sources or a spec, and the reason in words.

    Commands without a plan file use it. [choice] Numbers are a quantity if some are fractions, or
    if there are over `MANY_CLASSES` different ones, or if most occur once. Numbers with
    leading zeros are codes, if they repeat. Raises UserError.
    """
    sources = as_sources(data)
    spec = sources.texts.data or ""
    if spec.startswith("images:") or has_folders(sources.data):
        return "classification", "a folder a class"
    if roles.positive:
        return "classification", flag("positive") + " makes two classes"
    _, request = reader_of(sources)
    request = replace(request, roles=roles.model_copy(update={"text": ()}), targets="number")
    read = read_object if spec.startswith(HELD) else read_tables
    is_own = sources.model is not None and not str(sources.texts.model).startswith(HUB)
    request = replace(request, model=CUSTOM, as_written=is_own, infers_task=True, device=device)
    found = read(request, quiet=True)
    if isinstance(found, Samples):
        return found.task or _task_of_samples(found.train[1])
    return task_of_labels([column_of(table, found.roles.labels[0]) for table in found.tables])


def _task_of_samples(y: Array) -> tuple[str, str]:
    """Return what `infer_task` does, of labels [m, ...]. In torch, integers are classes."""
    if y.dtype.kind != "f" or y.size != len(y):
        return "classification", "the labels are classes"
    return task_of_labels([Column("the label", "number", y.ravel().astype(np.float64))])
