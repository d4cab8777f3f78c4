"""The directory: how entries spread, and which ones are believed."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from peer.errors import ForgedError, ProtocolError
from peer.network.security.identity import IdentityKey
from peer.network.security.membership_file import Credentials, found
from peer.network.wire.messages import Entries, Lookup
from peer.rounds.directory import Entry, collect, read_entries, reply_with


@pytest.mark.parametrize(("dead", "most"), [(0, 12), (10, 99)])
async def test_gossip_brings_every_entry_once_in_few_requests(dead: int, most: int) -> None:
    living = range(dead, 100)
    held = {i: {i: Entry(1, bytes([i]))} for i in living}
    requests: list[int] = []

    async def look_up(i: int, asked: Sequence[int], others: Sequence[int]) -> dict[int, Entry]:
        await asyncio.sleep(0)
        requests.extend(asked)
        request, new = Lookup(round=1, staleness=0, wait=0, others=tuple(others)), {}
        for j in held.keys() & asked:
            new |= read_entries(*reply_with(held[j], request), [j, *others], 1)
        assert not new.keys() & held[i].keys()
        held[i] |= new
        return new

    async def read(i: int) -> None:
        wanted = [j for j in range(100) if j != i]
        entries = await collect(wanted, partial(look_up, i), np.random.default_rng(i), gossip=True)
        assert [(j, own.sketch[0]) for j, own in entries.items()] == [
            (j, j) for j in living if j != i
        ]

    await asyncio.gather(*map(read, living))
    assert len(requests) / len(living) <= most


@pytest.mark.parametrize(
    ("owners", "proofs", "size"),
    [((), 0, 0), ((2,), 1, 4), ((1, 3), 2, 8), ((1, 1), 2, 8), ((1, 2), 1, 8), ((1, 2), 2, 7)],
)
def test_a_reply_has_what_was_asked_for(owners: tuple[int, ...], proofs: int, size: int) -> None:
    reply = Entries(round=1, owners=owners, proofs=("",) * proofs)
    with pytest.raises(ProtocolError):
        read_entries(reply, [memoryview(bytes(size))], [1, 2], 4)


def test_a_signature_holds_for_one_sketch_round_and_plan(tmp_path: Path) -> None:
    file = tmp_path / "federation.toml"
    found(file, tmp_path, token=True)
    owner, reader = (Credentials(IdentityKey.generate(), file) for _ in range(2))
    entry = Entry(4, b"sketch").signed("plan", owner)
    assert entry.signer("plan", reader) == owner.key.peer
    for forged, plan in (
        (entry._replace(round=5), "plan"),
        (entry._replace(sketch=b"other!"), "plan"),
        (entry._replace(proof=""), "plan"),
        (entry, "another"),
    ):
        with pytest.raises(ForgedError):
            forged.signer(plan, reader)
