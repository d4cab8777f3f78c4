"""`auto` for a user's module: learn with everybody, unless a group clearly pays.

Real devices all differ, and most of them gain from one another all the same. So a peer does not
ask who is like it. It asks whether the mean of its nearest peers' networks beats the mean of all
by more than the lost samples are worth. Those peers are then its bag. The others may still share
the body of the network, while the head, its last layer, is averaged within the bag.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, ClassVar

import numpy as np

from peer.aggregation.mean import Vector, average
from peer.matching.base import Choice, MatcherSettings, PulledModels
from peer.matching.common import BaseMatcher, Round
from peer.matching.indices import Without, among
from peer.matching.selection import check_keys, draw, read_peers

FIRST_SEARCH = 3
"""[choice] Before this round, networks are too young to tell who conflicts with whom."""
WORTH_OF_SAMPLES = 0.2
"""[choice] The loss, in nats, that a classifier is expected to pay for e times fewer peers. Other
tasks have smaller losses, and get half of it."""
CHANCE = 0.25
"""[choice] The gain that the nearest peers show by chance, as a share of that worth."""
DONORS = 2
"""[choice] The least number of peers outside the bag whose bodies a round takes, if they help."""
CONFLICT = 2.0, 2.5
"""[choice] A peer conflicts with all if the best other network has so many times its own
validation loss, plus so many times the worth of samples."""

Mixer = Callable[[Sequence[int], Collection[int]], Vector]
"""Returns the mean [e] of some pulled networks, whose head is the mean of those in a bag."""


class ByGain(BaseMatcher):
    """Averages with k peers a round. A search hears l more, and renews the bag.

    The round sets `mixer`, by which it will average. Without one, only whole networks are shared.
    The notes have the `stage`, and `alone` where the peer conflicts with all that it has heard.
    """

    merges_bag: ClassVar[bool] = True

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self.mixer: Mixer | None = None
        self._worth = WORTH_OF_SAMPLES * (1.0 if settings.classifies else 0.5)
        self._bag: set[int] = set()
        self._apart: set[int] = set()  # those that a search has left out of the bag
        self._donors: set[int] = set()  # those of them whose bodies help
        self._loss: float | None = None  # of the last round's mean; None asks for a search
        self._t = 0
        self._searches = False

    def choose(self, now: Round) -> list[int]:
        """Return the peers whose networks are pulled; `weigh` decides which of them count."""
        s = self._settings
        self._t = now.t
        untried = Without(now.known, self._bag | self._apart)
        is_due = now.t % s.tau == 0 or (now.t <= s.t1 and now.t % 2 == 1)
        is_unsettled = self._loss is None or bool(self._apart and untried)
        self._searches = now.t >= min(FIRST_SEARCH, s.rounds) and (is_due or is_unsettled)
        members = among(self._bag, now.known)
        if s.merge is not None and s.merges(now.t) and members:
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
        self._sort(pulled.refused, bag=[], donors=[])
        heard = pulled.accepted
        if heard and (self._searches or self._has_worsened(pulled)):
            self._search(pulled)
        self._bag.update(j for j in heard if j not in self._apart)
        self._notes["stage"] = "group" if self._apart else "everybody"
        return Choice([j for j in heard if j in self._bag or j in self._donors])

    def _has_worsened(self, pulled: PulledModels) -> bool:
        """Tell whether the mean is far worse than the last one, as when a member has gone wrong."""
        members = [j for j in pulled.accepted if j not in self._apart]
        before = self._loss
        if before is None:
            before = pulled.train_losses([pulled.model(self._settings.index)])[0] + 5 * self._worth
        self._loss = self._loss_of(pulled, pulled.accepted, members)
        return self._loss > before + self._worth

    def _search(self, pulled: PulledModels) -> None:
        """Sort the peers that were heard into the bag, the donors of a body, and the rest."""
        heard = pulled.accepted
        losses = dict(zip(heard, pulled.train_losses([*map(pulled.model, heard)]), strict=True))
        ranked = sorted((j for j in heard if math.isfinite(losses[j])), key=losses.__getitem__)
        was_apart = self._apart.copy()
        if not ranked or self._conflicts(pulled, ranked[0], losses[ranked[0]]):
            self._notes["alone"] = True
            self._sort(heard, bag=[], donors=[])
            self._loss = 0.0
            return
        sizes = _cuts([losses[j] for j in ranked])
        of_nearest = {m: self._loss_of(pulled, ranked[:m], ranked[:m]) for m in sizes}

        def cost(size: int) -> float:
            lost = math.log((1 + len(ranked)) / (1 + size))
            expels = not was_apart.issuperset(ranked[size:])
            return of_nearest[size] + self._worth * (lost + CHANCE * expels)

        size = min(sizes, key=cost)
        loss = of_nearest[size]
        donors: list[int] = []
        if size < len(ranked) and self.mixer is not None:
            with_all_bodies = self._loss_of(pulled, ranked, ranked[:size])
            if with_all_bodies < cost(size):
                donors = ranked[size:]
                loss = with_all_bodies
        self._sort(heard, bag=ranked[:size], donors=donors)
        has_changed = self._apart != was_apart and self._t <= self._settings.t1
        self._loss = None if has_changed else loss

    def _conflicts(self, pulled: PulledModels, best: int, its_loss: float) -> bool:
        """Tell whether even the best peer's network is far worse than one's own."""
        s = self._settings
        # Once it has trained on its validation samples, a peer's own model seems better than it is.
        is_flattered = self._t > s.validated_until and best not in self._apart
        if is_flattered or pulled.held_losses is pulled.train_losses:
            return False
        ratio, margin = CONFLICT
        if its_loss <= margin * self._worth:
            return False
        own, other = pulled.held_losses([pulled.model(s.index), pulled.model(best)])
        return min(other, its_loss) > ratio * own + margin * self._worth

    def _loss_of(self, pulled: PulledModels, peers: Sequence[int], bag: Sequence[int]) -> float:
        """Return the loss of these peers' mean. One's own network is left out: it has just been
        trained on the very samples, and would favour the smallest group."""
        if self.mixer is not None:
            return pulled.train_losses([self.mixer(peers, bag)])[0]
        first, *others = map(pulled.model, peers)
        return pulled.train_losses([average(first, others)])[0]

    def _sort(self, heard: Sequence[int], *, bag: Sequence[int], donors: Sequence[int]) -> None:
        self._bag = self._bag.difference(heard).union(bag)
        self._apart = self._apart.union(heard).difference(bag)
        self._donors = self._donors.difference(heard).union(donors)

    @property
    def bag(self) -> frozenset[int]:
        """The peers whose whole networks it pays to average with."""
        return frozenset(self._bag)

    def state(self) -> dict[str, Any]:
        """Return how the peers are sorted, and the loss of the last mean."""
        peers = {"bag": self._bag, "apart": self._apart, "donors": self._donors}
        loss = None if self._loss == math.inf else self._loss
        return {**{name: sorted(own) for name, own in peers.items()}, "loss": loss}

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        names = ("bag", "apart", "donors")
        check_keys(state, *names, "loss")
        if not isinstance(state["loss"], float | None):
            raise ValueError(f"{state['loss']!r} is not a loss")
        peers = [set(read_peers(state[name], self._settings)) for name in names]
        self._bag, self._apart, self._donors = peers
        self._loss = state["loss"]


def _cuts(losses: Sequence[float]) -> list[int]:
    """Return the sizes of the bags that are worth a trial, of the peers' rising losses: all peers,
    the nearer of two groups by 2-means, the nearer part of that, and so on."""
    sizes = [len(losses)]
    while (count := sizes[-1]) > 1:
        below = np.arange(1, count)
        centred = np.array(losses[:count]) - np.mean(losses[:count])
        explained = np.square(centred.cumsum()[:-1]) / (below * (count - below))
        sizes.append(int(below[explained.argmax()]))
    return sizes
