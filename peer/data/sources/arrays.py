"""Inputs and labels as arrays: from npz files, or as a function has returned them."""

from __future__ import annotations

import logging
import lzma
import tokenize
import zipfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from peer.base.names import shown
from peer.data.dataset.classes import ClassPlan, numbered_arrays
from peer.data.dataset.dataset import Array, Samples
from peer.data.dataset.schema import COLOURS
from peer.data.sources.spec import Request
from peer.errors import UserError

log = logging.getLogger(__name__)

_DAMAGED = (
    ValueError, EOFError, zipfile.BadZipFile, AttributeError, TypeError, LookupError, RuntimeError,
    OverflowError, MemoryError, SyntaxError, zlib.error, lzma.LZMAError, tokenize.TokenError,
)  # fmt: skip
"""What numpy raises for a damaged file, and for one of other things than plain arrays."""


def read_npz(request: Request) -> Samples:
    """Read plain arrays; inputs as in `from_arrays`. Raises UserError."""
    return from_arrays(npz_parts(request.argument), request.argument, request)


def npz_parts(path: str) -> tuple[Array, ...]:
    """Return (x, y) or (x_train, y_train, x_test, y_test) of an npz file. Raises UserError."""
    with _opened(path) as file:
        arrays = {key: file[key] for key in file}
    for keys in (("x_train", "y_train", "x_test", "y_test"), ("x", "y")):
        if all(key in arrays for key in keys):
            if others := sorted(set(arrays) - set(keys)):
                log.warning("%s: skipped the arrays %s", path, shown(others))
            return tuple(arrays[key] for key in keys)
    raise UserError(
        f"{path} has no x and y, nor x_train, y_train, x_test and y_test",
        f"it has {shown(sorted(arrays)) or 'nothing'}",
    )


@contextmanager
def _opened(path: str) -> Iterator[Mapping[str, Array]]:
    """Open an npz file; an array is read when it is asked for. Raises UserError."""
    try:
        with np.load(path, allow_pickle=False) as file:
            yield file
    except OSError as error:
        raise UserError(f"cannot read {path!r} as npz: {error.strerror or error}") from None
    except _DAMAGED as error:
        # numpy's own words are of use to who calls it only.
        objects = "allow_pickle" in str(error)
        raise UserError(
            f"cannot read {path!r} as npz: it is no npz file of plain arrays",
            "arrays of Python objects are not read: save them as numbers or as text, "
            "y.astype(str) say"
            if objects
            else "",
        ) from None


def as_array(part: Any) -> Array:
    """Return an array of what is one, or a tensor, a sparse matrix, or a sequence of these."""
    if hasattr(part, "detach"):  # a torch tensor, which need not be imported for that
        part = part.detach().cpu().resolve_conj().resolve_neg()
        if str(part.dtype) == "torch.bfloat16":
            part = part.float()
        return np.asarray(part.to_dense() if part.is_sparse else part)
    if hasattr(part, "toarray"):
        part = part.toarray()
    if isinstance(part, list | tuple) and any(hasattr(own, "detach") for own in part):
        part = [as_array(own) for own in part]
    return np.asarray(part)


def from_arrays(arrays: tuple[Array, ...], source: str, request: Request) -> Samples:
    """Return the samples of (x, y) or (x_train, y_train, x_test, y_test).

    [choice] [m, h, w] are images of one channel; the last axis of [m, h, w, c] is moved first when
    only it can be the channels; bytes are scaled to [0, 1].
    """
    return labelled([channels_first(x) for x in arrays[::2]], list(arrays[1::2]), source, request)


def labelled(inputs: list[Array], targets: list[Array], source: str, request: Request) -> Samples:
    """Return the samples of inputs and labels: to train, and perhaps to test. Raises UserError."""
    if len({x.dtype == np.uint8 for x in inputs}) > 1:
        raise UserError(
            f"{source}: only one of x_train and x_test holds bytes, which are scaled to [0, 1]",
            "store both as the same type",
        )
    classes = request.classes
    class_names = columns = None
    if request.targets == "classes":
        # pandas keeps names as objects.
        targets = [y.astype(str) if y.dtype == object else y for y in targets]
        labels, columns = from_one_hot(targets)
        if columns is not None:
            classes = _agreed(columns, classes, source)
        targets, class_names = numbered_arrays(labels, source, classes)
    pairs = list(zip(inputs, targets, strict=True))
    scale = 1 / 255 if all(x.dtype == np.uint8 for x in inputs) else 1.0
    return Samples(
        pairs[0],
        pairs[1] if len(pairs) == 2 else None,
        class_names,
        scale,
        colour=colour_of(inputs[0]),
        classes=columns,
        lists_classes=classes.names is not None,
    )


def from_one_hot(labels: list[Array]) -> tuple[list[Array], int | None]:
    """Return class numbers and the number of classes of one-hot labels [m, classes]; of others the
    labels and None."""
    if not all(y.ndim == 2 and y.shape[1] > 1 and y.dtype.kind in "biuf" for y in labels):
        return labels, None
    if len({y.shape[1] for y in labels}) > 1:
        return labels, None
    if not all(((y == 0) | (y == 1)).all() and (y.sum(axis=1) == 1).all() for y in labels):
        return labels, None
    return [y.argmax(axis=1) for y in labels], labels[0].shape[1]


def _agreed(columns: int, classes: ClassPlan, source: str) -> ClassPlan:
    """Return what is known of classes from one-hot labels, too. Raises UserError."""
    has_grown = classes.may_grow and columns > (classes.count or 0)
    if classes.count not in (None, columns) and not has_grown:
        raise UserError(
            f"{source}: labels with {columns} columns, but the plan has {classes.count} classes",
            "one-hot labels have a column for every class of the plan",
        )
    return replace(classes, count=columns)


def colour_of(x: Array) -> str | None:
    """Return the colour mode of images [m, c, h, w] by their channels, None for other inputs."""
    return COLOURS.get(x.shape[1]) if x.ndim == 4 else None


def channels_first(x: Array) -> Array:
    """Return inputs [m, ...] with the channels of images before height and width."""
    if x.ndim == 3:
        return x[:, None]
    if x.ndim == 4 and x.shape[3] in (1, 3, 4) and x.shape[1] not in (1, 3, 4):
        return np.moveaxis(x, 3, 1)
    return x


def read_npz_arrays(file: Path, names: Sequence[str]) -> dict[str, Array]:
    """Return the named arrays of an npz file. Raises UserError."""
    with _opened(str(file)) as arrays:
        if lacking := [name for name in names if name not in arrays]:
            raise UserError(f"{file} has no array {lacking[0]}", f"the model takes {shown(names)}")
        return {name: arrays[name] for name in names}


def read_npz_inputs(file: Path) -> Array:
    """Return the array x, or x_test, of an npz file. Raises UserError."""
    with _opened(str(file)) as arrays:
        for key in ("x", "x_test"):
            if key in arrays:
                return arrays[key]
        names = shown(sorted(arrays))
    raise UserError(f"{file} has no array x", f"it has {names}")
