"""Members reach each other by their keys: directly, reversed, and through relays that may die."""

import asyncio
import os

import pytest

from peer.errors import ProtocolError, UnreachableError, UserError
from peer.network.reach import beacon, dialer, overlay, splice
from peer.network.reach.board import Routes
from peer.network.reach.relay import RelayLimits
from peer.network.security.identity import IdentityKey, SignedPurpose
from peer.network.security.member_list import MemberList, Statement
from peer.network.wire.address import HostPort
from tests.support.invited import HIDDEN, OPEN, federation, fetch, ways
from tests.support.waiting import until

pytestmark = pytest.mark.simulated


@pytest.fixture(autouse=True)
def _quick(request, monkeypatch):
    if not request.node.get_closest_marker("real"):
        return
    monkeypatch.setattr(overlay, "RETRY", 0.1)
    monkeypatch.setattr(beacon, "RETRY", 0.1)
    # A lead must outlast a busy machine, or a worse way wins.
    monkeypatch.setattr(dialer, "LEAD", 5.0)


@pytest.mark.parametrize(
    ("asker", "asked", "way"),
    [(OPEN, OPEN, "direct"), (HIDDEN, OPEN, "direct"), (OPEN, HIDDEN, "reversed"),
     (HIDDEN, HIDDEN, "relayed")],
)  # fmt: skip
@pytest.mark.real("megabytes through the kernel")
async def test_the_best_way_carries_a_model(tmp_path, asker, asked, way):
    content = os.urandom(3_000_000)
    async with federation(tmp_path) as made:
        a, b = await made.overlay("a", asker), await made.overlay("b", asked, content=content)
        await until(lambda: b.board.routes_of(a.credentials.key.peer).direct or asker == HIDDEN)
        assert await fetch(a, b, size=len(content)) == content
        assert ways(a, b) == {way}
        assert len(made.admissions.overlay.relay._sessions) == (way == "relayed")
        assert not a.transport.counters.snapshot()["faults"]


async def test_a_device_finds_out_whether_it_can_be_dialled(tmp_path):
    async with federation(tmp_path) as made:
        a, _ = await made.overlay("a"), await made.overlay("b", HIDDEN)
        assert a.board.routes_of(a.credentials.key.peer).direct == (f"127.0.0.1:{a.gateway.port}",)
        assert [own.path for own in made.node.reports()] == ["direct", "relayed"]


async def test_a_device_that_ends_before_it_has_a_model_does_not_stay_joining(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("bootstrap.tickets.invitations.FIRST_WORD", 0.0)
    async with federation(tmp_path) as made:
        await made.overlay("a")
        assert made.node.reports()[0].state == "joining"
        await made.stop("a")
        await until(lambda: made.node.reports()[0].state == "dead", 10)


@pytest.mark.real("IPv6")
async def test_ipv6(tmp_path):
    async with federation(tmp_path, host="::1") as made:
        a, b = [await made.overlay(name, HostPort("::1", 0)) for name in "ab"]
        assert await fetch(a, b) == b"hello"
        assert b.board.routes_of(b.credentials.key.peer).direct == (f"[::1]:{b.gateway.port}",)


@pytest.mark.real("CURVE")
async def test_a_relay_sees_no_plain_text(tmp_path, monkeypatch):
    passed = bytearray()

    class Tapped(splice.Block):
        def empty(self, sink, size):
            passed.extend(self._bytes[:size])
            return super().empty(sink, size)

    monkeypatch.setattr(splice, "_buffer", Tapped)
    async with federation(tmp_path) as made:
        a = await made.overlay("a", HIDDEN)
        b = await made.overlay("b", HIDDEN, content=b"weights " * 10_000)
        assert len(await fetch(a, b, size=80_000)) == 80_000
    assert len(passed) > 3 * 80_000
    assert b"weights" not in passed


@pytest.mark.real("CURVE")
async def test_a_relay_that_swaps_peers_gets_no_answer_through(tmp_path):
    async with federation(tmp_path) as made:
        a, b, c = [await made.overlay(name, HIDDEN) for name in "abc"]
        relay = made.admissions.overlay.relay
        carry = relay._gateway.handlers["carry"]

        async def swap(visit):
            visit.call.arguments[0] = c.credentials.key.peer
            await carry(visit)

        relay._gateway.handlers["carry"] = swap
        with pytest.raises(UnreachableError):
            await fetch(a, b, seconds=1.0)
        assert "share" not in c.transport.counters.snapshot()["received"]


async def test_a_member_relays_and_passes_news_on_while_the_node_is_down(tmp_path):
    async with federation(tmp_path) as made:
        await made.overlay("relay", relay=RelayLimits())
        a, b = await made.overlay("a", HIDDEN), await made.overlay("b", HIDDEN)
        key, admission = b.credentials.key, made.admission
        await until(lambda: len(a.board.routes_of(key.peer).relays) == 2)
        assert await fetch(a, b) == b"hello"
        await made.stop("node")
        await until(lambda: not ways(a, b))
        assert await fetch(a, b) == b"hello"
        # It starts again from its stored board, at another port.
        made.admission = admission.model_copy(update={"board": b.board.news()})
        await made.stop("b")
        again = await made.overlay("b", HIDDEN, key=key, content=b"again", life=1)
        await until(lambda: again.board.routes_of(key.peer).relays)
        assert await fetch(a, again) == b"again"


@pytest.mark.parametrize("end", [lambda tunnel: tunnel.ended.set(), dialer.Tunnel.cut])
@pytest.mark.real("a race with ZeroMQ's thread")
async def test_no_request_takes_a_tunnel_that_has_just_ended(tmp_path, end):
    async with federation(tmp_path) as made:
        a, b = await made.overlay("a", HIDDEN), await made.overlay("b", HIDDEN)
        await fetch(a, b)
        (tunnel,) = (own for own in a.dialer.tunnels if own.peer == b.credentials.key.peer)
        end(tunnel)  # in the same turn of the event loop as the next request
        assert await fetch(a, b) == b"hello"
        assert ways(a, b) == {"relayed"}


@pytest.mark.real("one port at two addresses")
async def test_a_relayed_way_is_replaced_when_a_direct_one_opens(tmp_path, monkeypatch):
    monkeypatch.setattr(dialer, "RETRY_DIRECT", 0.1)
    async with federation(tmp_path) as made:
        a, b = await made.overlay("a", HIDDEN), await made.overlay("b", HIDDEN)
        await fetch(a, b)
        assert ways(a, b) == {"relayed"}
        b.gateway.bind(HostPort("127.0.0.1", b.gateway.port))  # as a forwarded port
        await until(lambda: not ways(a, b))
        await fetch(a, b)
        assert ways(a, b) == {"direct"}


async def test_a_relay_keeps_its_limit_of_sessions(tmp_path, caplog):
    async with federation(tmp_path, limits=RelayLimits(sessions_per_member=1)) as made:
        a, b, c = [await made.overlay(name, HIDDEN) for name in "abc"]
        await fetch(a, b)
        with pytest.raises(UnreachableError, match="at its limit"):
            await fetch(a, c)
        assert await fetch(c, b) == b"hello"
        a.dialer.cut(b.credentials.key.peer)
        await until(lambda: len(made.admissions.overlay.relay._sessions) == 1)
        assert await fetch(a, c) == b"hello"
    assert "a: the relay is at its limit" in caplog.text


async def test_a_revoked_device_ends_and_its_sessions_with_it(tmp_path):
    async with federation(tmp_path) as made:
        a, b = await made.overlay("a", HIDDEN), await made.overlay("b", HIDDEN)
        await fetch(b, a)
        made.directory.invitations.revoke("b")
        with pytest.raises(UserError, match="b was revoked"):
            await asyncio.wait_for(made.stops.pop("b"), 10)
        await until(lambda: not a.credentials.is_member(b.credentials.key.peer))
        assert not made.admissions.overlay.relay._sessions
        # It has missed the list: it slept, or starts from a copy of its state.
        with pytest.raises(UserError, match="b was revoked"):
            await made.overlay("b", key=b.credentials.key)
            await made.stops.pop("b")


async def test_of_two_processes_with_one_state_the_later_ends(tmp_path):
    async with federation(tmp_path) as made:
        first = await made.overlay("a", life=1)
        await made.overlay("copy", key=first.credentials.key, life=2)
        with pytest.raises(UserError, match="is a copy"):
            await asyncio.wait_for(made.stops.pop("copy"), 10)
        assert await fetch(await made.overlay("b"), first) == b"hello"


async def test_only_the_author_can_change_an_entry_of_the_board(tmp_path):
    async with federation(tmp_path) as made:
        a, b = await made.overlay("a"), await made.overlay("b")
        await fetch(a, b)
        key, board = b.credentials.key, a.board
        with pytest.raises(ProtocolError, match="has not signed"):
            board.take_members(Statement.of(MemberList(serial=2**62), key, SignedPurpose.MEMBERS))
        real, lie = board.routes_of(key.peer), Routes(serial=2**62, direct=("127.0.0.1:9",))
        forged = board.statement_of(key.peer).model_copy(update={"text": lie.model_dump_json()})
        with pytest.raises(ProtocolError, match="not signed"):
            board.take_routes(forged)
        assert not board.take_routes(
            Statement.of(lie, IdentityKey.generate(), SignedPurpose.ROUTES)
        )
        board.take_routes(
            Statement.of(lie.model_copy(update={"serial": 1}), key, SignedPurpose.ROUTES)
        )
        assert board.members() == {key.peer: real}
