"""A splice passes every byte in order, whatever the receiver's speed, and keeps its rate."""

import asyncio
import socket

import numpy as np
import pytest

from peer.network.reach import splice as module
from peer.network.reach.splice import Splice
from peer.network.security.limits import TokenBucket
from tests.support.waiting import until


@pytest.fixture(autouse=True, params=["of this system", "in memory"])
def _buffer(request, monkeypatch):
    if request.param == "in memory":
        block = module.Block()
        monkeypatch.setattr(module, "_buffer", lambda: block)


def spliced(buckets=()):
    (a, inner_a), (b, inner_b) = socket.socketpair(), socket.socketpair()
    for own in (a, b, inner_a, inner_b):
        own.setblocking(False)
    ended = []
    return a, b, Splice(inner_a, inner_b, ended.append, buckets), ended


async def received(connection, size, rng):
    content = bytearray()
    while len(content) < size:
        wanted = int(rng.integers(1, 200_000))
        content += await asyncio.get_running_loop().sock_recv(connection, wanted)
        await asyncio.sleep(0)
    return bytes(content)


@pytest.mark.parametrize("seed", range(3))
async def test_splices_that_share_a_buffer_keep_their_bytes_apart(seed):
    rng, loop = np.random.default_rng(seed), asyncio.get_running_loop()
    pairs = [spliced() for _ in range(3)]
    ends = [end for a, b, *_ in pairs for end in ((a, b), (b, a))]
    contents = [rng.bytes(int(rng.integers(1, 3_000_000))) for _ in ends]
    sending = [loop.sock_sendall(a, own) for (a, _), own in zip(ends, contents, strict=True)]
    reading = [received(b, len(own), rng) for (_, b), own in zip(ends, contents, strict=True)]
    assert (await asyncio.gather(*reading, *sending))[: len(ends)] == contents
    for a, b, splice, ended in pairs:
        a.close()
        assert await loop.sock_recv(b, 1) == b""
        splice.close()
        assert ended == [splice]
        b.close()


async def test_the_bytes_of_a_broken_splice_reach_no_other():
    loop, (a, b, broken, ended) = asyncio.get_running_loop(), spliced()
    c, d, other, _ = spliced()
    with a, c, d:
        broken._sockets[1].shutdown(socket.SHUT_WR)
        a.send(b"lost")
        await until(lambda: ended, 5)
        c.send(b"mine")
        assert await loop.sock_recv(d, 100) == b"mine"
        b.close()
        other.close()


async def test_a_bucket_holds_the_rate_down():
    loop = asyncio.get_running_loop()
    began = loop.time()
    a, b, splice, _ = spliced([TokenBucket(4e6, 1e5, began)])
    with a, b:
        reading = received(b, 2_000_000, np.random.default_rng(0))
        await asyncio.gather(loop.sock_sendall(a, bytes(2_000_000)), reading)
        splice.close()
    assert loop.time() - began >= (2e6 - 1e5 - 2**19) / 4e6
