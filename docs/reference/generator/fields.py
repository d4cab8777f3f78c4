"""The keys of a JSON object or the columns of a CSV file, and what each one means."""

from __future__ import annotations

import ast
import dataclasses
import inspect
from collections.abc import Mapping
from typing import NamedTuple

from pydantic import BaseModel

from generator.definitions import members_of
from generator.markup import IncompleteError, listed, paragraph, table


class Record(NamedTuple):
    """One kind of JSON object, or of rows in a CSV file."""

    opening: str
    """The sentence before its table."""
    meanings: Mapping[str, str]
    """By keys that are separated by spaces, what they mean."""
    unlisted: str = ""
    """The keys that are written too, but that few programs need."""

    @property
    def documented_keys(self) -> set[str]:
        """The keys that the page describes."""
        return {key for keys in self.meanings for key in keys.split()}

    def blocks(self) -> list[str]:
        """Return its opening and its table, with one row for all keys that are described alike."""
        keys_by_meaning: dict[str, list[str]] = {}
        for keys, meaning in self.meanings.items():
            keys_by_meaning.setdefault(meaning, []).extend(keys.split())
        rows = [(listed(keys), meaning) for meaning, keys in keys_by_meaning.items()]
        return [paragraph(self.opening), table(("key", "meaning"), rows)]


def record_of(
    kind: type,
    opening: str,
    *,
    added: Mapping[str, str] | None = None,
    remarks: Mapping[str, str] | None = None,
    unlisted: str = "",
) -> Record:
    """Return the record that the fields of a class make.

    Args:
        kind: a pydantic model, a dataclass or a named tuple.
        opening: the sentence before its table.
        added: the meanings of keys that the class does not describe, as in `Record.meanings`.
        remarks: by key, words that follow the class's own description.
        unlisted: the fields to leave out, separated by spaces.

    Raises:
        IncompleteError: any other field has no description.
    """
    meanings = dict(added or {})
    settled_keys = " ".join([*meanings, unlisted]).split()
    descriptions = descriptions_in(kind)
    for name in field_names(kind):
        if name in settled_keys:
            continue
        if name not in descriptions:
            raise IncompleteError(f"{kind.__name__}.{name} has no description")
        meanings[name] = descriptions[name]
    for name, remark in (remarks or {}).items():
        meanings[name] += f"; {remark}"
    return Record(opening, meanings, unlisted)


def field_names(kind: type) -> list[str]:
    """Return the fields of a pydantic model, a dataclass or a named tuple, in their order."""
    if issubclass(kind, BaseModel):
        return list(kind.model_fields)
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    return list(inspect.get_annotations(kind))


def descriptions_in(kind: type) -> dict[str, str]:
    """Return, by field, its description for pydantic or else its docstring, as a table's cell."""
    descriptions = {}
    for base in reversed(kind.__mro__):
        if base is BaseModel or not inspect.get_annotations(base):
            continue
        (node,) = ast.parse(inspect.getsource(base)).body
        for name, _usage, docstring in members_of(base, node):
            sentence = " ".join(docstring.split()).removesuffix(".")
            descriptions[name] = sentence[:1].lower() + sentence[1:]
    if issubclass(kind, BaseModel):
        for name, field in kind.model_fields.items():
            if field.description:
                descriptions[name] = field.description
    return descriptions
