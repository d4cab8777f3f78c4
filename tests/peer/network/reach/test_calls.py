"""What a call needs of its system: names that resolve slowly, and the options of a socket."""

import asyncio
import socket

import pytest

from peer.errors import UnreachableError
from peer.network.reach import calls
from peer.network.reach.calls import Verb
from peer.network.wire.address import HostPort
from tests.peer.network.reach.test_gateway import node_of
from tests.support.invited import federation


@pytest.fixture
async def names(monkeypatch):
    """A name server: `slow` answers after more than a step of the handshake may take, `silent`
    never, and it knows no other name. Returns the look-ups that have ended."""
    ended = []

    async def look_up(host, *_, **__):
        await asyncio.sleep({"slow": 1.2 * calls.PATIENCE, "silent": 3600}.get(host, 0))
        ended.append(host)
        if host != "slow":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
    return ended


async def test_a_slow_name_is_waited_for_and_delays_no_other_address(tmp_path, names, monkeypatch):
    async with federation(tmp_path) as made:
        key, (node, (address,)) = (await made.overlay("a")).credentials.key, node_of(made)
        monkeypatch.setattr(calls, "PATIENCE", 1.0)
        slow, silent, wrong = (HostPort(own, address.port) for own in ("slow", "silent", "wrong"))
        await calls.ask(key, node, [silent, address], Verb.HELLO)
        assert not names
        await calls.ask(key, node, [slow], Verb.HELLO)
        assert await calls.resolved([wrong, slow, address]) == [address]
        with pytest.raises(UnreachableError, match=r"the name wrong has no address \(Name or"):
            await calls.ask(key, node, [wrong], Verb.HELLO)


def test_an_idle_connection_is_probed_under_the_name_that_macos_has_for_it(monkeypatch):
    idle = getattr(socket, "TCP_KEEPIDLE", None) or socket.TCP_KEEPALIVE
    monkeypatch.delattr(socket, "TCP_KEEPIDLE", raising=False)
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", idle, raising=False)
    with calls.tune(socket.socket()) as connection:
        assert connection.getsockopt(socket.IPPROTO_TCP, idle) == 15
