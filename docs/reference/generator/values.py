"""The words for the type, the range and the default of a key."""

from __future__ import annotations

import inspect
import json
import types
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from pydantic import BaseModel
from pydantic.fields import FieldInfo
from pydantic_core import PydanticUndefined

from generator.markup import listed
from simulations.scenarios.spec.values import Distribution, Selector

WORDS = {
    int: "integer",
    float: "number",
    bool: "boolean",
    str: "text",
    Path: "path",
    Distribution: "number or distribution",
}
SIGNS = {"ge": "≥", "gt": ">", "le": "≤", "lt": "<"}
LEGEND = (
    "A key's default follows its name, and its values are in italics. A range such as 1–64 "
    "includes both ends; in parentheses, it is the length of a text or a list."
)


def is_table(annotation: Any) -> bool:
    """Tell whether a type is a table with keys of its own."""
    return inspect.isclass(annotation) and issubclass(annotation, BaseModel)


def type_of(field: FieldInfo) -> str:
    """Return the words for a key's type and range."""
    return kind_of(field.annotation, bounds(field.metadata))


def kind_of(annotation: Any, limits: str = "") -> str:
    """Return the words for a type, with the words of its `limits`."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if annotation == Selector:
        return "peers"
    if origin is Annotated:
        metadata = [part for one in arguments[1:] for part in getattr(one, "metadata", [one])]
        return kind_of(arguments[0], bounds(metadata) + limits)
    if origin is Literal:
        return listed(arguments)
    if origin in (list, tuple):
        return list_of(arguments, limits, fixed=origin is tuple and Ellipsis not in arguments)
    if origin in (Union, types.UnionType):
        kinds = [kind_of(part, limits) for part in arguments if part is not types.NoneType]
        return " or ".join(dict.fromkeys(kinds))
    return ("table" if is_table(annotation) or origin is dict else WORDS[annotation]) + limits


def list_of(members: Sequence[Any], limits: str, *, fixed: bool) -> str:
    """Return the words for a list of any length, or for one of `fixed` length."""
    if fixed:
        return f"[{', '.join(map(kind_of, members))}]"
    return f"list{limits} of {kind_of(members[0])}"


def bounds(metadata: Sequence[Any]) -> str:
    """Return the words for the range of a value, after a space; "" where it has none."""
    constraints = {
        name: value
        for part in metadata
        for name in (*SIGNS, "min_length", "max_length", "pattern")
        if (value := getattr(part, name, None)) is not None
    }
    words = []
    for name, sign in SIGNS.items():
        if name in constraints:
            words.append(f"{sign}{number(constraints[name])}")
    if constraints.get("ge", -1) >= 0 and "le" in constraints:
        words = [f"{number(constraints['ge'])}–{number(constraints['le'])}"]
    if "max_length" in constraints:
        words.append(f"({constraints.get('min_length', 0)}–{constraints['max_length']})")
    elif "min_length" in constraints:
        words.append(f"(≥{constraints['min_length']})")
    if "pattern" in constraints:
        words.append(f"`{constraints['pattern']}`")
    return f" {', '.join(words)}" if words else ""


def number(value: float) -> str:
    """Return a number as people write it."""
    if value >= 2**31 and value == 2 ** (int(value).bit_length() - 1):
        return f"2^{int(value).bit_length() - 1}"
    return str(int(value)) if value == int(value) and abs(value) < 1e16 else str(value)


def with_default(name: str, field: FieldInfo) -> str:
    """Return a key with its default, unless that is empty or the meaning says what it is."""
    if field.is_required():
        return f"`{name}` (required)"
    value = field.default.a if isinstance(field.default, Distribution) else field.default
    if value in (None, PydanticUndefined, "", [], (), {}) or isinstance(value, BaseModel):
        return f"`{name}`"
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    return f"`{name}` = {number(value) if is_number else json.dumps(value, default=str)}"
