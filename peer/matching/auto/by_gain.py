"""`auto` for a user's module: learn with everybody, unless a group clearly pays.

Real devices all differ, and most of them gain from one another all the same. So a peer does not
ask who is like it. It divides the networks that it hears into two sides, and leaves the other side
only if that side's mean does clearly worse on its samples than the mean of its own side. What
remains is its bag. The others may still share the body of the network, while the head, its last
layer, is averaged within the bag.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import numpy as np

from peer.matching.abilities import Networks
from peer.matching.auto.bisection import Bisection
from peer.matching.base import Choice, MatcherSettings, PulledModels, Vector
from peer.matching.common import BaseMatcher, Round
from peer.matching.indices import Without, among
from peer.matching.selection import check_keys, draw, read_peers

EARLY = 0.6
LEAST_EARLY = 4
"""[choice] The share of stage 1, and the least number of rounds, in which every round searches.
Conflicts show best before a network has learned its samples by heart."""
LEAST_HARM = 0.15
HARM_BY_CHANCE = 0.9
WORTH_OF_PEERS = 0.2
"""[choice] In nats, how much worse a side's mean must be: the first number, plus the second over
the size of that side, plus the third for each factor of e by which the bag shrinks."""
STAYS_APART = 0.5
"""[choice] The share of that margin which keeps out a side that was left before."""
SLOW = 0.85
SLOW_HARM = 0.05
SLOW_LEADS = 3.0
"""[choice] A classifier that learns slowly never shows that margin, and has little noise, too. Its
own loss is still this share of its side's. Then so many nats are enough, if they are also so many
times the difference of those two losses."""
OTHER_LOSSES = 0.4
"""[choice] What stands for a nat in a task other than classification."""
ALARM = 0.3
"""[choice] The rise of the mean's loss, in nats, that starts a search in any round."""
COMMON_BODY = 0.6
"""[choice] The share of the rounds in which bodies are shared beyond the bag. The rest is left for
what only the group's inputs have."""
HARMFUL_BODY = 0.8
"""[choice] In nats. A common body costs a little at first and pays later, so the limit is wide."""
DONORS = 2
"""[choice] The least number of peers outside the bag whose bodies a round takes, if they help."""


class ByGain(BaseMatcher):
    """Averages with k peers a round. A search hears l more, and renews the bag.

    It is a `GroupingMatcher`. The notes have the `stage`, and `alone` where the peer conflicts with
    all that it has heard.
    """

    merges_bag: ClassVar[bool] = True

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self._nat = 1.0 if settings.classifies else OTHER_LOSSES
        self._in_nats = settings.classifies
        self._bag: set[int] = set()
        self._apart: set[int] = set()  # those that a search has left out of the bag
        self._donors: set[int] = set()  # those of them whose bodies help
        self._loss: float | None = None  # of the last round's mean
        self._is_unsettled = False  # whether an early search has changed the bag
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
        is_early = now.t <= max(LEAST_EARLY, EARLY * s.t1)
        is_unsettled = self._is_unsettled or bool(self._apart and untried)
        is_due = now.t % s.tau == 0 and now.t != s.rounds
        self._searches = now.t > 1 and (is_early or is_unsettled or is_due)
        if not self._shares_bodies:
            self._donors = set()
        members = among(self._bag, now.known)
        # The rate is so low by then that the networks stay together after one merging.
        merges = s.merge is not None and s.merges(now.t) and not s.merges(now.t - 1)
        if merges and members:
            pulled = members
        else:
            pulled = draw(members if self._apart else now.known, s.k, now.rng)
        if not self._searches:
            count = max(DONORS, s.k - len(pulled))
            return sorted(pulled + draw(among(self._donors, now.known), count, now.rng))
        strangers = draw({*untried} - {*pulled}, s.l, now.rng)
        tried = Without(now.known, {*pulled, *strangers})
        return sorted(pulled + strangers + draw(tried, s.l - len(strangers), now.rng))

    def weigh(self, pulled: PulledModels, rng: np.random.Generator) -> Choice:  # noqa: ARG002
        """Return the peers to average with. Those outside the bag give only their bodies."""
        if Networks.of(pulled).of_own_measure:
            self._nat = 1.0
            self._in_nats = False
        self._sort(pulled.refused, bag=[], donors=[])
        heard = pulled.accepted
        if heard and (self._searches or self._has_worsened(pulled)):
            self._search(pulled)
        self._bag.update(j for j in heard if j not in self._apart)
        self._notes["stage"] = "group" if self._apart else "everybody"
        return Choice([j for j in heard if j in self._bag or j in self._donors])

    def _has_worsened(self, pulled: PulledModels) -> bool:
        """Tell whether the mean is far worse than the last one, as when a member has gone wrong."""
        before = self._loss
        members = [j for j in pulled.accepted if j not in self._apart]
        (loss,) = pulled.train_losses([self._mean(pulled, pulled.accepted, members)])
        self._loss = loss if math.isfinite(loss) else None
        return before is not None and not loss <= before + ALARM * self._nat

    def _search(self, pulled: PulledModels) -> None:
        """Sort the peers that were heard into the bag, the donors of a body, and the rest."""
        me = self._settings.index
        heard = pulled.accepted
        networks = Networks.of(pulled)
        bisection = Bisection({j: networks(j) for j in (me, *heard)}, me, networks.trainable)
        bag = heard
        while bag:
            peers = sorted([me, *bag])
            sides = (bisection.halves(peers), self._apart, {bisection.outlier(peers)})
            proposed = (tuple(j for j in bag if (j in side) != (me in side)) for side in sides)
            for far in filter(None, dict.fromkeys(proposed)):
                near = [j for j in bag if j not in far]
                if self._harms(pulled, far, near):
                    bag = near
                    break
            else:
                break
        before = self._apart
        self._sort(heard, bag=bag, donors=self._donors_among(pulled, bag))
        self._is_unsettled = self._apart != before and self._t <= self._settings.t1
        if not bag:
            self._notes["alone"] = True

    def _harms(self, pulled: PulledModels, far: Sequence[int], near: Sequence[int]) -> bool:
        """Tell whether it pays to leave the peers `far`, and to keep those that are `near`."""
        were_apart = 2 * len(self._apart.intersection(far)) > len(far)
        if not (near or were_apart or self._t <= self._settings.validated_until):
            return False  # one's own network has been trained on the validation samples by now
        lost = math.log((1 + len(pulled.accepted)) / (1 + len(near)))
        margin = self._nat * (LEAST_HARM + HARM_BY_CHANCE / len(far) + WORTH_OF_PEERS * lost)
        excess = self._excess(pulled, self._mean(pulled, far, far), near)
        if excess > margin * (STAYS_APART if were_apart else 1):
            return True
        s = self._settings
        if not (near and self._in_nats and excess > SLOW_HARM and (were_apart or self._t <= s.t1)):
            return False
        models = [pulled.model(s.index), self._mean(pulled, near, near)]
        own, of_near = pulled.train_losses(models)
        return own > SLOW * of_near and excess > SLOW_LEADS * abs(of_near - own)

    def _donors_among(self, pulled: PulledModels, bag: Sequence[int]) -> list[int]:
        """Return the peers outside the bag whose bodies are averaged. A body that was refused has
        gone its own way since, and stays out."""
        refused = self._apart - self._donors
        others = [j for j in pulled.accepted if j not in bag and j not in refused]
        mixer = Networks.of(pulled).mixer
        if mixer is None or not (others and self._shares_bodies):
            return []
        excess = self._excess(pulled, mixer([*bag, *others], bag), bag)
        return others if excess < HARMFUL_BODY * self._nat else []

    @property
    def _shares_bodies(self) -> bool:
        return self._t <= COMMON_BODY * self._settings.rounds

    def _excess(self, pulled: PulledModels, model: Vector, near: Sequence[int]) -> float:
        """Return how far the loss of a `model` [e] is above that of the mean of the peers `near`.

        One's own network is no part of that mean, since it has just been trained on these samples.
        If nobody is near, it stands in with its loss on the validation samples.
        """
        if near:
            theirs, ours = pulled.train_losses([model, self._mean(pulled, near, near)])
            return theirs - ours
        if pulled.held_losses is pulled.train_losses:
            return 0.0
        theirs, ours = pulled.held_losses([model, pulled.model(self._settings.index)])
        return min(theirs, *pulled.train_losses([model])) - ours

    def _mean(self, pulled: PulledModels, peers: Sequence[int], bag: Sequence[int]) -> Vector:
        if (mixer := Networks.of(pulled).mixer) is not None:
            return mixer(peers, bag)
        return np.asarray(sum(map(pulled.model, peers)) / np.float32(len(peers)))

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

    def state(self) -> dict[str, Any]:
        """Return how the peers are sorted, and the loss of the last mean."""
        peers = {"bag": self._bag, "apart": self._apart, "donors": self._donors}
        listed = {name: sorted(own) for name, own in peers.items()}
        return {**listed, "loss": self._loss, "unsettled": self._is_unsettled}

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        names = ("bag", "apart", "donors")
        check_keys(state, *names, "loss", "unsettled")
        if not isinstance(state["loss"], float | None):
            raise ValueError(f"{state['loss']!r} is not a loss")
        peers = [set(read_peers(state[name], self._settings)) for name in names]
        self._bag, self._apart, self._donors = peers
        self._loss = state["loss"]
        self._is_unsettled = bool(state["unsettled"])
