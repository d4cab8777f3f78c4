"""Acts a story out in a world, and keeps the facts by which the promises are judged."""

import asyncio
import itertools
from collections import defaultdict
from contextlib import suppress

from peer.base.condition import Cause
from peer.errors import UserError
from peer.network.security.identity import KEY_FILE, IdentityKey
from peer.storage.admission import Admission
from peer.storage.owner.known_table import confirm_smaller
from tests.support.simulator import tables
from tests.support.simulator.device_events import DeviceEvents
from tests.support.simulator.samples import Code
from tests.support.simulator.story import FOR_GOOD, NODE, step_of

NEW_WIDTH = 9
SLOW = 16_000
"""Bytes a second: 128 kbit/s."""


def step_in(header):
    """Return the topic of a message of the sums, and the kind of any other."""
    return header.get("topic", header["kind"]).split()[0]


class Events(DeviceEvents):
    """Each kind of event is a method. Those of one machine happen one after the other."""

    def __init__(self, world, story):
        super().__init__()
        self.world = world
        self.story = story
        self.rows = {}  # of each site's last table that its owner stands for
        self.least_rows = {}  # the fewest of all such tables
        self.most_rows = {}
        self.unfit = set()  # names of the sites whose table is a stump or broken
        self.delayed = set()  # of those whose messages of some step take longer
        self.widened = set()  # of those whose table has a class more
        self.ended = set()  # of those that were revoked or have left
        self.revoked = set()  # of those among them that the node has taken off its list
        self.killed = set()  # of those that were killed, and were never heard again
        self._moved_until_restart = {}  # bytes of each host at its start after a kill
        self.restores = defaultdict(int)  # by the machine's name
        self.listed = {arrival.name: set(arrival.listed) for arrival in story.arrivals}
        self.width = Code().width  # of the module that the operator has last named
        self.rate = None  # the learning rate that the operator has last written
        self.changes = 0
        self._has_updated = False
        self._keys = {name: IdentityKey.generate() for own in story.arrivals for name in own.listed}
        self._busy = defaultdict(asyncio.Lock)

    async def run(self):
        """Return when the last fault is over."""
        async with asyncio.TaskGroup() as group:
            for arrival in self.story.arrivals:
                group.create_task(self._arrive(arrival))
            for event in self.story.events:
                group.create_task(self._happen(event))

    def is_undisturbed(self, machine):
        return self.has_good_link(machine) and machine.name not in self.capped | self.doubled

    def has_good_link(self, machine):
        host = machine.host
        has_bad_link = host.island or host.bandwidth or machine.name in self.delayed
        return machine.is_running and machine.process.deferred is None and not has_bad_link

    def is_sound(self, site):
        has_fault = site.is_too_slow or site.name in self.unfit or self.has_other_module(site)
        return site.is_running and not has_fault

    def has_other_module(self, site):
        return self.world.has_module and site.code.width != self.width

    @property
    def tells_of_code(self):
        """Whether the sites have a module, and the plan lets its outputs leave them."""
        return self.world.has_module and not self.world.plan.hides_scores

    def by_code(self, sites):
        """Return the sites that have the federation's tensors, by the code that they tell of."""
        sides = defaultdict(list)
        for site in sites if self.tells_of_code else ():
            if not self.has_other_module(site):
                sides[site.code.is_mirrored].append(site)
        return [*sides.values()]

    def lacks_listed(self, site, present):
        """Tell whether fewer than two of a site's --members are among the `present` sites."""
        listed = self.listed[site.name]
        return bool(listed) and sum(other.name in listed for other in present) < 2

    async def _arrive(self, arrival):
        async with self._busy[arrival.name]:
            await asyncio.sleep(arrival.at)
            names = ("latency", "work", "is_hidden", "is_opposed")
            properties = {name: getattr(arrival, name) for name in names} | (arrival.device or {})
            self.rows[arrival.name] = self.least_rows[arrival.name] = arrival.rows
            self.most_rows[arrival.name] = arrival.rows
            site = self.world.invite(arrival.name, arrival.rows, **properties)
            if site.name in self._keys:  # as by `peer keys new`
                site.state.mkdir()
                self._keys[site.name].save(site.state / KEY_FILE)
            if arrival.listed:
                site.settings["members"] = [self._keys[name].peer for name in arrival.listed]
            site.start()

    async def _happen(self, event):
        async with self._busy[event.who]:
            machine = self.world.node if event.who == NODE else self.world.sites[event.who]
        counted = itertools.count(1)
        with suppress(TimeoutError):
            await self.world.sent(
                machine,
                lambda header: step_in(header) == event.step and next(counted) >= event.count,
                max(0.5, event.at - self.world.now),
            )
        if event.kind in ("restore", "update", "recode"):  # other things happen between their steps
            await getattr(self, event.kind)(machine, event)
            return
        async with self._busy[event.who]:
            if event.who not in self.ended and (machine.is_running or event.kind == "revoke"):
                await getattr(self, event.kind)(machine, event)

    async def _start_later(self, machine, event):
        if event.seconds is not FOR_GOOD:
            await asyncio.sleep(event.seconds)
            machine.start()

    async def stop(self, machine, event):
        await machine.stop()
        # A start that ends before its first connection cannot take back the news of a kill.
        was_silent = machine.host.moved == self._moved_until_restart.get(machine.name)
        if was_silent and event.seconds is FOR_GOOD:
            self.killed.add(machine.name)
        await self._start_later(machine, event)

    async def kill(self, machine, event):
        await machine.kill()
        if event.seconds is FOR_GOOD:
            self.killed.add(machine.name)
        else:
            await asyncio.sleep(event.seconds)
            self._start_after_kill(machine)

    async def crash(self, site, event):
        """A kill at the worst moment for an app's state."""
        await site.kill_before_checkpoint(self.world.plan.pace)
        await asyncio.sleep(event.seconds)
        self._start_after_kill(site)

    def _start_after_kill(self, machine):
        machine.start()
        self._moved_until_restart[machine.name] = machine.host.moved

    async def sleep(self, machine, event):
        await machine.sleep(event.seconds)

    async def hibernate(self, machine, event):
        await asyncio.gather(self.sleep(machine, event), self.cut(machine, event))

    async def cut(self, machine, event, others=()):
        self.world.cut(machine, *others)
        await asyncio.sleep(event.seconds)
        self.world.heal(machine, *others)

    async def split(self, site, event):
        others = [other for other in self.world.sites.values() if other is not site]
        await self.cut(site, event, others[event.detail % 2 :: 2])

    async def reset(self, machine, _):
        self.world.note(f"the connections of {machine} break")
        self.world.network.reset(machine.host)

    async def slow(self, site, event):
        self.world.note(f"the link of {site} is slow for {event.seconds} s")
        site.host.bandwidth = SLOW
        if event.seconds is not FOR_GOOD:
            await asyncio.sleep(event.seconds)
            site.host.bandwidth = None

    async def delay(self, site, event):
        step = step_of(event.detail)
        seconds = (1, 4, 20)[event.detail % 3]
        self.world.note(f"each {step} of {site} takes {seconds} s more, for {event.seconds} s")

        def rule(host, header):
            return seconds * (host is site.host and step_in(header) == step)

        self.world.network.rules.append(rule)
        self.delayed.add(site.name)
        await asyncio.sleep(event.seconds)
        self.world.network.rules.remove(rule)
        self.delayed.remove(site.name)

    async def drag(self, site, event):
        """Training takes a moment, or is ten times slower than the pace."""
        site.slow_down((2, 10 * self.world.plan.pace)[event.detail % 2])
        await self._recover_later(site, event)

    async def hang(self, site, event):
        site.hang()
        await self._recover_later(site, event)

    async def _recover_later(self, site, event):
        if event.seconds is not FOR_GOOD:
            await asyncio.sleep(event.seconds + 60)  # training only begins with the next round
            site.recover()

    def _write(self, site):
        rows = self.rows[site.name]
        self.world.note(f"the table of {site} has {rows} rows")
        self.unfit.discard(site.name)
        site.write(rows, has_new_class=site.name in self.widened)

    async def grow(self, site, event):
        self.rows[site.name] += (4, 40)[event.detail % 2]
        self.most_rows[site.name] = max(self.most_rows[site.name], self.rows[site.name])
        self._write(site)

    async def widen(self, site, _):
        if site.has_model and self.rows[site.name] >= 80:
            self.world.note(f"{site} sees a new class")
            self.widened.add(site.name)
            self._write(site)

    async def adopt(self, site, event):
        """A new class comes, and later a change that brings it in, unless a fault interferes."""
        await self.widen(site, event)
        await asyncio.sleep(event.seconds / 2)
        async with self._busy[NODE]:
            changes = self.changes
            await self.change(self.world.node, event)
            generation = self.world.node.directory.plan().generation
        is_due = (
            self.changes > changes and site.name in self.widened and not self.world.plan.epsilon
        )
        if is_due and await self._stays_calm(60) and site.rounds and site.generation == generation:
            assert site.classes == 3, f"the change has not brought in the new class of {site}"

    async def _stays_calm(self, seconds):
        """Tell whether no machine has a fault or restarts for so long."""
        machines = self.world.machines
        processes = [machine.process for machine in machines]
        for _ in range(seconds):
            are_sound = all(map(self.is_sound, self.world.sites.values()))
            if not (are_sound and all(map(self.is_undisturbed, machines))):
                return False
            await asyncio.sleep(1)
        return processes == [machine.process for machine in machines]

    async def shrink(self, site, event):
        """A device that has not learned yet cannot know what its table should be like."""
        if not site.has_model or self.rows[site.name] < 80:
            return
        stump = self.least_rows[site.name] * 3 // 8
        self.world.note(f"the table of {site} is cut to {stump} rows")
        self.unfit.add(site.name)
        site.write(stump)
        if event.seconds is FOR_GOOD:
            return
        await asyncio.sleep(event.seconds)
        if event.detail % 2 and confirm_smaller(site.state):
            self.world.note(f"the owner of {site} confirms the smaller table")
            self.rows[site.name] = self.least_rows[site.name] = stump
            self.unfit.discard(site.name)
            self.widened.discard(site.name)
        else:
            self._write(site)

    async def spoil(self, site, event):
        if not site.has_model:
            return
        self.world.note(f"the table of {site} breaks")
        self.unfit.add(site.name)
        if self.world.has_module:
            site.spoil()
        elif event.detail % 2:
            site.table.unlink(missing_ok=True)
        else:
            rows = tables.rows_of(site.name, self.rows[site.name], is_opposed=site.is_opposed)
            site.write(tables.text_of(rows)[:-12])
        if event.seconds is not FOR_GOOD:
            await asyncio.sleep(event.seconds)
            self._write(site)

    async def leave(self, site, _):
        if Admission.of(site.state) is not None:
            self.ended.add(site.name)
            if await site.leave():
                self.revoked.add(site.name)

    async def revoke(self, site, _):
        with suppress(UserError):  # a restored node may not know the name yet
            self.world.revoke(site)
            self.ended.add(site.name)
            self.revoked.add(site.name)

    async def change(self, _, event):
        has_tables = not (self.world.has_module or self.world.has_app)
        options = {"omit": ["weight"]} if event.detail % 2 and has_tables else {}
        if self.world.plan.epsilon:
            options = {"epsilon": 8.0} if event.detail % 3 else {}
        try:
            self.world.change(**options)
        except UserError:
            if not self._has_updated:  # or else it may ask whose module counts
                raise
        else:
            self.changes += 1

    async def tune(self, _, event):
        self.rate = (0.003, 0.02, 0.03)[event.detail % 3]
        self.world.edit_plan(training={"lr": self.rate})

    async def update(self, site, event):
        """One device gets new code. It goes back, or the others follow, perhaps but for one."""
        sites = self.world.sites.values()
        have_learned = sum(own.has_model for own in sites) == len(self.story.arrivals)
        if not have_learned:  # a newcomer with another module would exit
            return
        self._has_updated = True
        await self._install(site, NEW_WIDTH)
        await asyncio.sleep(event.seconds)
        if not (self.story.tickets and event.detail % 4 and await self._name_module_of(site)):
            await self._install(site, self.width)
            return
        others = [other for other in sites if other is not site]
        for other in others[1:] if event.detail % 4 == 1 else others:
            await asyncio.sleep(event.seconds / len(sites))
            await self._install(other, NEW_WIDTH)

    async def _install(self, site, width):
        async with self._busy[site.name]:
            if site.is_running and site.name not in self.ended:
                await site.stop()
                site.install(width=width)
                site.start()

    async def _name_module_of(self, site):
        """Make the change if status shows that the site has new code, and tell whether it does."""
        async with self._busy[NODE]:
            if site.code.width != NEW_WIDTH or not site.is_running:
                return False
            said = await self.world.status()
            if site.row.index not in said.peers_with(Cause.OTHER_MODULE):
                return False
            self.world.change(module_of=site.name)
            self.changes += 1
            self.width = NEW_WIDTH
            return True

    async def restore(self, machine, event):
        """Some losses are final, and so no part of a story: of a device's key, of an unused ticket,
        of an owner's word on the table, and of the operator's on the module."""
        is_node = machine is self.world.node
        if not is_node and not machine.has_model:
            return
        self.world.note(f"{machine} is backed up")
        backup = machine.back_up()
        least_rows = self.least_rows.get(machine.name)
        width = self.width
        await asyncio.sleep(2 * event.seconds)
        async with self._busy[machine.name]:
            sites = self.world.sites.values()
            has_unused_ticket = self.story.tickets and not all(Admission.of(s.state) for s in sites)
            is_final = has_unused_ticket if is_node else least_rows != self.least_rows[machine.name]
            is_final |= is_node and width != self.width
            if machine.is_running and machine.name not in self.ended and not is_final:
                await machine.restore(backup)
                self.restores[machine.name] += 1
                machine.start()
