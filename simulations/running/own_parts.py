"""The code and the data that a user has brought to a study, by their names in messages."""

from __future__ import annotations

import glob
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from peer.base.sources import Sources, Texts
from peer.base.user_code import BARE, import_module
from peer.data.dataset.classes import ClassPlan
from peer.data.sources.registry import SOURCES, parse_spec
from peer.matching.registry import own_methods
from peer.metrics.rows import METRICS
from simulations.running.fingerprints import fingerprint, is_library

DATA = "data"
_ARGUMENTS = dict(zip(Texts._fields, (DATA, "model", "task", "train", "evaluate"), strict=True))


def own_parts(sources: Sources, methods: Iterable[str]) -> dict[str, object]:
    """Return the objects that runs of these methods call or read. Raises UserError.

    Relative paths of data stay so, and a project can be moved.
    """
    parts: dict[str, object] = {}
    for part, name in _ARGUMENTS.items():
        given = getattr(sources, part)
        if isinstance(given, str):
            parts[name] = given, _named_by(given, name)
        elif given is not None:
            parts[name] = given, sources.options if name == DATA else ""
    if (app := sources.flower) is not None:
        parts["flower"] = app.digest, getattr(app, "held", None)
    registered = own_methods()
    parts |= {method_part(name): registered[name] for name in methods if name in registered}
    return parts | {f"the metric {name}": function for name, function in METRICS.items()}


def method_part(name: str) -> str:
    """Return the name that an own method has among the parts."""
    return f"the method {name}"


def fingerprints(parts: dict[str, object], *, reads_files: bool = False) -> dict[str, str | None]:
    """Return each part's `fingerprint`. Only the data's files count, as code may write files."""
    return {
        name: fingerprint(part, reads_files=reads_files and name == DATA)
        for name, part in parts.items()
    }


def modules_by_path(sources: Sources) -> list[str]:
    """Return the user's modules that the sources name by import paths, instead of by objects."""
    given = {name: getattr(sources, part) for part, name in _ARGUMENTS.items()}
    paths = (_import_path(text, name) for name, text in given.items() if isinstance(text, str))
    return [path[0] for path in paths if path is not None and not is_library(path[0])]


def data_function(sources: Sources) -> str | None:
    """Return the import path of the sources' data without its options, if they are a function."""
    is_path = isinstance(sources.data, str) and _import_path(sources.data, DATA) is not None
    return sources.data.partition("#")[0] if is_path else None


def _import_path(text: str, argument: str) -> tuple[str, str] | None:
    """Return the module and the attribute that a text names, if it is an import path."""
    module, _, rest = text.removesuffix(BARE).partition("#")[0].partition(":")
    attribute = rest.partition("(")[0]
    is_source = module in (SOURCES if argument == DATA else ("hf",))
    is_path = all(name.isidentifier() for name in (*module.split("."), attribute))
    return (module, attribute) if is_path and not is_source else None


def _named_by(text: str, argument: str) -> Any:
    """Return the code of an import path, or the paths of the files of a spec of data."""
    if (path := _import_path(text, argument)) is not None:
        return getattr(import_module(path[0], argument), path[1], None)
    if argument != DATA:
        return None
    _, request = parse_spec(text, ClassPlan())
    files = []
    for part in filter(None, (*request.parts, request.options.get("vocabulary"))):
        for name in [part] if os.access(part, os.F_OK) else glob.glob(part, recursive=True):  # noqa: PTH207 - Path.glob takes no absolute one
            files += [Path(name), *Path(name).rglob("*")]
    return sorted(files)
