"""A peer at a broker hears what another process says that is this very peer."""

from __future__ import annotations

import time
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from peer.joining.discovery import TTL, Discovery, Presence, seal
from peer.network.mqtt.client import Login
from peer.network.security.identity import IdentityKey, SignedPurpose
from peer.network.wire.fields import PROTOCOL, PeerRecord, State, Status, Update


@pytest.mark.parametrize(("port", "heard"), [(7801, 0), (7811, 1)])
async def test_only_what_is_elsewhere_is_heard_of_oneself(port: int, heard: int) -> None:
    key, told = IdentityKey.generate(), []
    discovery = Discovery(
        Login.parse("mqtt://127.0.0.1/town"),
        key=key,
        incarnation=1,
        blame=lambda *_: pytest.fail("nothing is wrong with it"),
        rng=np.random.default_rng(0),
    )

    def update(port: int) -> Update:
        record = PeerRecord(
            peer=key.peer,
            index=0,
            control=f"tcp://127.0.0.1:{port}",
            data=f"tcp://127.0.0.1:{port + 1}",
            incarnation=1,
            first_round=1,
            model="a" * 32,
        )
        return Update(record=record, state=State.ALIVE, status=Status())

    def hear(updates: Sequence[Update], teller: str, **how: Any) -> None:
        told.append((updates[0].record.control, teller, how))

    discovery._swarm = SimpleNamespace(own=update(7801), hear=hear)  # type: ignore[assignment]
    said = Presence(
        plan="c" * 32, protocol=PROTOCOL, update=update(port), time=time.time(), ttl=TTL
    )
    message = seal(key, SignedPurpose.PRESENCE, said, b"")
    discovery._hear(f"panmesh/town/peers/{key.peer}", message)
    discovery._hear(f"panmesh/town/peers/{key.peer}", b"")
    expected = (f"tcp://127.0.0.1:{port}", key.peer, {"named": True})
    assert told == [expected] * heard
