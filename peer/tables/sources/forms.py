"""Makes tables of each form of `Tabular` data: files, data frames, and lists of images or texts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from peer.base.user_code import user_code_errors
from peer.data.dataset.classes import MAX_CLASSES, ClassPlan
from peer.data.sources.arrays import as_array, from_one_hot
from peer.data.sources.registry import parse_spec
from peer.data.sources.spec import Request, whole_number
from peer.data.sources.tabular import Tabular
from peer.data.sources.texts import read_texts
from peer.errors import UserError
from peer.plan.catalog import CUSTOM
from peer.tables.files.mending import text_column
from peer.tables.files.reading import from_frame, read_prose
from peer.tables.files.table import Table
from peer.tables.sources.tables import Tables, own_roles, read_frames, read_site_frames, read_tables
from peer.wording import option


def tables_of(given: Tabular, request: Request, *, quiet: bool = False) -> Tables:
    """Read what a source has passed on. If `quiet`, files give no notes. Raises UserError."""
    match given.form:
        case "files":
            return read_tables(request, quiet=quiet)
        case "frame":
            return read_frames(request, [given.content])
        case "labelled frame":
            return _labelled_frame(given.content, request)
        case "images":
            return _image_tables(given.content, request)
        case "texts":
            return _text_table(Path(request.argument), request)
        case "sites":
            found = read_site_frames(request, given.content, quiet=request.infers_task)
        case "labelled sites":
            found = _labelled_sites(given.content, request)
    # A frame gives the result of its file. Only a user's model may count on the order of columns.
    return found._replace(frames=request.model == CUSTOM)


def tables_again(spec: str, request: Request) -> Tables:
    """Read the tables of a spec once more, by another request. Raises UserError."""
    given = parse_spec(spec, ClassPlan())[0](request)
    assert isinstance(given, Tabular)
    return tables_of(given, request, quiet=True)


def _labelled_frame(parts: tuple[Any, ...], request: Request) -> Tables:
    """Return the table of (frame, y) or (training frame, y, test frame, y)."""
    with user_code_errors(f"data: {request.argument}: the labels are no array"):
        labels = [as_array(y) for y in parts[1::2]]
    if request.targets == "classes":
        labels, _ = from_one_hot(labels)
    return read_frames(request, parts[::2], [y * 1 if y.dtype == bool else y for y in labels])


def _labelled_sites(sites: Mapping[str, tuple[Any, ...]], request: Request) -> Tables:
    tables = []
    for name, parts in sites.items():
        found = _labelled_frame(parts, replace(request, text=name))
        tables.append(replace(found.tables[0], source=name))
        roles = found.roles
    return Tables(tuple(tables), roles, named=True)


def _image_tables(
    folders: Sequence[tuple[str, list[Path], list[Path]]], request: Request
) -> Tables:
    """Return a table of each folder, with the paths of its images and their classes."""
    tables = []
    for folder, train, test in folders:
        cells = {
            "file": [*map(str, (*train, *test))],
            "class": [path.parent.name for path in (*train, *test)],
            "side": ["train"] * len(train) + ["test"] * len(test),
        }
        rows = np.arange(len(train) + len(test))
        columns = tuple(text_column(name, rows, texts) for name, texts in cells.items())
        tables.append(Table(folder, (*cells,), columns, 1 + rows, "image"))
    side = "side" if any(test for _, _, test in folders) else None
    roles = own_roles(request, text=("file",), label="class", split_column=side, omit=("side",))
    return Tables(tuple(tables), roles, images=True)


def _text_table(path: Path, request: Request) -> Tables:
    """Return a table of the items. Their topic is a language model's group, else the label."""
    if own := [key for key in ("words", "window", "vocabulary") if key in request.options]:
        raise UserError(f"a pretrained model has its own tokens, so {own[0]}= has no effect")
    texts, topics = read_texts(
        path, whole_number(request.options, "topic", 1, MAX_CLASSES), read_prose
    )
    if not texts:
        raise UserError(f"{path} has no text")
    if topics is None and request.labelled:
        raise UserError(
            f"{path} has no labels",
            "give a table with "
            + option("label", "COLUMN")
            + ', or set task.kind = "language-model" in the plan',
        )
    columns = {"text": texts} | ({} if topics is None else {"topic": topics})
    table = from_frame(columns, str(path), text=[*columns])
    topic = {"label" if request.labelled else "group": topics and "topic"}
    return Tables((table,), own_roles(request, text=("text",), **topic))
