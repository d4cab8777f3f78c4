"""Judges status, and the progress of the healthy devices, while a story's faults are going on.

Only what is certain counts: a fact that has held without a break for as long as status may lag.
"""

import asyncio
from typing import NamedTuple

from peer.base.tasks import background
from peer.errors import UserError
from tests.support.simulator.status import LAG, OTHER_CODE

_SAMPLE = 1.0
"""Seconds between two looks at the facts. No fault of a story is shorter."""
_AGAIN = 60
"""Seconds after which status is asked again about the same facts."""
_WELL = "all is well"
_NODE_DOWN = "the node is down"
_LAGS = "trains while others are ahead"
_LEARNS = "can learn"
_SAME_CODE = "all run the same code"
_TWO_CODES = "the code differs"


class Fact(NamedTuple):
    """Something that is so, perhaps of a `site`. It begins anew when its `circumstances` change."""

    text: str
    site: object = None
    circumstances: tuple = ()


class Meanwhile:
    """Watches the world of some `events`. `is_well()` tells whether the events that are over have
    left nothing that status may count as a fault."""

    def __init__(self, events, is_well):
        self._events = events
        self._world = events.world
        self._is_well = is_well
        self._since = {}  # the time at which each present fact began
        self._asked = {}  # the time at which status was last asked about a fact
        self._rounds = {}  # each site's last round, and since when
        self._in_reach = set()  # the processes that were not cut off from their start on

    async def run(self):
        async with background() as start:
            start(self._sample(), "facts")
            while True:
                await asyncio.sleep(_SAMPLE)
                await self._judge_status()

    async def _sample(self):
        while True:
            await asyncio.sleep(_SAMPLE)
            self._note_facts()
            self._judge_progress()

    def _note_facts(self):
        sites = self._world.sites.values()
        self._in_reach |= {site.process for site in sites if site.host.island is None}
        self._since = {fact: self._since.get(fact, self._world.now) for fact in self._facts()}

    def _older_than(self, seconds):
        return [fact for fact, since in self._since.items() if self._world.now > since + seconds]

    async def _judge_status(self):
        now = self._world.now
        certain = self._older_than(LAG)
        if all(now < self._asked.get(fact, 0) + _AGAIN for fact in certain):
            return
        self._asked = dict.fromkeys(certain, now)
        try:
            said = await self._world.status()
        except UserError:  # it could not look, which is right only if the node has just gone
            said = None
        else:
            self._events.check_copies(said)
        self._note_facts()  # a look takes time, in which a fact may have ended
        for fact in certain:
            if fact in self._older_than(LAG):
                self._world.note(f"status is judged: {fact.site or ''} {fact.text}")
                complaint = f"for {LAG} s, {fact.site or ''} {fact.text}, and status says: "
                assert said and self._agrees(said, fact), f"{complaint}{said and said.text}"

    def _judge_progress(self):
        now = self._world.now
        for site in self._world.sites.values():
            if site not in self._rounds or self._rounds[site][0] != site.round:
                self._rounds[site] = site.round, now
        patience = 2 * self._world.plan.pace + LAG
        for fact in self._older_than(patience):
            if fact.text == _LEARNS:
                _, since = self._rounds[fact.site]
                assert now < since + patience, f"{fact.site} has had no round for {patience} s"

    def _facts(self):
        world = self._world
        node = world.node
        if not node.is_running and world.has_tickets:  # by address, status cannot look then
            yield Fact(_NODE_DOWN)
        if not self._events.is_undisturbed(node) or node.serving is None:
            return
        members = [site for site in world.sites.values() if site.name not in self._events.ended]
        for site in members:
            # Of a start that never reached it, the node knows only how the one before has ended.
            is_known = site.row is not None and site.process in self._in_reach
            # At its cap it has left on purpose, and its clone may answer in its place.
            is_known &= site.name not in self._events.capped | self._events.doubled
            if is_known and (fault := self._fault_of(site)):
                yield Fact(fault, site, (node.serving, site.process))
            if self._lags(site):
                yield Fact(_LAGS, site, (node.serving, site.process.blocked_since))
        running = [site for site in world.sites.values() if site.is_running]
        sound = [site for site in members if self._events.is_sound(site)]
        sound = [site for site in sound if not self._events.lacks_listed(site, sound)]
        coordinator = node.serving._coordinator
        if coordinator and self._events.restores["node"]:
            rounds = [site.round for site in running if site.rounds]
            if coordinator.finished < max(rounds, default=0):
                return  # nobody can learn until it has caught up, and status rightly says so
        circumstances = (node.serving, *(site.process for site in running))
        if of_code := self._fact_of_code(running):
            yield Fact(of_code, None, circumstances)
        if len(sound) >= world.plan.quorum and all(map(self._events.is_undisturbed, running)):
            is_killed = any(site.process.is_killed for site in world.sites.values())
            if sound == running and not is_killed and self._is_well():
                yield Fact(_WELL, None, circumstances)
            if not world.plan.epsilon:  # a spent budget is a fault of sound sites, too
                yield from (Fact(_LEARNS, site, circumstances) for site in sound)

    def _fact_of_code(self, running):
        if not (self._events.recoded and all(map(self._events.is_undisturbed, running))):
            return None
        if len({site.code.is_mirrored for site in running}) == 1:
            return _SAME_CODE
        return _TWO_CODES if len(self._sides()) == 2 else None

    def _sides(self):
        """Return the members that are in their rounds, by their code."""
        sites = self._world.sites.values()
        return self._events.by_code(
            site for site in sites if site.rounds and site.name not in self._events.ended
        )

    def _lags(self, site):
        if not (site.has_learned_since_start and site.process.blocked_since):
            return False
        others = filter(self._events.is_undisturbed, self._world.sites.values())
        rounds = [other.round for other in others if other.generation == site.generation]
        return self._events.is_undisturbed(site) and max(rounds) > site.round

    def _fault_of(self, site):
        """Return what status must hold against a site, if anything."""
        process = site.process
        if not site.is_running:
            return "is dead" if process.is_killed and site.has_learned_since_start else None
        if process.deferred is not None or site.host.island is not None:
            return "is out of reach" if site.has_learned_since_start else None
        if not self._events.is_undisturbed(site):
            return None
        if self._events.has_other_module(site):
            return "has another module"
        if process.blocked_since is not None:
            is_late = self._world.loop.now > process.blocked_since + self._world.plan.pace
            return "is stuck in its training" if is_late else None
        return "cannot use its data" if site.name in self._events.unfit else None

    def _agrees(self, said, fact):
        if fact.text == _SAME_CODE:
            return not said.peers_with(OTHER_CODE)
        if fact.text == _TWO_CODES:
            return names_one_side(said, self._sides())
        if fact.site is None:
            return said.code_without_copies == (0 if fact.text == _WELL else 1)
        if fact.text == _LAGS:
            return fact.site.row.index in said.blamed | said.peers_with("lags")
        is_named = fact.site.row is not None and fact.site.row.index in said.blamed
        return not is_named if fact.text == _LEARNS else is_named and said.code_without_copies == 1


def names_one_side(said, sides):
    """Tell whether status names all sites with one of two codes, and none with the other."""
    indices = [{site.rounds.index for site in side} for side in sides]
    return said.code == 1 and said.peers_with(OTHER_CODE) & set().union(*indices) in indices
