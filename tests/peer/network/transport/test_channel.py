"""A socket in the event loop misses no message, and no sender holds the loop up."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator

import pytest
import zmq

from peer.network.transport.channel import Channel

Pair = tuple[zmq.Socket, zmq.Socket]


@pytest.fixture
def pair() -> Iterator[Pair]:
    with zmq.Context() as context, context.socket(zmq.PAIR) as a, context.socket(zmq.PAIR) as b:
        a.linger = b.linger = 0
        b.connect(f"tcp://127.0.0.1:{a.bind_to_random_port('tcp://127.0.0.1')}")
        yield a, b


def serving(channel: Channel, most: int = 1) -> tuple[asyncio.Task, asyncio.Queue]:
    got = asyncio.Queue()
    work = channel.serve(lambda frames: got.put_nowait([*map(bytes, frames)]), lambda: most)
    return asyncio.create_task(work), got


async def test_a_message_whose_signal_a_send_has_taken_arrives(pair: Pair) -> None:
    channel, other = Channel(pair[0]), pair[1]
    other.send(b"before")
    task, got = serving(channel)
    assert await asyncio.wait_for(got.get(), 5) == [b"before"]
    for number in range(20):
        other.send(b"%d" % number)
        time.sleep(0.005)  # noqa: ASYNC251 - it arrives while the loop does not look
        assert await channel.send([b"out"], 1.0)
        assert await asyncio.wait_for(got.get(), 5) == [b"%d" % number]
    channel.stop()
    await task


async def test_a_flood_arrives_in_order_and_in_turns(pair: Pair) -> None:
    channel, other = Channel(pair[0]), pair[1]
    other.send_multipart([b"x"] * 5000)
    for number in range(200):
        other.send(b"%d" % number)
    task, got = serving(channel, most=2)
    sizes = {0}
    async with asyncio.timeout(10):
        while got.qsize() < 201:
            await asyncio.sleep(0)
            sizes.add(got.qsize())
    assert len(sizes) > 5
    assert got.get_nowait() == [b"x"] * 3
    assert [got.get_nowait() for _ in range(200)] == [[b"%d" % number] for number in range(200)]
    channel.stop()
    await task


async def test_a_mistake_of_the_taker_reaches_its_task(pair: Pair) -> None:
    pair[1].send(b"")
    with pytest.raises(ZeroDivisionError):
        await asyncio.wait_for(Channel(pair[0]).serve(lambda _: 1 / 0, lambda: 1), 5)


async def test_a_closed_socket_neither_sends_nor_serves(pair: Pair) -> None:
    channel = Channel(pair[0])
    pair[0].close()
    assert not await channel.send([b""], 1.0)
    await asyncio.wait_for(channel.serve(print, lambda: 1), 5)
