"""The promises that must hold at every moment of a story. They watch, and change nothing."""

from collections import defaultdict

from peer.learning.blend.stage import BlendStage
from peer.learning.training.budget import SharedBudget
from peer.masking.masks import Masks
from peer.network.security.member_list import ListedCredentials
from peer.rounds.addends import Of
from peer.rounds.live import pulls
from peer.rounds.live.coordinated import Coordinated
from peer.rounds.live.gossip import GossipRounds
from peer.rounds.local_work import LocalWork
from peer.storage.checkpoint import usable_checkpoint
from peer.storage.generations import model_directory
from peer.storage.recorder import Recorder
from peer.tables.common.live.holding import Holding
from peer.tables.common.paid import Paid
from peer.tables.common.site.candidates import SummedCandidates
from tests.support.grouped import GroupSums
from tests.support.simulator.app_folder import trainings_counted
from tests.support.simulator.code_of_models import CodeOfModels
from tests.support.simulator.loop import PROCESS


class Invariants:
    """Collects in `broken` what goes against them while some `events` happen.

    What a device remembers is judged by its *life*, which a restored backup ends.
    """

    def __init__(self, events):
        self.broken = []
        self.opened = defaultdict(
            int
        )  # the noisy sums that a life has seen, with the plan's digest
        self.revocations = defaultdict(set)  # the names that a life has heard of
        self._events = events
        self._world = events.world
        self._spent = defaultdict(float)
        self._indices = {}
        self._have_models = set()
        self._codes = CodeOfModels(self._world)
        GroupSums(self._world.patch, too_few=self.broken)
        self._owners = {}  # the name of each public key of masks
        self._before(Masks, "masked", self._sum_has_three)
        self._before(Holding, "take", self._no_worse_models)
        self._before(BlendStage, "fit", self._no_stump)
        self._before(SummedCandidates, "site", self._no_stump)
        self._before(pulls, "check_digest", self._bases_agree)
        self._after(SharedBudget, "__init__", self._spent_stays)
        self._after(SharedBudget, "pay", self._spent_stays)
        self._after(Paid, "add", self._count_opened)
        self._after(ListedCredentials, "take", self._revocations_stay)
        self._given = defaultdict(set)  # the trained models that a life has let go, by the plan
        if self._world.has_app:
            self._before(Coordinated, "_offer", self._gives_to_coordinator)
            self._before(GossipRounds, "_snapshot", self._gives_to_peers)
            self._before(LocalWork, "part", self._gives_to_sum)
            self._after(Recorder, "record", self._state_counts_all)

    def life_of(self, site):
        return site.name, self._events.restores[site.name]

    def _before(self, kind, name, check):
        method = getattr(kind, name)

        def watched(*arguments, **named):
            self._run(check, *arguments)
            return method(*arguments, **named)

        self._world.patch.setattr(kind, name, watched)

    def _after(self, kind, name, check):
        method = getattr(kind, name)

        def watched(*arguments, **named):
            result = method(*arguments, **named)
            self._run(check, arguments[0])
            return result

        self._world.patch.setattr(kind, name, watched)

    def _run(self, check, *arguments):
        process = PROCESS.get()
        site = self._world.sites.get(process.host.name)
        if site is not None and process is site.process and not process.is_killed:
            self._note(site, check(site, *arguments))

    def _note(self, site, complaint):
        if complaint:
            self._world.note(f"BROKEN: {site} {complaint}")
            self.broken.append(f"{site} {complaint}")

    def look_at_models(self):
        """Note a site that had a model to predict with, and has none now, or a wrong one."""
        for site in self._world.sites.values():
            if site.is_running and site.process.is_killed:
                continue  # what it writes while it unwinds is undone
            if site.state.exists() and usable_checkpoint(model_directory(site.state)) is not None:
                self._have_models.add(self.life_of(site))
            elif self.life_of(site) in self._have_models:
                self._note(site, "has lost its model")
            if site.name in self._events.recoded:
                self._note(site, self._codes.complaint_about(site))

    def _gives_to_coordinator(self, site, _rounds, _t, _before, trained):
        return self._state_counts_all(site, given=trained)

    def _gives_to_peers(self, site, rounds, *_):
        return self._state_counts_all(site, given=rounds._work.state.own)

    def _gives_to_sum(self, site, work, of):
        return of is Of.NETWORKS and self._state_counts_all(site, given=work.state.own)

    def _state_counts_all(self, site, *_, given=None):
        """An app's state has every training whose model may have left, such as the `given` one."""
        models = self._given[self.life_of(site), site.rounds.plan.digest]
        if given is not None:
            models.add(given.tobytes())
        counted = trainings_counted(site.rounds.learner)
        return counted < len(models) and f"counts {counted} of {len(models)} shared trainings"

    def _sum_has_three(self, site, masks, *_):
        self._owners[masks._own] = site.name
        if listed := self._events.listed[site.name]:
            # The owner of a key that has masked nothing yet is known by the session's next sum.
            others = [self._owners.get(key) for key in masks._secrets]
            if sum(name is None or name in listed for name in others) < 2:
                return f"gives to a sum with {others}, and has listed {sorted(listed)}"
        return len(masks._secrets) < 2 and "gives to a sum of fewer than three"

    def _no_worse_models(self, _, holding, models, *__):
        """All tables follow one rule, so models are worse if they have clearly fewer rows."""
        if (held := holding.edition) is None:
            return None
        if self._world.plan.epsilon:
            return models.edition.lacking > held.lacking and "takes models of fewer sums"
        before = {self._indices.get(index) for index in held.members}
        after = {self._indices.get(index) for index in models.edition.members}
        has_revoked = self._events.ended.intersection(map(self._indices.get, held.contributors))
        rows_before = sum(self._events.least_rows[name] for name in before)
        rows_after = sum(self._events.most_rows[name] for name in after)
        is_worse = not has_revoked and rows_after < 0.8 * rows_before
        return is_worse and f"replaces the models of {sorted(before)} by those of {sorted(after)}"

    def _bases_agree(self, _, model, digest):
        """Cuts, kills and delays lose and repeat changes, which must never give another model."""
        return model.digest != digest and "gets another model than its partner has sent"

    def _no_stump(self, site, holder, *_):
        if site.rounds is not None:
            self._indices[site.rounds.index] = site.name
        rows = len(holder._data.train_y) + len(holder._data.test_y)
        return 2 * rows < self._events.least_rows[site.name] and f"learns from {rows} rows"

    def _spent_stays(self, site, budget):
        before = self._spent[site.name]
        self._spent[site.name] = budget._used
        if budget._used < before - 1e-9:
            return "has forgotten spent epsilon"
        return budget._used > before + 1e-9 and budget.left < 0 and "has spent more than epsilon"

    def _count_opened(self, site, paid):
        if site.rounds is not None:
            key = self.life_of(site), site.rounds.plan.digest
            self.opened[key] = max(self.opened[key], len(paid.opened))

    def _revocations_stay(self, site, credentials):
        devices = credentials.members.devices
        revoked = {device.card.name for device in devices if device.revoked}
        known = self.revocations[self.life_of(site)]
        known |= revoked
        if forgotten := known.intersection(credentials.members.present().values()):
            return f"has forgotten the revocation of {sorted(forgotten)}"
        unasked = revoked - self._events.ended
        return unasked and f"expels {sorted(unasked)} without a revocation"
