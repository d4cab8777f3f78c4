"""`auto` for a user's module: PANM-Grad, behind a gate that lets a peer leave only on evidence.

Real devices all differ, and most of them gain from one another all the same. So NSMC and NAEM only
propose whom to leave, and a peer leaves them if a test of `peer.matching.auto.harm` shows that they
do harm. What remains is its bag, and only a test lets the others back in. They may still share the
body of the network, while the head, its last layer, is averaged within the bag.

The proposals come of cosines. Losses would cost a forward pass for each network, and would propose
by the very samples that then test the proposal. Sites of one distribution should be reported as
groups in at most 5 % of the runs, which `real_devices.py --deal` in docs/research/repeat measures.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import compress
from statistics import median
from typing import Any, ClassVar

import numpy as np

from peer.matching.abilities import Networks
from peer.matching.auto.circles import circle
from peer.matching.auto.geometry import Geometry
from peer.matching.auto.harm import OUTNUMBERED, Harm, blown_up
from peer.matching.base import Choice, MatcherSettings, PulledModels
from peer.matching.common import BaseMatcher, Round
from peer.matching.indices import Without, among
from peer.matching.panm import naem, nsmc
from peer.matching.selection import check_keys, draw, read_peers

EARLY = 0.6
LEAST_EARLY = 4
"""[choice] The share of stage 1, and the least number of rounds, in which every round searches.
Conflicts show best before a network has learned its samples by heart."""
COMMON_BODY = 0.6
"""[choice] The share of the rounds in which bodies are shared beyond the bag. The rest is left for
what only the group's inputs have."""
DONORS = 2
"""[choice] The least number of peers outside the bag whose bodies a round takes, if they help."""


class GatedPanm(BaseMatcher):
    """Averages within a circle of k others a round. A search hears l more, and renews the bag.
    In stage 1, NSMC chooses whom it hears.

    It is a `GroupingMatcher`. The notes have the `stage`, and `alone` where the peer conflicts with
    all that it has heard.
    """

    merges_bag: ClassVar[bool] = True

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self._bag: set[int] = set()
        self._apart: set[int] = set()  # those that a search has left out of the bag
        self._donors: set[int] = set()  # those of them whose bodies help
        self._refused: set[int] = set()  # those of them that only the gate or their norm keeps out
        self._nearest: list[int] = []  # NSMC's N_i: the k most similar of the last search
        self._is_unsettled = False  # whether the last search has changed the bag
        self._damping: dict[int, float] = {}
        self._t = 0
        self._searches = False

    def search_next(self) -> None:
        """Search in the next round. A peer that has missed rounds may not know of the groups."""
        self._is_unsettled = True

    def choose(self, now: Round) -> list[int]:
        """Return the peers whose networks are pulled; `weigh` decides which of them count."""
        s = self._settings
        self._t = now.t
        untried = Without(now.known, self._bag | self._apart)
        is_unsettled = self._is_unsettled or bool(self._apart and untried)
        is_due = now.t % s.tau == 0 and now.t != s.rounds
        self._searches = self._is_early or is_unsettled or is_due
        if not self._shares_bodies:
            self._donors = set()
        if self._searches and now.t <= s.t1:
            return nsmc.candidates(now.known, self._nearest, s.l, now.rng)
        merges = self._ends_period
        if not self._apart:
            return circle(s, now.t, now.known, s.k + s.l if self._searches or merges else s.k)
        members = among(sorted(self._bag), now.known)
        if not self._searches:
            pulled = circle(s, now.t, members, s.k + s.l if merges else s.k)
            count = min(max(DONORS, s.k - len(pulled)), s.k + s.l - len(pulled))
            return sorted(pulled + draw(among(self._donors, now.known), count, now.rng))
        # A member may have slipped through, so half of a search is for the members.
        pulled = circle(s, now.t, members, max(s.k, (s.k + s.l) // 2))
        room = s.k + s.l - len(pulled)
        strangers = draw(untried, room, now.rng)
        tried = Without(now.known, {*pulled, *strangers})
        return sorted(pulled + strangers + draw(tried, room - len(strangers), now.rng))

    def weigh(self, pulled: PulledModels, rng: np.random.Generator) -> Choice:  # noqa: ARG002
        """Return the peers to average with. Those outside the bag give only their bodies."""
        me = self._settings.index
        refused = [*pulled.refused, *blown_up(pulled, me)]
        self._refused.update(j for j in refused if j not in self._apart)
        self._sort(refused, bag=[], donors=[])
        heard = [j for j in pulled.accepted if j not in refused]
        self._damping = {}
        if heard:
            pulled = pulled._replace(accepted=heard)
            networks = Networks.of(pulled)
            models = {j: networks.values(j) for j in (me, *heard)}
            geometry = Geometry(models, me, networks.trainable)
            if self._searches:
                self._search(pulled, geometry)
            else:
                self._check_strays(pulled, geometry)
            self._damping = _damping(geometry, networks.samples, me)
        self._bag.update(j for j in heard if j not in self._apart)
        self._notes["stage"] = "group" if self._apart else "everybody"
        partners = [j for j in heard if j in self._bag or j in self._donors]
        if self._ends_period and not self._searches:
            self._weigh_as_a_circle(partners)
        return Choice(partners)

    def _weigh_as_a_circle(self, partners: Sequence[int]) -> None:
        """Let all `partners` together count as k of them do. More of them then only lessen the
        noise of the mean, and the peer's own last training keeps its share of the final network."""
        if len(partners) > (k := self._settings.k):
            self._damping = {j: self._damping.get(j, 1.0) * k / len(partners) for j in partners}

    def _check_strays(self, pulled: PulledModels, geometry: Geometry) -> None:
        """Between two searches, leave those whose networks lie far off and do harm."""
        strays = geometry.strays()
        harm = self._harm(pulled)
        members = [j for j in pulled.accepted if j not in self._apart]
        far = [j for j in members if j in strays]
        near = [j for j in members if j not in strays]
        if far and harm.of_strays(far, near):
            self._sort(far, bag=[], donors=[])
            self._is_unsettled = True
        donors = [j for j in pulled.accepted if j in strays and j in self._donors]
        if donors and harm.of_bodies(donors, near):
            self._sort(donors, bag=[], donors=[])

    def _search(self, pulled: PulledModels, geometry: Geometry) -> None:
        """Sort the peers that were heard into the bag, the donors of a body, and the rest."""
        heard = pulled.accepted
        harm = self._harm(pulled)
        far_off = geometry.strays()
        strays = [j for j in heard if j in far_off]
        bag = [j for j in heard if j not in strays]
        if not (strays and harm.of_strays(strays, bag)):
            strays, bag = [], heard
        geometries = [*self._of_heads(pulled), geometry]
        while bag and (far := self._harmful_side(pulled, geometries, bag)):
            bag = [j for j in bag if j not in far]
        # A body that was refused has gone its own way since, and stays out.
        refused = (self._apart - self._donors).union(strays)
        others = [j for j in heard if j not in bag and j not in refused]
        gives_bodies = bool(others) and self._shares_bodies and not harm.of_bodies(others, bag)
        before = self._apart
        self._sort(heard, bag=bag, donors=others if gives_bodies else [])
        self._refused.difference_update(heard)
        self._is_unsettled = self._apart != before and self._t <= self._settings.t1
        if not bag:
            self._notes["alone"] = True

    def _harmful_side(
        self, pulled: PulledModels, geometries: Sequence[Geometry], peers: Sequence[int]
    ) -> list[int]:
        """Return some of the `peers` whom a test shows to do harm, or else those who were left
        before and whom no test lets back in."""
        harm = self._harm(pulled)
        for kept in self._proposals(geometries, peers):
            near = [j for j in peers if j in kept]
            far = [j for j in peers if j not in kept]
            if far and harm.of_side(far, near, were_apart=self._were_apart(far)):
                return far
        # PANM always keeps the most similar peers, also for a peer that is like none of them.
        is_odd = len(peers) > 1 and any(geometry.is_farthest(peers) for geometry in geometries)
        if is_odd and harm.of_all(peers, were_apart=self._were_apart(peers)):
            return [*peers]
        return self._not_cleared(harm, peers)

    def _not_cleared(self, harm: Harm, peers: Sequence[int]) -> list[int]:
        """Return those of the `peers` that a test has left before, unless a test clears them."""
        left = [j for j in peers if j in self._apart and j not in self._refused]
        # Newcomers alone are no yardstick, since they may be of the side that was left.
        has_member = not self._bag.isdisjoint(peers)
        near = [j for j in peers if j not in left] if has_member else []
        return [] if not left or harm.clears(left, near) else left

    def _were_apart(self, peers: Sequence[int]) -> bool:
        """Tell whether most of these peers were left before, or are new among many who were."""
        has_left_many = OUTNUMBERED * len(self._apart) > len(self._bag)
        suspects = [j for j in peers if j in self._apart or (has_left_many and j not in self._bag)]
        return 2 * len(suspects) > len(peers)

    def _proposals(
        self, geometries: Sequence[Geometry], peers: Sequence[int]
    ) -> list[frozenset[int]]:
        """Renew NSMC's neighbours, and return the sides that this peer might keep, in the order
        in which they are tested. The samples that will test them have no part in this, or the tests
        would find what they were shown.

        [choice] The least similar peer is first tried by itself, or one mislabelled device would
        take healthy ones with it. NAEM begins with the peers above the mean, since the bag begins
        with everybody. It needs no guard of its own here, and so works for few peers, too.
        """
        cosines = [geometry.cosines(peers) for geometry in geometries]
        similarities = dict(zip(peers, np.mean(cosines, axis=0).tolist(), strict=True))
        self._nearest = nsmc.neighbours(similarities, self._settings.k)
        everybody = frozenset(peers)
        sides = [everybody - {min(peers, key=similarities.__getitem__)}]
        for y in cosines:
            found = naem.fit_two_gaussians(y, initial=y > y.mean(), guarded=False)
            if found.separated:
                sides.append(frozenset(compress(peers, found.same)))
        sides.append(everybody - self._apart)
        if self._t <= self._settings.t1:
            sides.append(frozenset(self._nearest))
        return [*dict.fromkeys(sides)]

    def _of_heads(self, pulled: PulledModels) -> list[Geometry]:
        """Return the geometry of the heads, if the networks have any. Labels that conflict show
        there, and other inputs in the whole network."""
        me, networks = self._settings.index, Networks.of(pulled)
        if not networks.head:
            return []
        models = {j: networks.values(j) for j in (me, *pulled.accepted)}
        heads = {j: np.concatenate([own[at] for at in networks.head]) for j, own in models.items()}
        return [Geometry(heads, me, None)]

    def _harm(self, pulled: PulledModels) -> Harm:
        s = self._settings
        validates = self._t <= s.validated_until
        return Harm(pulled, s.index, validates=validates, is_early=self._is_early)

    @property
    def _is_early(self) -> bool:
        return self._t <= max(LEAST_EARLY, EARLY * self._settings.t1)

    @property
    def _ends_period(self) -> bool:
        """Whether this is the last round that merges, which has a wide circle. A user's step may
        still have its full rate, so that networks part again after any earlier one."""
        s = self._settings
        ends = self._t == s.rounds if s.periods is None else s.periods.ends(self._t)
        # Where all rounds merge, wide circles would multiply the traffic.
        return s.merge is not None and ends and not s.merges(self._t - s.merge_rounds)

    @property
    def _shares_bodies(self) -> bool:
        return self._t <= COMMON_BODY * self._settings.rounds

    def _sort(self, heard: Sequence[int], *, bag: Sequence[int], donors: Sequence[int]) -> None:
        self._bag = self._bag.difference(heard).union(bag)
        self._apart = self._apart.union(heard).difference(bag)
        self._donors = self._donors.difference(heard).union(donors)

    @property
    def bag(self) -> frozenset[int]:
        """The peers whose whole networks it pays to average with."""
        return frozenset(self._bag)

    @property
    def apart(self) -> frozenset[int]:
        """The peers that a search has tested, and left out of the bag."""
        return frozenset(self._apart)

    @property
    def damping(self) -> Mapping[int, float]:
        """The factors of those of this round's networks that count for less."""
        return self._damping

    def state(self) -> dict[str, Any]:
        """Return how the peers are sorted."""
        return {
            "bag": sorted(self._bag),
            "apart": sorted(self._apart),
            "donors": sorted(self._donors),
            "refused": sorted(self._refused),
            "nearest": self._nearest,
            "unsettled": self._is_unsettled,
        }

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        names = ("bag", "apart", "donors", "refused")
        check_keys(state, *names, "nearest", "unsettled")
        nearest = read_peers(state["nearest"], self._settings)
        peers = [set(read_peers(state[name], self._settings)) for name in names]
        self._bag, self._apart, self._donors, self._refused = peers
        self._nearest = nearest
        self._is_unsettled = bool(state["unsettled"])


def _damping(geometry: Geometry, samples: Mapping[int, int], me: int) -> dict[int, float]:
    """Return the factors with which the strays move a mean no more than if they were none.

    A test on few samples can miss a training that has blown up, and one such mean spoils all later
    rounds. [choice] A peer may go farther by as much as it has more samples than the median one,
    since it may take more steps.
    """
    usual = median(samples.values()) if samples else 0
    factors = {
        j: share * max(1, samples[j] / usual if usual else 1)
        for j, share in geometry.strays().items()
    }
    # The factor is 0 where most networks are the same, and then no distance is the usual one.
    return {j: factor for j, factor in factors.items() if j != me and 0 < factor < 1}
