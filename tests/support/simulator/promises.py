"""Runs a story, and checks the promises of running.md: during it, and once it has settled."""

import asyncio
import time

from peer.base.condition import Cause
from peer.base.tasks import background
from peer.learning.blend.access import blend_stage_in
from peer.storage.admission import Admission
from peer.tables.common.live.service import LiveSums, Phase
from peer.tables.common.paid import MOST_SUMS
from tests.support.simulator.events import NEW_WIDTH, Events
from tests.support.simulator.invariants import Invariants
from tests.support.simulator.meanwhile import Meanwhile, names_one_side
from tests.support.simulator.seams import EPOCH, simulate
from tests.support.simulator.status import LAG, OTHER_CODE, peer_status
from tests.support.simulator.tables import NEW_CLASS
from tests.support.simulator.world import World

SETTLING = 300
"""Seconds after the last fault within which all promises hold, beside the time of one fit."""
FIT = 30
SLOW_FIT = 240
_LOOK = 15
_FITS_OF_EVENT = 3


def check(story, folder, *, show_log=False):
    """Run a story, and return the hash of its traffic. A failure has the story among its notes."""

    async def main():
        async with World(folder, tickets=story.tickets, keys=story.keys, **story.wishes) as world:
            try:
                await Promises(Events(world, story)).hold()
            finally:
                if show_log:
                    print("\n".join(line for _, line in world.log))
            return world.network.trace.hexdigest()

    try:
        return simulate(main, story.seed)
    except Exception as error:
        error.add_note(f"{story}\nreplay it: python -m tests.support.simulator --log {story.seed}")
        raise


class Promises:
    def __init__(self, events):
        self._events = events
        self._world = events.world
        self._invariants = Invariants(events)

    async def hold(self):
        async with background() as start:
            start(self._watch(), "watch")
            start(Meanwhile(self._events, lambda: self._exit_codes() == {0}).run(), "meanwhile")
            await self._events.run()
            self._world.note("the last fault is over")
            await self._settle()
            # What has settled must also go on, and stay so.
            if self._can_learn:
                rounds = {site: site.round for site in self._learning}
                patience = self._world.plan.pace + 2 * FIT
                await self._world.until(lambda: all(s.round != rounds[s] for s in rounds), patience)
                await self._world.until(self._new_rows_count, 3 * patience + SLOW_FIT)
                await self._settle()
            await self._outlast_slow_training()
        most = _FITS_OF_EVENT * (len(self._events.story.events) + len(self._world.sites))
        for site in self._world.sites.values():
            assert len(site.logged("meeting the other members")) <= most, f"{site} keeps fitting"
        assert not self._invariants.broken, self._invariants.broken

    async def _outlast_slow_training(self):
        """Go on until `Meanwhile` has judged the training that is blocked for good."""
        blocked = [site.process.blocked_since for site in self._running if site.is_too_slow]
        if began := max(filter(None, blocked), default=None):
            certain = began + self._world.plan.pace + LAG
            await self._world.wait(certain + _LOOK - self._world.loop.now)

    async def _watch(self):
        while True:
            await self._world.wait(_LOOK)
            self._invariants.look_at_models()
            assert not self._invariants.broken, self._invariants.broken

    async def _settle(self):
        is_slow = any(site.host.bandwidth for site in self._world.sites.values())
        deadline = self._world.now + SETTLING + (SLOW_FIT if is_slow else FIT)
        while True:
            await asyncio.sleep(_LOOK)
            try:
                self._members_are_right()
                self._common_models_are_the_same()
                self._all_have_models()
                self._training_is_as_edited()
                await self._status_is_true()
            except AssertionError:
                if self._world.now + _LOOK > deadline:
                    raise
            else:
                return

    @property
    def _running(self):
        return [site for site in self._world.sites.values() if site.is_running]

    @property
    def _in_rounds(self):
        return [site for site in self._running if site.rounds]

    @property
    def _has_two_codes(self):
        codes = {site.code.is_mirrored for site in self._running if site.code}
        return self._events.tells_of_code and len(codes) == 2

    @property
    def _learning(self):
        """The running sites, but for those that have started with an unfit table, have another
        module, are far too slow, or miss their listed members."""
        events = self._events
        able = [
            site
            for site in self._running
            if (site.name not in events.unfit or site.rounds)
            and not (events.has_other_module(site) or site.is_too_slow)
        ]
        return [site for site in able if not events.lacks_listed(site, able)]

    @property
    def _onlookers(self):
        """The sites that cannot follow the rounds, but may well give their rows to a fit."""
        return [site for site in self._running if site.rounds and site not in self._learning]

    @property
    def _has_sums(self):
        has_signals = any(self._world.has_module and site.has_signals for site in self._running)
        return not (has_signals or self._world.has_app)

    @property
    def _plan(self):
        return self._world.node.serving.plan

    @property
    def _can_learn(self):
        return len(self._learning) >= self._plan.quorum

    def _members_are_right(self):
        if not self._world.has_tickets:
            return
        invitations = self._world.node.directory.invitations.read().invitations
        at_node = {invitation.name for invitation in invitations if not invitation.revoked}
        revoked = self._events.revoked
        if self._events.restores["node"]:  # only the running devices can remind it
            lives = map(self._invariants.life_of, self._running)
            revoked = set().union(*(self._invariants.revocations[life] for life in lives))
        assert not revoked & at_node, f"the node has forgotten a revocation of {revoked}"
        for site in self._running:
            assert site.name not in revoked, f"{site} runs on after its revocation"
            assert site.name in at_node, f"the node does not know {site}"
            assert Admission.of(site.state), f"{site} has not joined"
        for site in self._learning:
            if site.rounds:
                assert site.rounds.plan.digest == self._plan.digest, f"{site} has another plan"
                members = site.rounds.swarm.transport.credentials.members.present().values()
                assert not revoked.intersection(members), f"{site} admits one of {revoked}"

    def _all_have_models(self):
        for site in self._learning:
            assert site.has_model or not self._can_learn, f"{site} has no model of the federation"
        for site in self._running:
            has_new_code = site.code and site.code.width == NEW_WIDTH
            has_new_code = has_new_code or site.name in self._events.recoded
            if has_new_code and site.name in self._events.unfit and not site.rounds:
                continue  # it may have had no data to train the new layers on
            if site.is_too_slow and (has_new_code or not site.has_model):
                continue  # it may never have finished any training of its module
            if self._world.has_app and not site.has_model:
                continue  # an app makes none before its rounds
            try:
                site.load_model()
            except Exception as error:
                raise AssertionError(f"{site} has no model: {error}") from None

    def _training_is_as_edited(self):
        events = self._events
        if events.rate is not None and not events.restores["node"]:
            assert self._plan.training.lr == events.rate, "the node does not serve the new rate"
            assert self._plan.generation <= 1 + events.changes, "a new rate has cost the model"
        for site in self._learning:
            if site.rounds:
                assert site.rounds.plan.training == self._plan.training, f"{site} trains as before"

    def _common_models_are_the_same(self):
        sites = [site for site in self._learning if site.rounds or self._can_learn]
        held = {site: site.common and (site.common.members, site.common.digest) for site in sites}
        assert len(set(held.values())) <= 1, f"the common models differ: {held}"
        assert all(site.rounds for site in sites), "a site has not come to its rounds"
        for site in sites:
            service = site.rounds.service
            edition = service.holding.edition if isinstance(service, LiveSums) else None
            opened = self._invariants.opened[self._invariants.life_of(site), self._plan.digest]
            used = 0 if edition is None else MOST_SUMS - edition.lacking
            assert used >= opened, f"{site} uses {used} of the {opened} sums that it has paid for"
        if len(sites) >= 3 and self._has_sums and not self._lacks_epsilon:
            self._common_models_are_whole(sites)

    def _common_models_are_whole(self, sites):
        edition = sites[0].rounds.service.holding.edition
        assert edition is not None, "there are no common models"
        assert not edition.is_partial, "the private fit has not gone on"
        if self._plan.epsilon:
            return
        present = {site.rounds.index for site in sites}
        if present.issuperset(edition.weighty):  # or else an absent site's rows keep them in use
            members = set(edition.members) - {site.rounds.index for site in self._onlookers}
            assert members == present, f"only {edition.members} of {present} count"
        if self._world.has_tickets:
            devices = sites[0].rounds.swarm.transport.credentials.members.devices
            revoked = {device.card.peer for device in devices if device.revoked}
            assert revoked.isdisjoint(edition.ids.values()), "the models hold revoked rows"

    def _new_rows_count(self):
        """Tell whether each site has given its present table to a fit, or waits for members to."""
        for site in () if self._plan.epsilon or self._world.has_app else self._learning:
            if site.name in self._events.unfit:
                continue
            if not site.rounds:
                return False
            data = blend_stage_in(site.rounds.learner)._data
            sums = site.rounds.service
            rows = self._events.rows[site.name]
            if site.name in self._events.widened and data.classes == 2:
                rows -= len(range(0, rows, 6))
            is_read = site.rows_in_use == rows
            is_given = not self._has_sums or sums.holding.given.rows == len(data.train_y)
            if not (is_read and (is_given or sums.phase is Phase.WAITING)):
                return False
        return True

    @property
    def _lacks_epsilon(self):
        """Whether there are no private models, and fewer than three can pay for any."""
        if not self._plan.epsilon or any(site.common for site in self._learning):
            return False
        budgets = [site.rounds._context.budget for site in self._learning if site.rounds]
        return sum(budget.left >= 1 / 32 for budget in budgets) < 3

    async def _status_is_true(self):
        said = await self._world.status()
        code = said.code_without_copies
        assert code in self._exit_codes(), f"status exits with {code}: {said.text}"
        self._events.check_copies(said)
        if len(sides := self._events.by_code(self._in_rounds)) == 2:
            assert names_one_side(said, sides), f"the code of {sides} differs: {said.text}"
        elif not self._has_two_codes:
            assert not said.peers_with(OTHER_CODE), f"all run the same code: {said.text}"
        waits = [one for one in said.summary["findings"] if one["cause"].startswith("awaits")]
        assert all(EPOCH < fit["since"] <= time.time() for fit in said.summary["fits"]), said.text
        for site in self._running:
            if site.name in self._events.unfit:
                assert peer_status(site.state).code == 1, f"{site} does not tell of its table"
            if site not in self._learning:
                continue
            if self._leaves_out_class(site):
                named = said.peers_with(Cause.CLASSES_LEFT_OUT)
                assert site.rounds.index in named, f"a class of {site} is left out: {said.text}"
                assert self._world.has_module or NEW_CLASS in said.text, said.text
            if not site.common:
                continue
            contributors = site.rounds.service.holding.edition.contributors
            assert said.fits.get(site.rounds.index) == contributors, f"of {site}: {said.text}"
            if site.rounds.index not in contributors and not self._plan.epsilon:
                # A pause of all is told once, with those who are awaited.
                is_told = "learning is paused" in said.text and not self._can_learn
                is_told |= any(site.rounds.index in wait["peers"] for wait in waits)
                assert is_told, f"{site} waits untold: {said.text}"

    def _leaves_out_class(self, site):
        has_it = site.name in self._events.widened - self._events.unfit
        may_tell = not (self._plan.epsilon or self._events.listed[site.name])
        return has_it and site.classes == 2 and self._can_learn and may_tell

    def _exit_codes(self):
        """Return the exit codes that status may have: one, unless the story leaves it open."""
        events = self._events
        absent = {site.name for site in self._world.sites.values() if not site.is_running}
        has_begun = any(site.round and site.rounds for site in self._learning)
        if any(site.name in events.unfit and site.rounds for site in self._running):
            return {1}
        is_code_told = len(events.by_code(self._in_rounds)) == 2
        if is_code_told or any(map(events.has_other_module, self._running)):
            return {1}
        if self._has_two_codes or any(site.is_too_slow for site in self._running):
            return {0, 1}  # `Meanwhile` knows whether its training has begun
        if has_begun and not self._can_learn and not self._plan.epsilon:
            return {1} if all(site.has_model for site in self._learning) else {0, 1}
        if self._can_learn and self._lacks_epsilon:
            return {1}
        # The node takes a device for dead whose goodbye it has missed, or has lost with a restore.
        node_was_away = any(e.who == "node" or e.kind == "split" for e in events.story.events)
        may_seem_dead = absent if node_was_away else events.killed - events.revoked
        is_unfit = len(self._learning) < len(self._running)
        return {0, 1} if may_seem_dead or is_unfit or not self._can_learn else {0}
