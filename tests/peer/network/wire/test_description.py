"""Schemas over the wire: what is described is the same, and nothing else is believed."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.data.dataset.schema import Schema
from peer.errors import ProtocolError
from peer.network.wire.description import describe, open_description, parting
from peer.network.wire.fields import MAX_DESCRIPTION

TABLE = Schema(shape=(2,), classes=2, class_names=("one", "two"), features=("a", "é"))
VOCABULARY = Schema(
    shape=(8,), classes=100_000, class_names=tuple(f"word{i}" for i in range(100_000)), text=True
)


@pytest.mark.parametrize(
    "schema", [TABLE, VOCABULARY, Schema(shape=(3, 8, 8), classes=10, colour="rgb", scale=1 / 255)]
)
def test_a_schema_goes_over_the_wire_as_it_is(schema: Schema) -> None:
    content = describe(schema)
    assert content is not None
    assert open_description([content[:7], memoryview(content)[7:]]) == schema


def test_one_that_is_too_long_is_not_sent() -> None:
    names = tuple("x" * 1000 + str(i) for i in range(10_000))
    assert describe(Schema(shape=(2,), classes=10_000, class_names=names)) is None
    with pytest.raises(ProtocolError, match="a description of"):
        open_description([bytes(MAX_DESCRIPTION), b"x"])


@pytest.mark.parametrize(
    "changes",
    [
        {"shape": [2] * 9},
        {"shape": [-1]},
        {"shape": ["2"]},
        {"shape": 2},
        {"classes": 10**30},
        {"classes": True},
        {"class_names": [1, 2]},
        {"class_names": ["x"] * 200_001},
        {"colour": "\x1b[2J"},
        {"scale": "1"},
        {"scale": None},
        {"text": 1},
        {"more": 1},
    ],
    ids=lambda changes: str(changes)[:30],
)
def test_what_is_no_schema_is_an_error(changes: dict[str, Any]) -> None:
    fields = json.loads(TABLE.canonical) | changes
    with pytest.raises(ProtocolError, match="no valid description"):
        open_description([json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()])


def test_another_form_of_the_same_is_an_error() -> None:
    with pytest.raises(ProtocolError, match="in another form"):
        open_description([json.dumps(json.loads(TABLE.canonical)).encode()])


@given(st.binary(max_size=300) | st.text(max_size=100).map(str.encode))
def test_any_bytes(content: bytes) -> None:
    with pytest.raises(ProtocolError):
        open_description([content])


@given(st.integers(0, len(TABLE.canonical) - 1), st.integers(0, 255))
def test_any_byte_changed(place: int, byte: int) -> None:
    content = bytearray(TABLE.canonical)
    content[place] = byte
    try:
        schema = open_description([content])
    except ProtocolError:
        return
    assert schema.canonical == content


def test_the_line_names_both_sides_and_what_settles_it() -> None:
    other = Schema(shape=(2,), classes=2, class_names=("two", "three"), features=("a", "é"))
    told = parting(other, TABLE, 1)
    assert told is not None
    assert told.message == "peer 1 has the classes two, three; this peer has the classes one, two"
    assert 'class_names = ["one", "three", "two"]' in told.hint
    assert parting(TABLE, TABLE, 1) is None
