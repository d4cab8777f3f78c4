"""An `Account` of `auto` on the wire."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np

from peer.base.profile import MOST_CLASSES, MOST_LAYERS, WIDTH, Profile, size_of
from peer.errors import ProtocolError
from peer.matching.accounts import NAMED, UPDATE_VALUES, Account, Finding
from peer.network.wire.fields import Buffer
from peer.network.wire.messages import Response, ToldAccount, ToldFinding, ToldProfile

MOST_BYTES: Final = 2 * (size_of(MOST_CLASSES, MOST_LAYERS * WIDTH) + UPDATE_VALUES)
"""The largest payload of an account."""


def to_wire(account: Account) -> Response:
    """Return the reply that tells an account, and its chunks."""
    profile = None
    if (own := account.profile) is not None:
        profile = ToldProfile(
            classes=own.classes, counts=own.counts, widths=own.widths, unit=own.unit
        )
    reply = ToldAccount(
        round=account.t,
        profile=profile,
        update_values=0 if account.update is None else account.update.size,
        mates=account.mates,
        findings=tuple(ToldFinding(members=members, z=z) for members, z in account.findings),
    )
    return reply, [memoryview(array.astype("<f2").tobytes()) for array in account.arrays]


def from_wire(reply: ToldAccount, chunks: Sequence[Buffer]) -> Account:
    """Return the account in a reply. Raises ProtocolError."""
    told = reply.profile
    size = 0 if told is None else size_of(len(told.classes), sum(told.widths))
    payload = b"".join(chunks)
    if len(payload) != 2 * (size + reply.update_values):
        raise ProtocolError(f"an account of {len(payload)} bytes, which its header does not have")
    values = np.frombuffer(payload, "<f2")
    if not np.isfinite(values).all():
        raise ProtocolError("an account with values that are not finite")
    profile = None
    if told is not None:
        if [*told.classes] != sorted({*told.classes}) or len(told.counts) != len(told.classes):
            raise ProtocolError("a profile without one count for each class, in order")
        profile = Profile(told.classes, told.counts, told.widths, told.unit, values[:size])
    update = values[size:] if reply.update_values else None
    findings = tuple(Finding(own.members[:NAMED], own.z) for own in reply.findings)
    return Account(reply.round, profile, update, reply.mates[:NAMED], findings)
