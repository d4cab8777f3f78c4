"""The table of data sources: the plan's data sets, and a line for each kind of a person's files."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from importlib import import_module
from pathlib import Path

from peer.base.files.user_files import parquet_parts, user_text
from peer.base.sources import Sources
from peer.base.user_code import HELD
from peer.data.dataset.classes import ClassPlan
from peer.data.dataset.dataset import Samples
from peer.data.dataset.dialect import DIALECT, FORMS
from peer.data.sources import arrays, functions, objects, texts
from peer.data.sources.spec import (
    COMMON_OPTIONS,
    ROLES,
    Request,
    decoded,
    shown_spec,
    split_list,
    split_spec,
)
from peer.data.sources.tabular import Tabular, table_files
from peer.errors import UserError
from peer.plan.catalog import DATA_SETS, DataSet

Reader = Callable[[Request], Samples | Tabular]


@dataclass(frozen=True)
class Source:
    """A source: what reads it, and the options that it takes beside the common ones."""

    read: Reader
    options: tuple[str, ...] = ()


_TABLE = Source(table_files, (*ROLES, *DIALECT, "standardise"))


def _read_images(request: Request) -> Samples | Tabular:
    from peer.data.sources import images  # Pillow, only where it is needed

    return images.list_images(request) if request.pretrained else images.read_images(request)


def standard_sources(data_sets: Mapping[str, DataSet]) -> dict[str, Source]:
    """Return the sources of data sets that a plan can name, by name."""
    found = {}
    for name, own in data_sets.items():
        module, _, function = own.reader.partition(":")
        found[name] = Source(getattr(import_module(f"{__package__}.{module}"), function))
    return found


SOURCES: dict[str, Source] = {
    **standard_sources(DATA_SETS),
    "npz": Source(arrays.read_npz, ("standardise",)),
    # The content of a file says what its format is.
    **dict.fromkeys(("table", "csv", "parquet", "xlsx", "arff"), _TABLE),
    "images": Source(_read_images, objects.IMAGE_OPTIONS),
    "text": Source(texts.read_text, ("words", "window", "vocabulary", "topic")),
}
OBJECT_OPTIONS = (*ROLES, *FORMS, "decimal", "dates", "standardise")
_IMPORT = Source(functions.read_import, OBJECT_OPTIONS)
_OBJECT = Source(objects.read_object, (*OBJECT_OPTIONS, *objects.IMAGE_OPTIONS))


def reader_of(sources: Sources) -> tuple[Reader, Request]:
    """Return what `parse_spec` does, for the data of some sources, whatever their classes."""
    read, request = parse_spec(sources.texts.data or "", ClassPlan())
    return read, replace(request, sources=sources)


def parse_spec(spec: str, classes: ClassPlan) -> tuple[Reader, Request]:
    """Return what reads a spec, and the spec taken apart.

    Raises UserError for a source or an option that there is not.
    """
    if "\0" in spec:
        raise UserError(f"a NUL character is in {shown_spec(spec)!r}", "no file has such a name")
    text, name, options = split_spec(spec)
    has_folder = "/" in name or os.sep in name or Path(text).is_absolute()  # as C:\data is
    is_path = has_folder or (":" not in text and "." in name)
    is_path = is_path or (name not in SOURCES and bool(text) and any(parquet_parts(Path(text))))
    if name not in SOURCES and is_path and not text.partition(":")[2].isidentifier():
        name = "npz" if text.endswith(".npz") else "table"
        text = f"{name}:{text}"
    if name not in SOURCES and ":" not in text:
        known = ", ".join(SOURCES)
        raise UserError(f"there is no data source {text!r}", f"there are {known}, module:function")
    source = _OBJECT if text.startswith(HELD) else SOURCES.get(name, _IMPORT)
    allowed = (*source.options, *COMMON_OPTIONS)
    for key in options:
        if key not in allowed:
            raise UserError(
                f"{'data' if source is _OBJECT else name} takes no option {key!r} "
                f"(in {shown_spec(spec)!r})",
                f"there are {', '.join(allowed)}; # and & in a name are written %23 and %26",
            )
    if source is _OBJECT:  # its stored name would mean nothing in a message
        return source.read, Request("data", "the given object", options, classes)
    if name not in SOURCES:
        return source.read, Request(text, decoded(text), options, classes, split_list(text))
    argument = text.partition(":")[2]
    if "vocabulary" in options:
        options["vocabulary"] = user_text(options["vocabulary"])
    files = tuple(map(user_text, split_list(argument)))
    return source.read, Request(text, user_text(decoded(argument)), options, classes, files)
