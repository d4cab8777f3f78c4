"""What a person's function returns as data: arrays, data frames, or a torch Dataset."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np

from peer.base.logs import warn_once
from peer.base.user_code import import_data_function, user_code_errors
from peer.data.dataset.classes import renumbered
from peer.data.dataset.dataset import Array, Dataset, Samples, is_text
from peer.data.dataset.dialect import DIALECT
from peer.data.sources.arrays import as_array, from_arrays
from peer.data.sources.growth import note_glance
from peer.data.sources.loader_forms import loaders_in
from peer.data.sources.spec import ROLES, Request
from peer.data.sources.tabular import Tabular, is_frame
from peer.errors import UserError


def read_import(request: Request) -> Samples | Tabular:
    """Read what a person's function returns: a Dataset, arrays or data frames. Raises UserError."""
    path = request.argument
    function = import_data_function(path)
    return from_result(called(function, request, f"data: {path} failed"), request)


def called(function: Callable[[], Any], request: Request, failure: str) -> Any:
    """Return what the request's data function gives. Raises UserError that begins with `failure`.

    Loaders are kept for the next reading, since new ones would have to be scanned again.
    """
    scans = request.sources.scans
    key = ("loaders of", request.argument, request.sources.texts.data)
    if key in scans:
        return scans[key]
    with user_code_errors(failure):
        result = function()
    note_glance(request.sources, result)
    sites = result.values() if isinstance(result, Mapping) else [result]
    if sites and all(map(loaders_in, sites)):
        scans[key] = result
    return result


def from_result(result: Any, request: Request) -> Samples | Tabular:
    """Return the data in what the request's function has returned. Raises UserError."""
    path = request.argument
    if given := loaders_in(result):
        if request.as_written:
            return for_own_module({"": given}, request)
        from peer.data.sources.torch_data.reader import read_torch

        return read_torch(for_other_model(given), request)
    if is_frame(result) and not isinstance(result, dict):
        return Tabular("frame", result)
    if isinstance(result, tuple) and len(result) in (2, 4) and all(map(is_named, result[::2])):
        return Tabular("labelled frame", result)
    if options := [key for key in request.options if key in (*ROLES, *DIALECT)]:
        raise UserError(f"data: {path} returns no data frame, and takes no option {options[0]!r}")
    if isinstance(result, Dataset):
        parts = (result.train_x, result.train_y, result.test_x, result.test_y)
        train_x, train_y, test_x, test_y = as_arrays(parts, path)
        train, test = (train_x, train_y), (test_x, test_y)
        text = is_text(train_x) and is_text(test_x)
        return Samples(
            *renumbered((train, test), result.class_names, request.classes, path),
            scale=result.scale, text=text, features=result.features, colour=result.colour,
            classes=result.classes, lists_classes=True,
        )  # fmt: skip
    if not isinstance(result, tuple) or len(result) not in (2, 4):
        raise UserError(
            f"data: {path} returned {type(result).__name__}",
            "return a Dataset, a DataLoader, (x, y) or (x_train, y_train, x_test, y_test)",
        )
    return from_users_arrays(as_arrays(result, path), request)


def from_users_arrays(arrays: tuple[Array, ...], request: Request) -> Samples:
    """Return the samples of (x, y) or (x_train, y_train, x_test, y_test). Raises UserError."""
    if request.as_written:
        return for_own_module({"": arrays}, request)
    return from_arrays(arrays, request.argument, request)


def for_own_module(sites: Mapping[str, Sequence[Any]], request: Request) -> Samples:
    """Return what `read_for_module` does. Only that needs torch, which is slow to import."""
    from peer.data.sources.own_module.reader import read_for_module

    return read_for_module(sites, request)


def for_other_model(loaders: Sequence[Any]) -> list[Any]:
    """Return the training and the test data of a site as a model that is not the user's takes them.
    Raises UserError."""
    from peer.data.sources.own_module.passes import as_plain_loader

    if len(loaders) == 3:
        loaders = loaders[::2]
        warn_once(
            "the validation loader is used only for a module of your own; this model's choices "
            "hold out some of the training samples"
        )
    with user_code_errors("data: cannot read a sample"):
        return [*map(as_plain_loader, loaders)]


def is_named(x: Any) -> bool:
    """Tell whether inputs are a data frame with names. One of bytes holds pixels."""
    if not is_frame(x) or isinstance(x, dict):
        return False
    kinds = {str(kind) for kind in getattr(x, "dtypes", ())}
    numbered = all(isinstance(name, int) for name in x.columns)
    plain = all(kind.startswith(("int", "float")) for kind in kinds)
    return kinds != {"uint8"} and not (numbered and plain and np.isfinite(np.asarray(x)).all())


def as_arrays(parts: Sequence[Any], path: str) -> tuple[Array, ...]:
    """Return what a person's function gives as arrays: (x, y) or (x_train, y_train, ...).

    [choice] A tensor is read whatever it is for: from any device, and without its gradient. Raises
    UserError for what has no single shape.
    """
    names = ("x", "y") if len(parts) == 2 else ("x_train", "y_train", "x_test", "y_test")
    arrays = []
    for name, part in zip(names, parts, strict=True):
        hint = (
            "all samples must have one shape: pad or cut them"
            if isinstance(part, list | tuple)
            else "return numpy arrays, tensors or lists of numbers"
        )
        with user_code_errors(f"data: {path}: {name} is no array", hint):
            arrays.append(as_array(part))
        if np.ma.is_masked(part):
            raise UserError(f"data: {path}: {name} has masked values", "fill them, or leave out")
    return tuple(arrays)
