"""Programs as the devices of a fleet, in virtual time."""

from contextlib import asynccontextmanager
from pathlib import Path

from tests.promises.kinds import Ending
from tests.promises.task import SEED
from tests.support.simulator.world import World

ROUNDS = 3
"""The rounds until the first models."""
PACE = 2


class Fleet:
    """A `world` whose `devices` each run one of the `programs`, for the site of the same index."""

    def __init__(self, world, programs):
        self.world = world
        self._programs = programs
        self.devices = [world.invite(f"site-{index}") for index in range(len(programs))]
        for index, device in enumerate(self.devices):
            ticket = {"bootstrap": device.settings["bootstrap"]}
            device.settings = ticket | programs[index].settings(index)
            device.may_exit = True
            device.start()

    async def reach(self, t):
        """Wait until all running devices have closed round t. Raises the error that ends one."""

        def is_reached():
            for device in self.devices:
                if device.error is not None:
                    raise device.error
            return all(device.round >= t for device in self.devices if device.is_running)

        await self.world.until(is_reached)

    async def follow(self, device, last):
        """Go on to the `last` round, and return the accuracy that a device tells in each."""
        accuracies = []
        while device.round < last:
            await self.reach(device.round + 1)
            accuracies.append(device.row.accuracy)
        return accuracies

    def results(self):
        """Return a `Result` for each device: its last verdict, and the model that it has in use."""
        endings = []
        for device, program in zip(self.devices, self._programs, strict=True):
            verdict = device.verdict
            network = program.load(device.state)
            endings.append(Ending(verdict.federated, verdict.outcome, verdict.difference, network))
        return self._programs[0].results(endings)


@asynccontextmanager
async def fleet_of(programs, *, renew=ROUNDS):
    """Yield a `Fleet` under `auto` with open rounds, once it has its first models. It renews
    them after every `renew` rounds. Its states lie in the working directory."""
    wishes, keys = programs[0].founding()
    keys |= {"rounds": ROUNDS, "renew": renew, "pace": PACE, "seed": SEED}
    async with World(Path.cwd(), keys=keys, min_peers=len(programs), **wishes) as world:
        fleet = Fleet(world, programs)
        await fleet.reach(ROUNDS)
        yield fleet
