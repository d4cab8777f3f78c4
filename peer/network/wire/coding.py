"""The one decoder that every byte from outside passes, and how messages are cut to size."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

import msgpack
from pydantic import ValidationError

from peer.errors import ProtocolError, UserError, VersionError
from peer.network.wire.fields import (
    CHUNK,
    MAX_HEADER,
    MAX_PLAN,
    MAX_PROTOCOL,
    MAX_UPDATES,
    PEER_ID,
    PROTOCOL,
    Buffer,
    Update,
)
from peer.network.wire.messages import KINDS, Message, Response, Shared
from peer.plan import Plan


def plan_text(plan: Plan) -> str:
    """Return a plan as messages carry it. Raises UserError for one that is too long for them."""
    toml = plan.to_toml()
    if (size := len(toml.encode())) > MAX_PLAN:
        raise UserError(
            f"the plan has {size} bytes, and can be sent with {MAX_PLAN} at most",
            "shorten class_names, or give their number alone: classes = N",
        )
    return toml


def fitting(updates: Iterable[Update]) -> tuple[Update, ...]:
    """Return the first of `updates`, as many as one header surely holds."""
    chosen: list[Update] = []
    # Beside the updates: ids, plan, and the receiver's two addresses of at most 330 bytes each.
    room = MAX_HEADER - 1536
    for update in updates:
        # All else is at most 410 bytes long, and a score adds 15.
        record = update.record
        room -= 410 + len(record.control) + len(record.data) + len(record.proof)
        room -= 0 if update.status.score is None else 15
        if room < 0 or len(chosen) == MAX_UPDATES:
            break
        chosen.append(update)
    return tuple(chosen)


def encode(message: Message, **stamp: int | str) -> bytes:
    """Return the header of `message`, with the fields of `stamp` in place of its own.

    Raises ValueError when it is longer than `MAX_HEADER`.
    """
    header: bytes = msgpack.packb(message.model_dump(mode="json") | stamp)
    if len(header) > MAX_HEADER:
        raise ValueError(f"a {message.kind} header of {len(header)} bytes is too long to send")
    return header


def decode(header: bytes | memoryview) -> Message:
    """Return the message that a header holds.

    Raises ProtocolError, and nothing else, for any bytes that are not exactly one valid message.
    """
    if len(header) > MAX_HEADER:
        raise ProtocolError(f"header of {len(header)} bytes")
    try:
        fields: Any = msgpack.unpackb(
            header,
            raw=False,
            max_str_len=MAX_HEADER,
            max_bin_len=0,
            max_array_len=MAX_UPDATES,
            max_map_len=32,
            max_ext_len=0,
        )
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        raise ProtocolError(f"not MessagePack: {type(error).__name__}") from None
    if not isinstance(fields, dict):
        raise ProtocolError("the header is not a map")
    if fields.get("v") != PROTOCOL:
        raise _version_error(fields)
    if not isinstance(kind := fields.get("kind"), str) or kind not in KINDS:
        raise ProtocolError("an unknown kind of message")
    try:
        return KINDS[kind].model_validate(fields)
    except (ValidationError, RecursionError) as error:
        raise ProtocolError(f"{kind}: {_summary(error)}") from None


def _version_error(fields: dict[Any, Any]) -> VersionError:
    """Return the error for a header of another version, with what all versions have in common."""
    version, sender = fields.get("v"), fields.get("sender")
    found = f"protocol version {version!r:.20}, not {PROTOCOL}"
    if type(version) is not int or not 1 <= version <= MAX_PROTOCOL:
        return VersionError(found)
    if not (isinstance(sender, str) and re.fullmatch(PEER_ID, sender)):
        sender = ""
    where = "there" if version < PROTOCOL else "on this machine"
    return VersionError(f"{found}: upgrade panmesh {where}", version, fields.get("plan"), sender)


def _summary(error: ValidationError | RecursionError) -> str:
    """Return one short line: what a hostile message contains does not belong into a log."""
    if isinstance(error, RecursionError):
        return "nested too deeply"
    first = error.errors(include_url=False, include_input=False, include_context=False)[0]
    # A place may be a key that the sender made up.
    place = ".".join(ascii(part)[:20] for part in first["loc"][:3])
    return f"{place}: {first['type']}"[:120]


def split(content: Buffer) -> list[memoryview]:
    """Return views of at most `CHUNK` bytes that make up the content, without copying."""
    view = memoryview(content).cast("B")
    return [view[at : at + CHUNK] for at in range(0, len(view), CHUNK)]


def shared(content: bytes) -> Response:
    """Return a `Shared` with its content."""
    return Shared(), split(content)
