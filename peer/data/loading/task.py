"""Which task the labels of some data suggest, for commands without a plan file."""

from __future__ import annotations

from dataclasses import replace

from peer.base.sources import Sources, as_sources
from peer.base.user_code import HELD
from peer.data.loading.kinds import read_raw
from peer.data.sources.objects import has_folders, read_object
from peer.data.sources.registry import reader_of
from peer.data.sources.tabular import table_files
from peer.plan.catalog import CUSTOM, HUB
from peer.plan.tables.data import TablePlan
from peer.wording import flag


def infer_task(data: Sources | str, roles: TablePlan, device: str = "cpu") -> tuple[str, str]:
    """Return classification or regression for sources or a spec, and the reason in words.

    Raises UserError.
    """
    sources = as_sources(data)
    spec = sources.texts.data or ""
    if spec.startswith("images:") or has_folders(sources.data):
        return "classification", "a folder a class"
    if roles.positive:
        return "classification", flag("positive") + " makes two classes"
    _, request = reader_of(sources)
    request = replace(request, roles=roles.model_copy(update={"text": ()}), targets="number")
    read = read_object if spec.startswith(HELD) else table_files
    is_own = sources.model is not None and not str(sources.texts.model).startswith(HUB)
    request = replace(request, model=CUSTOM, as_written=is_own, infers_task=True, device=device)
    return read_raw(read, request, quiet=True).task()
