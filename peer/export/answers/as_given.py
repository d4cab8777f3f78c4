"""The inputs and outputs of an opaque module in files and requests, without any meaning."""

from __future__ import annotations

import json
import zipfile
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np

from peer.errors import UserError

HOW_TO_SEND: Final = (
    "a JSON list is the one argument of forward, and an object has its arguments by name; whole "
    "numbers become int64, so write 1.0 for a float"
)
_HOW_TO_STORE: Final = (
    "give a .npy or .npz file with the one argument of forward, a .npz file with several by name, "
    "or a .json file"
)
_DEEPEST: Final = 32

Call = Callable[[Any, str], Any]
"""`OpaqueModel.call`: it returns the outputs of some inputs, or raises UserError with a hint."""


def outputs_for_json(call: Call, asked: Any) -> Any:
    """Return the module's outputs as JSON, for its inputs as JSON. Raises UserError."""
    return _as_json(call(_of_json(asked), HOW_TO_SEND))


def outputs_for_file(call: Call, file: Path) -> Any:
    """Return the module's outputs as JSON, for the inputs in a file. Raises UserError."""
    suffix = file.suffix.lower()
    if suffix not in (".json", ".npy", ".npz"):
        raise UserError(f"only your own code knows how to make inputs of {file}", _HOW_TO_STORE)
    try:
        inputs = json.loads(file.read_bytes()) if suffix == ".json" else _arrays_in(file)
    except OSError as error:
        raise UserError(f"cannot read {file}: {error.strerror or error}") from None
    except (ValueError, EOFError, RecursionError, zipfile.BadZipFile):
        raise UserError(f"{file} is no {suffix} file of plain values", _HOW_TO_STORE) from None
    if suffix == ".json":
        return outputs_for_json(call, inputs)
    return _as_json(call(inputs, _HOW_TO_STORE))


def _arrays_in(file: Path) -> Any:
    """Return the only array of a file, or several by name."""
    with file.open("rb") as opened:
        loaded = np.load(opened, allow_pickle=False)
        if isinstance(loaded, np.ndarray):
            return loaded
        arrays = dict(loaded)
    return next(iter(arrays.values())) if len(arrays) == 1 else arrays


def _of_json(value: Any, depth: int = 0) -> Any:
    """Return JSON with an array for each list of numbers that has a shape. All else stays."""
    if depth > _DEEPEST:
        raise UserError("the inputs are nested too deeply", HOW_TO_SEND)
    if isinstance(value, dict):
        return {name: _of_json(member, depth + 1) for name, member in value.items()}
    if not isinstance(value, list):
        return value
    # As objects first: numpy would give every text the room of the longest one.
    try:
        cells = np.array(value, dtype=object)
        kinds = set(map(type, cells.ravel()))
    except ValueError:
        kinds = {list}
    if not kinds <= {bool, int, float}:
        return [_of_json(member, depth + 1) for member in value]
    whole_type = np.bool_ if kinds == {bool} else np.int64
    try:
        with np.errstate(over="raise"):
            return cells.astype(whole_type if kinds and float not in kinds else np.float32)
    except (OverflowError, FloatingPointError):
        raise UserError("a number of the inputs fits neither int64 nor float32") from None


def _as_json(output: Any) -> Any:
    """Return outputs as JSON, with null for a number that is not finite. Raises UserError."""
    if hasattr(type(output), "detach"):
        output = output.detach().cpu().to_dense()
    if hasattr(type(output), "tolist"):
        output = output.tolist()
    if hasattr(output, "_asdict"):
        output = output._asdict()
    if isinstance(output, Mapping):
        return {str(name): _as_json(member) for name, member in output.items()}
    if is_dataclass(output):
        return {own.name: _as_json(getattr(output, own.name)) for own in fields(output)}
    if isinstance(output, list | tuple):
        return [_as_json(member) for member in output]
    if not isinstance(output, str | int | float | None):
        raise UserError(
            f"the module returns a {type(output).__name__}, which JSON cannot hold",
            "call panmesh.load_model(STATE).network() in a program",
        )
    return None if isinstance(output, float) and not np.isfinite(output) else output
