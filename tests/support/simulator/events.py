"""Acts a story out in a world, and keeps the facts by which the promises are judged."""

import asyncio
import itertools
from collections import defaultdict
from contextlib import suppress

from peer.errors import UserError
from peer.storage.admission import Admission
from peer.storage.owner.known_table import confirm_smaller
from tests.support.simulator import tables
from tests.support.simulator.story import FOR_GOOD, NODE, step_of

NEW_CLASS = "critical"
SLOW = 16_000
"""Bytes a second: 128 kbit/s."""


def step_in(header):
    """Return the topic of a message of the sums, and the kind of any other."""
    return header.get("topic", header["kind"]).split()[0]


class Events:
    """Each kind of event is a method. Those of one machine happen one after the other."""

    def __init__(self, world, story):
        self.world = world
        self.story = story
        self.rows = {}  # of each site's last table that its owner stands for
        self.least_rows = {}  # the fewest of all such tables
        self.most_rows = {}
        self.unfit = set()  # names of the sites whose table is a stump or broken
        self.opposed = set()  # the sites with the opposite labels
        self.widened = set()  # of those whose table has a class more
        self.ended = set()  # of those that were revoked or have left
        self.revoked = set()  # of those among them that the node has taken off its list
        self.killed = set()  # of those that were killed, and were never heard again
        self._moved_until_restart = {}  # bytes of each host at its start after a kill
        self.restores = defaultdict(int)  # by the machine's name
        self._busy = defaultdict(asyncio.Lock)

    async def run(self):
        """Return when the last fault is over."""
        async with asyncio.TaskGroup() as group:
            for arrival in self.story.arrivals:
                group.create_task(self._arrive(arrival))
            for event in self.story.events:
                group.create_task(self._happen(event))

    async def _arrive(self, arrival):
        async with self._busy[arrival.name]:
            await asyncio.sleep(arrival.at)
            link = {key: getattr(arrival, key) for key in ("latency", "work", "is_hidden")}
            self.rows[arrival.name] = self.least_rows[arrival.name] = arrival.rows
            self.most_rows[arrival.name] = arrival.rows
            if arrival.is_opposed:
                self.opposed.add(arrival.name)
            self.world.invite(arrival.name, self._rows_of(arrival.name), **link).start()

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
        if event.kind == "restore":  # other things happen between the backup and its use
            await self.restore(machine, event)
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
        await self._start_later(machine, event)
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
        await asyncio.sleep(event.seconds)
        self.world.network.rules.remove(rule)

    def _rows_of(self, name):
        return tables.rows_of(name, self.rows[name], is_opposed=name in self.opposed)

    def _write(self, site):
        rows = self._rows_of(site.name)
        if site.name in self.widened:
            rows[::6] = [row | {tables.LABEL: NEW_CLASS} for row in rows[::6]]
        self.world.note(f"the table of {site} has {len(rows)} rows")
        self.unfit.discard(site.name)
        site.write(rows)

    async def grow(self, site, event):
        self.rows[site.name] += (4, 40)[event.detail % 2]
        self.most_rows[site.name] = max(self.most_rows[site.name], self.rows[site.name])
        self._write(site)

    async def widen(self, site, _):
        if site.has_model and self.rows[site.name] >= 80:
            self.world.note(f"{site} sees a new class")
            self.widened.add(site.name)
            self._write(site)

    async def shrink(self, site, event):
        """A device that has not learned yet cannot know what its table should be like."""
        if not site.has_model or self.rows[site.name] < 80:
            return
        stump = self.least_rows[site.name] * 3 // 8
        self.world.note(f"the table of {site} is cut to {stump} rows")
        self.unfit.add(site.name)
        site.write(tables.rows_of(site.name, stump, is_opposed=site.name in self.opposed))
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
        if event.detail % 2:
            site.table.unlink(missing_ok=True)
        else:
            site.write(tables.text_of(self._rows_of(site.name))[:-12])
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
        options = {"omit": ["weight"]} if event.detail % 2 else {}
        if self.world.plan.epsilon:
            options = {"epsilon": 8.0} if event.detail % 3 else {}
        self.world.change(**options)

    async def restore(self, machine, event):
        """Some losses are final, and so no part of a story: of a device's key, of an unused ticket,
        and of an owner's word on the table."""
        is_node = machine is self.world.node
        if not is_node and not machine.has_model:
            return
        self.world.note(f"{machine} is backed up")
        backup = machine.back_up()
        least_rows = self.least_rows.get(machine.name)
        await asyncio.sleep(2 * event.seconds)
        async with self._busy[machine.name]:
            sites = self.world.sites.values()
            has_unused_ticket = self.story.tickets and not all(Admission.of(s.state) for s in sites)
            is_final = has_unused_ticket if is_node else least_rows != self.least_rows[machine.name]
            if machine.is_running and machine.name not in self.ended and not is_final:
                await machine.restore(backup)
                self.restores[machine.name] += 1
                machine.start()
