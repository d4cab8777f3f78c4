"""The readers for a model whose card says that it `reads_by_position`.

Such models know no names of columns. They need the columns in the file's order and unscaled,
every row on its side of the split, labels as they were spelt, and images as they were decoded.
So these rules are final: the other readers may change, these may not.
"""

from __future__ import annotations

import csv
from collections.abc import Collection, Sequence
from pathlib import Path

import numpy as np

from peer.base.names import printable, shown
from peer.base.user_code import import_callable, user_code_errors
from peer.data.dataset.dataset import Array, Samples
from peer.data.sources import arrays, functions
from peer.data.sources.registry import Reader
from peer.data.sources.spec import COMMON_OPTIONS, Request
from peer.data.sources.tabular import Tabular, table_files
from peer.errors import UserError
from peer.wording import option

_OPTIONS = (*COMMON_OPTIONS, "label", "group", "size", "words", "window", "vocabulary", "topic")
_HINT = "this model knows no names of columns: give the data and options that it was trained with"
_IMAGES = (".png", ".jpg", ".jpeg")


def reader_by_position(read: Reader, request: Request) -> Reader:
    """Return what replaces the usual reader of a request. Raises UserError for an option or a plan
    that such a model cannot follow."""
    if others := [key for key in request.options if key not in _OPTIONS]:
        raise UserError(f"{request.text}: the model's data take no option {others[0]!r}", _HINT)
    if request.targets != "classes" or request.encoding or request.classes.names:
        raise UserError(
            f"{request.text}: the model's data take no [task], [encoding] or class_names", _HINT
        )
    if request.text.startswith("images:"):
        return _read_images
    readers: dict[Reader, Reader] = {
        table_files: _read_csv,
        arrays.read_npz: _read_npz,
        functions.read_import: _read_import,
    }
    return readers.get(read, read)


def read_rows(path: Path, left_out: Collection[str]) -> tuple[Array, dict[str, list[str]]]:
    """Return the numbers [m, columns] of a CSV file in its order, and the texts [m] of the columns
    `left_out` by name. Raises UserError."""
    try:
        with path.open(newline="", encoding="utf-8-sig") as file:
            rows = csv.reader(file)
            header = next(rows, [])
            special = {header.index(name): name for name in left_out if name in header}
            texts: dict[str, list[str]] = {name: [] for name in special.values()}
            x = []
            for row in filter(None, rows):
                try:
                    cells = [cell for at, cell in enumerate(row) if at not in special]
                    if len(row) != len(header):
                        raise ValueError(f"{len(row)} cells, but the header has {len(header)}")
                    x.append(np.array([*map(float, cells)], dtype=np.float32))
                except ValueError as error:
                    why = printable(str(error), 100)
                    raise UserError(f"{path}, line {rows.line_num}: {why}", _HINT) from None
                for at, name in special.items():
                    texts[name].append(row[at].strip())
    except (OSError, UnicodeDecodeError, csv.Error) as error:
        raise UserError(f"cannot read {path} as CSV: {error}", _HINT) from None
    return np.array(x, dtype=np.float32).reshape(len(x), len(header) - len(special)), texts


def read_pixels(path: Path, shape: Sequence[int]) -> Array:
    """Return the bytes of an image in the `shape` [channels, height, width]. Raises UserError."""
    from peer.data.sources.images import opened

    with opened(path) as image:
        resized = image.convert("L" if shape[0] == 1 else "RGB").resize((shape[2], shape[1]))
        return np.moveaxis(np.atleast_3d(np.asarray(resized, dtype=np.uint8)), 2, 0)


def _numbered(*parts: Sequence[str]) -> tuple[list[Array], tuple[str, ...] | None]:
    """Return the class numbers of lists of labels, and the names; whole numbers stay numbers."""
    names = tuple(sorted({name for part in parts for name in part}))
    numeric = all(name.isdecimal() and len(name) <= 6 for name in names)
    numbers = {name: int(name) if numeric else at for at, name in enumerate(names)}
    labels = [np.array([numbers[name] for name in part], dtype=np.int64) for part in parts]
    return labels, None if numeric else names


def _samples(
    inputs: Sequence[Array], labels: Sequence[Array], names: tuple[str, ...] | None
) -> Samples:
    train, *test = zip(inputs, labels, strict=True)
    scale = 1 / 255 if all(x.dtype == np.uint8 for x in inputs) else 1.0
    colour = arrays.colour_of(inputs[0])
    return Samples(train, test[0] if test else None, names, scale, colour=colour)


def _read_csv(request: Request) -> Samples:
    label, group = request.options.get("label"), request.options.get("group")
    if label is None:
        raise UserError(
            f"{request.argument}: which column is the label?", "add " + option("label", "COLUMN")
        )
    left_out = (label,) if group is None else (label, group)
    x, texts = read_rows(Path(request.argument), left_out)
    if missing := [name for name in left_out if name not in texts]:
        raise UserError(f"{request.argument} has no column {shown(missing)}", _HINT)
    samples = _samples([x], *_numbered(texts[label]))
    return samples._replace(group=None if group is None else texts[group], left_out=left_out)


def _read_npz(request: Request) -> Samples:
    return _from_arrays(arrays.npz_parts(request.argument))


def _read_import(request: Request) -> Samples | Tabular:
    function = import_callable(request.argument, "data")
    with user_code_errors(f"data: {request.argument} failed"):
        result = function()
        if isinstance(result, tuple) and len(result) in (2, 4):
            return _from_arrays([np.asarray(part) for part in result])
    return functions.from_result(result, request)


def _from_arrays(parts: Sequence[Array]) -> Samples:
    labels, names = [y.reshape(-1) if y.shape[1:] == (1,) else y for y in parts[1::2]], None
    if any(y.dtype.kind in "US" for y in labels):
        labels, names = _numbered(*(y.astype(str).ravel().tolist() for y in labels))
    # Fractions stay, and are refused with the other bad labels.
    labels = [
        y.astype(np.int64) if y.dtype.kind == "f" and not (y % 1).any() else y for y in labels
    ]
    return _samples([arrays.channels_first(x) for x in parts[::2]], labels, names)


def _read_images(request: Request) -> Samples:
    from peer.data.sources.images import opened, size_of

    folder = Path(request.argument)
    parts = [folder / "train", folder / "test"] if (folder / "train").is_dir() else [folder]
    classes = [path for part in parts for path in sorted(part.glob("*")) if path.is_dir()]
    found = [f for own in classes for f in sorted(own.iterdir()) if f.suffix.lower() in _IMAGES]
    files = [own for part in parts if (own := [f for f in found if f.parent.parent == part])]
    if not files:
        raise UserError(f"there are no .png or .jpg files in {parts[0]}/<class>/", _HINT)
    with opened(files[0][0]) as first:
        size = size_of(request.options["size"]) if "size" in request.options else first.size
        shape = (1 if first.getbands()[0] in ("1", "L", "I", "F") else 3, *size[::-1])
    # A folder without images is a class, too.
    (_, *labels), names = _numbered(
        [path.name for path in classes], *([file.parent.name for file in own] for own in files)
    )
    return _samples(
        [np.stack([read_pixels(f, shape) for f in own]) for own in files], labels, names
    )
