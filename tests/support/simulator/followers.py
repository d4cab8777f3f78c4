"""Devices with one ticket that only keep their place and follow the member list. They are cheap."""

from contextlib import asynccontextmanager

from bootstrap.tickets.fleets import invite_fleet
from peer.joining.by_ticket import redeem
from peer.network.reach.overlay import Listening
from peer.network.security.identity import IdentityKey
from peer.network.wire.address import HostPort
from tests.support.simulator.world import Machine, World


class Follower(Machine):
    """The `overlay` of a device, without its rounds."""

    overlay = None

    async def redeem(self, ticket):
        self.key = IdentityKey.generate()
        self.admission = await self.run(redeem(ticket, ticket.addresses, self.key, self.name))

    async def program(self):
        self.overlay = self.admission.overlay(self.key, Listening(HostPort(self.host.address, 0)))
        async with self.overlay:
            await self.overlay.run()

    def knows(self, other):
        """Tell whether its list has another device as a member."""
        return self.overlay.credentials.is_member(other.key.peer)


class Fleet(World):
    """A world whose `followers` have one ticket."""

    ticket = None

    @property
    def followers(self):
        return list(self.sites.values())

    async def admit(self, count=1):
        """Start so many further devices, once all of them are on the list, and return the last."""
        self.ticket = self.ticket or invite_fleet(self.node.directory, "image", 86_400, 500)
        newcomers = [Follower(self, f"f{len(self.sites) + number}") for number in range(count)]
        for device in newcomers:
            await device.redeem(self.ticket)
        for device in newcomers:
            self.sites[device.name] = device
            device.start()
        return newcomers[-1]


@asynccontextmanager
async def resting_fleet(folder, size):
    """Yield a fleet of so many followers, which have come to rest."""
    async with Fleet(folder) as fleet:
        await fleet.wait(1)
        await fleet.admit(size)
        await fleet.wait(30)
        yield fleet


async def bytes_during(work, machines):
    """Return what each machine sends and receives while `work` is awaited, with TCP's headers."""
    before = [machine.host.moved for machine in machines]
    await work
    return [machine.host.moved - moved for machine, moved in zip(machines, before, strict=True)]
