"""Schemas on the wire, so that peers can say what differs.

A description is the canonical JSON of a schema, the bytes of its digest. The receiver knows the
digest from a record, and refuses other bytes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final, Literal

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from peer.data.dataset.schema import Schema, difference
from peer.errors import ProtocolError, UserError
from peer.network.wire.fields import MAX_DESCRIPTION, Buffer

_MOST_NAMES: Final = 200_000

_Names = Annotated[tuple[str, ...], Field(max_length=_MOST_NAMES)]


class _Described(BaseModel):
    """A schema as it may come from outside."""

    model_config = ConfigDict(extra="forbid", strict=True)

    shape: Annotated[
        tuple[Annotated[int, Field(ge=0, lt=2**31)], ...], Field(min_length=0, max_length=8)
    ]
    classes: Annotated[int, Field(ge=0, le=10_000_000)]
    class_names: _Names | None
    features: _Names | None
    colour: Literal["grey", "rgb", "rgba"] | None
    scale: Annotated[float, Field(allow_inf_nan=False)]
    text: bool
    standardised: bool
    encoding: Annotated[str, Field(pattern=r"^[0-9a-f]{32}$")] | None = None
    base: Annotated[str, Field(pattern=r"^[0-9a-f]{32}$")] | None = None
    is_ragged: bool = False
    keeps_unit: bool = False


def describe(schema: Schema) -> bytes | None:
    """Return the description of a schema; None of one that is too long to be sent."""
    content = schema.canonical
    return content if len(content) <= MAX_DESCRIPTION else None


def open_description(chunks: Iterable[Buffer]) -> Schema:
    """Return the schema that is described.

    Raises ProtocolError, and nothing else, for any bytes that are no valid description.
    """
    content = b"".join(chunks)
    if len(content) > MAX_DESCRIPTION:
        raise ProtocolError(f"a description of {len(content)} bytes")
    try:
        said = _Described.model_validate_json(content)
    except (ValidationError, RecursionError):
        raise ProtocolError("no valid description") from None
    schema = Schema(**dict(said))
    if schema.canonical != content:
        raise ProtocolError("a description in another form")
    return schema


def parting(theirs: Schema, ours: Schema, index: int) -> UserError | None:
    """Return in a line how a peer's schema differs from this one's, with a hint; None if equal."""
    parted = difference(theirs, ours)
    if parted is None:
        return None
    return UserError(f"peer {index} has {parted.theirs}; this peer has {parted.ours}", parted.hint)
