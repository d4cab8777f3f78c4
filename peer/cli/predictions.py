"""What `peer predict` writes of its files, folders and texts."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from peer.base.files.spreadsheet import csv_text
from peer.base.logs import warn_once
from peer.base.names import natural, shown
from peer.data.dataset.dataset import Array
from peer.data.sources.texts import prompt_inputs
from peer.errors import UserError
from peer.export.answers.as_given import outputs_for_file
from peer.export.inputs.kind import TEXT_SUFFIXES, kind_of
from peer.export.inputs.table_tools import NOTHING_GIVEN, Given, table_tools
from peer.export.learned import OpaqueModel
from peer.export.model import LearnedModel


class _Part(NamedTuple):
    """Some inputs [m, *shape], the file of each, and its cells that are kept."""

    inputs: Array
    files: Sequence[str]
    kept: Sequence[Sequence[str]] = ()


def predictions(
    model: LearnedModel,
    paths: Sequence[Path],
    texts: Sequence[str],
    given: Given,
    *,
    scores: bool,
    as_csv: bool,
    interval: bool = False,
) -> tuple[str, int]:
    """Return the predictions as text, and their number. Unless there is a single file, each names
    its file. With `scores`, or `as_csv`, it is CSV. The columns `given.keep` and the `interval`
    go with `scores`. Raises UserError."""
    if isinstance(model, OpaqueModel):
        if texts or scores or as_csv or _says_more(given):
            raise UserError(
                "only your own code knows the texts, columns and scores of this module",
                "name files of its inputs, without further flags; each gives a line of JSON",
            )
        lines = [f"{json.dumps(outputs_for_file(model.call, path))}\n" for path in paths]
        return "".join(lines), len(lines)
    parts = [*_parts(model, paths, given)]
    if texts:
        parts.append(_Part(_text_inputs(model, texts), [""] * len(texts)))
    named = len(paths) + bool(texts) > 1 or any(map(kind_of(model.card).holds_samples, paths))
    header, rows = list[str](), list[list[str]]()
    for inputs, files, kept in parts:
        if len(kept) != len(inputs) and given.keep:
            raise UserError("only a table has columns to keep", "leave out --keep")
        if scores:
            header, *own = model.records(inputs, interval=interval)
            if len(set(files)) > 1:  # each file is one sample
                own = [["0", *row[1:]] for row in own]
            if given.keep:
                header = [*given.keep, *header]
                own = [[*cells, *row] for cells, row in zip(kept, own, strict=True)]
        else:
            own = [[line] for line in model.labels(model.classes_of(inputs))]
        rows += [[file] * named + row for file, row in zip(files, own, strict=True)]
    if scores:
        return csv_text([["file"] * named + header, *rows]), len(rows)
    if as_csv:
        return csv_text(rows), len(rows)
    return "".join("\\n".join("\t".join(row).splitlines()) + "\n" for row in rows), len(rows)


def _says_more(given: Given) -> bool:
    return bool(given.label or given.omit) or given.dialect != NOTHING_GIVEN.dialect


def _parts(model: LearnedModel, paths: Sequence[Path], given: Given) -> Iterator[_Part]:
    """Yield the inputs in their order; images that follow each other are read together."""
    card = model.card
    kind = kind_of(card)
    reads_text = card.schema.text if card.base is None else card.base.reads == "text"
    suffixes = TEXT_SUFFIXES
    if not reads_text and (len(paths) > 1 or any(path.is_dir() for path in paths)):
        from peer.data.sources.images import SUFFIXES

        suffixes = SUFFIXES

    def is_sample(path: Path) -> bool:
        is_image = suffixes is not TEXT_SUFFIXES and path.suffix.lower() in suffixes
        return is_image or kind.holds_samples(path)

    for together, group in groupby(paths, is_sample):
        if not together:
            for file in group:
                inputs = kind.of_file(file, given)
                kept = (
                    table_tools().kept_cells(file, card, given, len(inputs)) if given.keep else ()
                )
                yield _Part(inputs, [str(file)] * len(inputs), kept)
            continue
        files = [f for path in group for f in (_files(path, suffixes) if path.is_dir() else [path])]
        if reads_text:
            inputs = _text_inputs(model, [*map(table_tools().prose, files)])
        else:
            inputs = kind.of_images(files)
        yield _Part(inputs, [*map(str, files)])


def _text_inputs(model: LearnedModel, texts: Sequence[str]) -> Array:
    card = model.card
    if card.base is not None and card.base.reads == "text":
        return kind_of(card).of_objects(texts)
    if not card.schema.text:
        raise UserError("the model does not take texts", "name a file, and leave out --text")
    return prompt_inputs(texts, card.schema)


def _files(folder: Path, suffixes: frozenset[str]) -> list[Path]:
    """Return the files of a kind in and below a folder, in natural order. Raises UserError."""
    from peer.data.sources.images import is_hidden, without_broken

    def fail(error: OSError) -> None:
        raise UserError(f"cannot read {error.filename}: {error.strerror}")

    files = []
    for parent, folders, names in os.walk(folder, onerror=fail):
        folders[:] = [name for name in folders if not is_hidden(Path(name))]
        files += [Path(parent, name) for name in names if not is_hidden(Path(name))]
    wanted = [file for file in files if file.suffix.lower() in suffixes]
    if not wanted:
        raise UserError(
            f"{folder} has no file that ends in {', '.join(sorted(suffixes))}",
            "name tables one by one",
        )
    if others := sorted({file.name for file in set(files) - set(wanted)}):
        warn_once(f"{folder}: skipped {shown(others)}")
    if suffixes is not TEXT_SUFFIXES:
        wanted = without_broken(wanted, folder)
    return sorted(wanted, key=lambda file: natural(str(file)))
