"""The hostile peers of `adversary.py` in the simulator."""

import asyncio

from peer.network.transport.transport import Transport
from tests.support.adversary import EvilTransport
from tests.support.simulator import network
from tests.support.simulator.loop import PROCESS


def make_hostile(world, enemies):
    """Give sites of a world without tickets a misdeed and a wire: `enemies` has both, by name."""

    def transport(**arguments):
        name = PROCESS.get().host.name
        if name in enemies:
            return _SimulatedEvilTransport(*enemies[name], **arguments)
        return Transport(**arguments)

    world.patch.setattr("peer.joining.by_address.Transport", transport)


class _SimulatedEvilTransport(EvilTransport):
    async def _open_wire(self):
        listener = network.create_server((self._bound.host, 0))
        self._carrying = []

        def accept():
            connection, _ = listener.accept()
            carrying = self._carry(_reader_of(connection), _Writer(connection))
            self._carrying.append(asyncio.create_task(carrying))

        listener.watch(accept)
        return listener.getsockname()[1]

    async def _dial_own_socket(self):
        reader, connection = await network.open_connection(*self._bound)
        return reader, _Writer(connection)


class _Writer:
    def __init__(self, connection):
        self.write = connection.send
        self.close = connection.close

    async def drain(self):
        """A simulated socket's buffer has no limit."""


def _reader_of(connection):
    reader = asyncio.StreamReader()

    def read():
        if content := connection.recv(2**16):
            reader.feed_data(content)
        else:
            reader.feed_eof()
            connection.unwatch()

    connection.watch(read)
    return reader
