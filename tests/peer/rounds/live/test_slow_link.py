"""Real sockets behind a link of 2 Mbit/s, which is cut in the middle of each model."""

import asyncio
from contextlib import suppress

import numpy as np
import pytest

from peer.matching.base import Evidence
from peer.network.transport.transport import Transport
from peer.network.wire.quantisation import rounded
from peer.plan import Plan
from peer.rounds.live.exchange import SnapshotExchange
from peer.rounds.live.snapshots import SnapshotStore
from tests.peer.rounds.live.test_exchange import Scripted

RATE = 250_000
SIZE = 2_000_000
PLAN = Plan(
    n=2, method="auto", model="custom", data="own", tailored=True, network={"request_timeout": 3.0}
)


class Link:
    """Forwards to a `port`, and counts the bytes of the replies. It breaks at the count `cut`."""

    def __init__(self, port):
        self.port = port
        self.replied = 0
        self.cut = None

    async def serve(self, reader, writer):
        other_reader, other_writer = await asyncio.open_connection("127.0.0.1", self.port)
        requests = asyncio.create_task(self._forward(reader, other_writer))
        with suppress(ConnectionError):
            while content := await other_reader.read(4096):
                self.replied += len(content)
                await asyncio.sleep(len(content) / RATE)
                if self.cut is not None and self.replied >= self.cut:
                    self.cut = None
                    break
                writer.write(content)
        writer.transport.abort()
        other_writer.close()
        await requests

    async def _forward(self, reader, writer):
        with suppress(ConnectionError):
            while content := await reader.read(4096):
                writer.write(content)


class Pair(Scripted):
    """A swarm whose only other member is at an `address`."""

    def __init__(self, address):
        super().__init__()
        self.membership = self
        self._address = address

    def member(self, index):
        known = super().member(index)
        record = known.record.model_copy(update={"data": self._address})
        return known.model_copy(update={"record": record})

    def is_present(self, _):
        return True

    def unreachable(self, *_):
        """A single failure makes nobody unreachable."""

    async def changed(self, seconds):
        await asyncio.sleep(seconds)


def exchange_of(transport, swarm, snapshots, initial):
    return SnapshotExchange(
        plan=PLAN, transport=transport, swarm=swarm, snapshots=snapshots,
        initial=initial, trainable=SIZE, samples=1,
    )  # fmt: skip


@pytest.mark.release
async def test_a_model_and_its_change_go_on_from_where_they_were_cut():
    rng = np.random.default_rng(0)
    model = initial = rng.standard_normal(SIZE, np.float32)
    async with Transport() as sending, Transport() as receiving:
        sending.introduce(sender="1" * 32, plan=PLAN.digest)
        receiving.introduce(sender="2" * 32, plan=PLAN.digest)
        link = Link(sending.ports[-1])
        server = await asyncio.start_server(link.serve, "127.0.0.1", 0)
        swarm = Pair(f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        snapshots = SnapshotStore(4)
        sender = exchange_of(sending, swarm, snapshots, initial)
        sender.serve(lambda _: None)
        receiver = exchange_of(receiving, swarm, SnapshotStore(4), initial)
        base, sizes = "", []
        for t, distance in enumerate((0.1, 0.01), 1):
            trained = model + distance * rng.standard_normal(SIZE, np.float32)
            sent = rounded(trained, initial, np.float32(0.02), None)
            snapshot, _ = sender.snapshot(t, model, sent[:], Evidence.NONE, sent)
            await snapshots.publish(snapshot)
            sizes.append(len(sender._bases.content(snapshot.model, base).encoded))
            link.replied, link.cut = 0, sizes[-1] // 2
            receiver.begin_round()
            received = await receiver.pull(1, t)
            print(f"round {t}: {link.replied / sizes[-1]:.3f} times {sizes[-1]} bytes")
            assert link.cut is None
            assert received.model[:].tobytes() == sent[:].tobytes()
            assert link.replied <= 1.1 * sizes[-1]
            model, base = sent[:], sent.digest
        server.close()
    assert sizes[1] < sizes[0] / 2
    assert not swarm.offences
