"""What a gateway refuses: strangers, replays, foreign tokens, floods, and other bytes."""

import asyncio
import logging
from contextlib import ExitStack

import msgpack
import numpy as np
import pytest

from peer.errors import DeniedError, OtherNodeError, UnreachableError
from peer.network.reach import calls, gateway
from peer.network.reach.calls import Denial, Verb
from peer.network.security.identity import IdentityKey, SignedPurpose
from tests.support.invited import HIDDEN, federation, fetch
from tests.support.waiting import until

GREETING = len(calls.MAGIC) + 16 + calls.NONCE


def node_of(made):
    return made.directory.key().peer, made.directory.addresses().advertised()


async def is_closed(connection):
    try:
        return not await asyncio.get_running_loop().sock_recv(connection, 1)
    except ConnectionError:
        return True


async def test_a_stranger_at_the_relay_is_refused_in_one_line(tmp_path, caplog):
    async with federation(tmp_path) as made:
        member = (await made.overlay("a", HIDDEN)).credentials.key.peer
        caplog.clear()
        for verb in set(Verb) - {Verb.REDEEM, Verb.CHECK, Verb.ECHO}:
            with pytest.raises(DeniedError, match=r"^not a member$"):
                await calls.ask(IdentityKey.generate(), *node_of(made), verb, member, "1", "0" * 32)
        assert made.node.counters.snapshot()["faults"] == {"unlisted": 7}
    (line,) = [r.getMessage() for r in caplog.records if r.levelno >= logging.WARNING]
    assert "127.0.0.1 is no member, so it was refused" in line


async def test_a_call_holds_for_one_connection_and_one_node(tmp_path):
    async with federation(tmp_path) as made:
        key, (node, (address,)) = (await made.overlay("a")).credentials.key, node_of(made)

        async def answered(nonce=None, called=node):
            with await calls.connect(address) as connection:
                fresh = (await calls.read(connection, GREETING))[-calls.NONCE :].hex()
                payload = msgpack.packb([nonce or fresh, called, "", Verb.HELLO])
                await calls._send(connection, "", key.sign(SignedPurpose.CALL, payload))
                return None if await is_closed(connection) else fresh

        assert (nonce := await answered())
        assert not await answered(nonce)
        assert not await answered(called=key.peer)


async def test_a_gateway_cannot_answer_for_another(tmp_path, monkeypatch):
    async with federation(tmp_path) as made:
        a, (node, _) = await made.overlay("a"), node_of(made)
        there = a.board.addresses_of(a.credentials.key.peer)
        with pytest.raises(OtherNodeError, match="has another key"):
            await calls.ask(a.credentials.key, node, there, Verb.HELLO)
        hear = calls.hear_call
        monkeypatch.setattr(calls, "hear_call", lambda connection, _: hear(connection, node))
        with pytest.raises(OtherNodeError, match="the node that answers has another key"):
            await calls.ask(a.credentials.key, node, there, Verb.HELLO)


async def test_a_token_serves_once_and_only_the_member_that_it_is_for(tmp_path):
    async with federation(tmp_path) as made:
        a, thief = [(await made.overlay(name)).credentials.key for name in ("a", "thief")]
        with made.admissions.overlay.gateway.expecting(a.peer) as (token, arrival):
            for key, said in ((thief, token), (a, "0" * 32)):
                with pytest.raises(DeniedError, match=Denial.ABSENT):
                    await calls.ask(key, *node_of(made), Verb.ACCEPT, said)
            await calls.ask(a, *node_of(made), Verb.ACCEPT, token)
            (await arrival).close()
            with pytest.raises(DeniedError, match=Denial.ABSENT):
                await calls.ask(a, *node_of(made), Verb.ACCEPT, token)


async def test_dial_backs_go_to_the_observed_host_only_and_are_few(tmp_path, monkeypatch):
    async with federation(tmp_path) as made:
        a, dialled, connect = await made.overlay("a"), [], calls.connect
        monkeypatch.setattr(calls, "connect", lambda to: dialled.append(to) or connect(to))
        key, port = a.credentials.key, a.gateway.port
        for named in (f"127.0.0.3:{port}", "0", "99999", "\N{SUPERSCRIPT TWO}"):
            with pytest.raises(DeniedError, match=Denial.UNKNOWN):
                await calls.ask(key, *node_of(made), Verb.DIAL_BACK, named, "", key.peer)
        with pytest.raises(DeniedError, match=Denial.BUSY):
            for _ in range(50):
                await calls.ask(key, *node_of(made), Verb.DIAL_BACK, str(port), "", key.peer)
        assert {own.host for own in dialled} == {"127.0.0.1"}
        assert 0 < sum(own.port == port for own in dialled) < 20


async def test_silent_connections_are_few_and_short(tmp_path, monkeypatch):
    monkeypatch.setattr(gateway, "PATIENCE", 1.0)
    async with federation(tmp_path) as made:
        a, b = await made.overlay("a", HIDDEN), await made.overlay("b", HIDDEN)
        await fetch(a, b)
        unknown, (_, (address,)) = made.admissions.overlay.gateway._unknown, node_of(made)
        with ExitStack() as stack:
            for _ in range(500):
                stack.enter_context(await calls.connect(address)).send(b"\x01")
                assert unknown.total() <= gateway.MAX_UNKNOWN_PER_HOST
            assert await fetch(a, b) == b"hello"
            await until(lambda: not unknown.total(), 10)
        assert made.node.counters.snapshot()["faults"]["limited"]
        assert await fetch(b, a) == b"hello"


async def test_bytes_that_are_no_call_are_counted_and_dropped(tmp_path, caplog):
    rng, key = np.random.default_rng(0), IdentityKey.generate()
    payloads = [b"", b"\xc1", *map(msgpack.packb, (1, [], [1, 2], ["", ""], {"a": 1}, [[[]]] * 2))]
    frames = [rng.bytes(int(rng.integers(0, 300))) for _ in range(30)]
    frames += [key.sign(SignedPurpose.CALL, payload).pack() for payload in payloads]
    async with federation(tmp_path) as made:
        for content in (*(len(own).to_bytes(2) + own for own in frames), b"GET / HTTP/1.1\r\n"):
            with await calls.connect(node_of(made)[1][0]) as connection:
                await calls.read(connection, GREETING)
                connection.send(content)
                assert await is_closed(connection)
        assert made.node.counters.snapshot()["faults"] == {"undecodable": len(frames) + 1}
        member = (await made.overlay("a")).credentials.key
        for verb in (*Verb, "other"):
            for arguments in ((), ("\0",) * 3, (member.peer, "1", "z" * 32)):
                try:
                    await calls.ask(member, *node_of(made), verb, *arguments)
                except DeniedError:
                    continue
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


async def test_a_race_takes_the_first_success_and_drops_the_rest():
    dropped = []

    async def attempt(value):
        if isinstance(value, Exception):
            raise value
        return value

    def race(*attempts):
        return calls.race([(at, lambda v=v: attempt(v)) for at, v in attempts], dropped.append)

    assert await asyncio.wait_for(race((0, UnreachableError()), (500, "next")), 5) == "next"
    with pytest.raises(DeniedError):
        await race((0, UnreachableError()), (0, DeniedError(Denial.BUSY)), (0, UnreachableError()))
    first = await calls.race(
        [(0, lambda v=v: asyncio.sleep(0.01, v)) for v in "ab"], dropped.append
    )
    await asyncio.sleep(0.05)
    assert first not in dropped
