"""The lines that a study compares: the argument `methods`, with the keys of each line."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Mapping
from typing import Any

from peer.base.flower_app import dotted
from peer.errors import UserError
from peer.plan.mistakes import NAME
from simulations.running.study import Variant, check_methods

_EXAMPLE = '{"method": "dpsgd", "training.lr": 0.1}'


def lines_of(methods: Any, shared: Mapping[str, str]) -> list[Variant]:
    """Return the lines of a name, of several, or of a dict of keys by name. No line may have one of
    the `shared` keys or tables, which the argument beside each sets. Raises UserError."""
    if isinstance(methods, Mapping) and methods:
        return [_line(name, keys, shared) for name, keys in methods.items()]
    names = (
        [*methods] if isinstance(methods, Iterable) and not isinstance(methods, str) else [methods]
    )
    try:
        check_methods(names)
    except UserError as error:
        raise UserError(error.message, error.hint, option="methods") from None
    return [Variant(name=name, method=name) for name in dict.fromkeys(names)]


def _line(name: Any, keys: Any, shared: Mapping[str, str]) -> Variant:
    if not isinstance(name, str) or not name.strip():
        raise UserError(f"methods: {name!r} is no name of a line", "give a text")
    source = f"methods[{name!r}]"
    if not isinstance(keys, Mapping | None):
        kind = type(keys).__name__
        raise UserError(f"{source} cannot be of type {kind}", f"give keys, such as {_EXAMPLE}")
    stated = dotted(keys or {}, deep=False)
    changes = {key: value for key, value in stated.items() if value is not None}
    is_named_otherwise = "method" in changes
    method = changes.pop("method", name)
    try:
        check_methods([method])
    except UserError as error:
        naming = "" if is_named_otherwise else f"name the line's method, as in {_EXAMPLE}; "
        raise UserError(f"{source}: {error.message}", f"{naming}{error.hint}") from None
    for key in changes:
        if argument := shared.get(key) or shared.get(key.partition(".")[0]):
            problem = f"{source}: {key} must be the same for all lines"
            raise UserError(problem, f"set it by the argument {argument}")
    return Variant(name=name, method=method, changes=changes)


def stem_of(name: str) -> str:
    """Return a line's part of a folder's name. No other line changes it, so a study can grow."""
    if re.fullmatch(NAME, name):
        return name
    words = re.findall(r"\w+", name.lower()[:30])
    # Without the hash, "PANM" and "PANM+" would share a folder.
    mark = hashlib.sha256(name.encode(errors="replace")).hexdigest()[:6]
    return "-".join([*words, mark])


def describe(line: Variant) -> str:
    """Say what a line runs: "dpsgd with training.lr = 0.1"."""
    keys = ", ".join(f"{key} = {value}" for key, value in line.changes.items())
    return f"{line.method} with {keys}" if keys else line.method
