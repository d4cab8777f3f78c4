"""A device of another version of the protocol is named, and comes back once it is upgraded."""

import pytest

from peer.base.condition import Cause
from peer.network.wire.coding import encode
from peer.network.wire.fields import PROTOCOL
from tests.stories.test_status import learning, status_of
from tests.support.simulator.loop import PROCESS
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World


def speak(patch, machine, version):
    """Put a version into all messages that a machine sends."""

    def encoded(message, **stamp):
        is_its = PROCESS.get().host is machine.host
        return encode(message, **stamp, v=version if is_its else PROTOCOL)

    for side in ("client", "server"):
        patch.setattr(f"peer.network.transport.{side}.encode", encoded)


@pytest.mark.parametrize(
    ("tickets", "version", "remedy"),
    [
        (True, PROTOCOL - 1, "there"),
        (False, PROTOCOL - 1, "there"),
        (True, PROTOCOL + 1, "on the bootstrap node and the other devices"),
    ],
    ids=["ticket", "address", "newer"],
)
@simulated
async def test_log_and_status_name_the_device(tmp_path, tickets, version, remedy):
    async with World(tmp_path, tickets=tickets) as world:
        a, _, c = await learning(world, "abc")
        name = "c" if tickets else f"peer {c.rounds.index}"
        with world.patch.context() as patch:
            speak(patch, c, version)
            await world.wait(120)
            said = await status_of(world)
            assert said.code == 1
            speaks = f"speaks protocol version {version}"
            assert f"{name}: {speaks}, not {PROTOCOL}; upgrade panmesh {remedy}" in said.text
            for machine in (world.node, a):
                (line,) = machine.logged(speaks)
                assert name in line
            assert speaks in a.rounds.state.condition.notices[Cause.OTHER_PROTOCOL].text
            await c.stop()
        c.start()
        await world.wait(120)
        said = await status_of(world)
        assert (said.code, "protocol" in said.text) == (0, False), said.text
        assert a.rounds.swarm.trusted(a.round + 1) == a.rounds.swarm.known(a.round + 1)
