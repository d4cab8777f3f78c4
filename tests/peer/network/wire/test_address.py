"""Addresses as people write them."""

from __future__ import annotations

import asyncio

import pytest
import zmq.asyncio

from peer.errors import UserError
from peer.network.wire.address import (
    Answer,
    deserted,
    dial_address,
    facing,
    parse_address,
    what_answers,
    without_password,
)


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("127.0.0.1:7701", "tcp://127.0.0.1:7701"),
        ("tcp://example.org:1", "tcp://example.org:1"),
        (" host_1.local:65535 ", "tcp://host_1.local:65535"),
        ("example.org", "tcp://example.org:7700"),
    ],
)
def test_dialled(text: str, url: str) -> None:
    assert dial_address(text) == url


@pytest.mark.parametrize(
    "text", ["", ":7700", "a:", "a:x", "a:0", "a:65536", "0.0.0.0:7700", "a b:1", "::1", "a/x:1"]
)
def test_not_dialled(text: str) -> None:
    with pytest.raises(UserError):
        dial_address(text)


@pytest.mark.parametrize(
    ("text", "why", "hint"),
    [
        *(
            (
                text,
                "an IPv6 address stands in brackets, without a zone, and a port follows",
                "write [",
            )
            for text in ("[::1]", "[::g]:7700", "::1", "tcp://[fe80::1%eth0]:7", "2001:db8::7")
        ),
        ("http://host:7700/", "panmesh does not speak http", "write host:7700"),
        ("https://host/", "panmesh does not speak https", "write HOST:PORT"),
        ("host:7700/", "an address has no path", "write host:7700"),
        ("host:7700/a", "an address has no path", "write HOST:PORT"),
        ("my host:7700", "'my host' is no host's name", "write HOST:PORT"),
        (":7700", "it has no host", "write 127.0.0.1:7700, or 0.0.0.0:7700 to listen"),
        ("host", "it has no port", "write host:PORT"),
        ("host:", "'' is no port", "write HOST:PORT"),
        ("host:http", "'http' is no port", "write HOST:PORT"),
    ],
)
def test_what_is_wrong_with_an_address(text: str, why: str, hint: str) -> None:
    with pytest.raises(UserError) as caught:
        parse_address(text)
    assert caught.value.message == f"{text!r} is not an address: {why}"
    assert caught.value.hint.startswith(hint)


async def test_what_answers_at_an_address() -> None:
    async def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"SSH-2.0-\r\n")

    async def wait(_: asyncio.StreamReader, __: asyncio.StreamWriter) -> None:
        pass

    with zmq.asyncio.Context() as context, context.socket(zmq.ROUTER) as router:
        port = router.bind_to_random_port("tcp://127.0.0.1")
        assert await what_answers(f"127.0.0.1:{port}", 10) is Answer.ZEROMQ
    assert await what_answers(f"127.0.0.1:{port}", 10) is Answer.REFUSED
    for serve, patience in ((greet, 10), (wait, 0.3)):
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            assert await what_answers(f"127.0.0.1:{port}", patience) is Answer.STRANGER
    assert await what_answers("no.such.host.invalid:1", 5) is Answer.NOTHING


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("mqtts://me@broker/town", "mqtts://me@broker/town"),
        ("a" * 64 + "@host:1", "a" * 64 + "@host:1"),
        ("host:1", "host:1"),
        ("mqtts://me:hunter2@broker/town", "…@broker/town"),
        ("me:hunter2@broker", "…@broker"),
        ("mqtts://me:hunt://er2@broker", "…@broker"),
        ("me:hunt@er2@broker", "…@broker"),
        ("mqtts://me/hunter2@broker", "…@broker"),
    ],
)
def test_what_may_hold_a_password_is_not_shown(text: str, shown: str) -> None:
    assert without_password(text) == shown
    with pytest.raises(UserError) as caught:
        parse_address(f"{text}:no-port")
    assert "er2" not in str(caught.value)


def test_listening_takes_any_port_and_interface() -> None:
    assert parse_address("0.0.0.0:0", listening=True) == ("0.0.0.0", 0)
    with pytest.raises(UserError, match="is not an address"):
        parse_address("127.0.0.1", listening=True)


def test_interface_that_faces_another() -> None:
    assert facing("127.0.0.1:7700") == "127.0.0.1"
    assert facing("localhost") == "127.0.0.1"
    with pytest.raises(UserError, match="no-such-host"):
        facing("no-such-host.invalid:1")


async def test_an_address_is_deserted_when_its_host_refuses() -> None:
    server = await asyncio.start_server(lambda *_: None, "127.0.0.1", 0)
    address = f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server:
        assert not await deserted(address, 5.0)
    assert await deserted(address, 5.0)
    assert not await deserted("tcp://127.0.0.1:99999", 5.0)
    assert not await deserted("tcp://nowhere.invalid:1", 5.0)


@pytest.mark.parametrize("text", ["[::1]:7700", "tcp://[0:0::1]:7700", "[::1]"])
def test_an_ipv6_address_stands_in_brackets(text: str) -> None:
    address = parse_address(text, default_port=7700)
    assert (address, address.url) == (("::1", 7700), "tcp://[::1]:7700")
