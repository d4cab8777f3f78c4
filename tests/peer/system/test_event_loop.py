"""The loop of Windows watches more sockets than one call of select takes."""

import asyncio
import socket
from contextlib import ExitStack

from peer.system import event_loop


def test_every_batch_of_sockets_is_heard(monkeypatch):
    monkeypatch.setattr(event_loop, "_AT_A_TIME", 4)

    async def heard():
        loop = asyncio.get_running_loop()
        with ExitStack() as closed:
            pairs = [[*map(closed.enter_context, socket.socketpair())] for _ in range(11)]
            for reading, _ in pairs:
                reading.setblocking(False)
            waiting = asyncio.gather(*(loop.sock_recv(reading, 1) for reading, _ in pairs))
            await asyncio.sleep(0.02)  # a timer fires while nothing arrives
            for number, (_, writing) in enumerate(pairs):
                writing.send(bytes([number]))
            return b"".join(await waiting)

    selector = event_loop.BatchSelector()
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector)) as runner:
        assert runner.run(heard()) == bytes(range(11))


def test_a_selector_may_be_empty():
    with event_loop.new_selector() as selector:
        assert selector.select(0.001) == []


def test_the_loop_of_a_command_takes_600_sockets():
    async def watched():
        loop = asyncio.get_running_loop()
        with ExitStack() as closed:
            for _ in range(600):
                idle = closed.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                loop.add_reader(idle, print)
                closed.callback(loop.remove_reader, idle)
            await asyncio.sleep(0.001)
        return event_loop.can_watch_sockets()

    assert event_loop.run(watched())
