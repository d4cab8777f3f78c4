"""Run only the rounds of `auto`, to see whom its matching keeps. It has no blend or pilot."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import fmean
from typing import NamedTuple
from unittest import mock

import numpy as np
import torch
from device_modules import module_for
from device_sites import Array, Samples, Site, Sites
from torch.utils.data import DataLoader, TensorDataset

from peer.learning.blend.access import finishing_in
from peer.learning.blend.finishing import Finishing
from peer.matching.abilities import Networks
from peer.matching.auto.bisection import Bisection
from peer.matching.auto.by_gain import ByGain
from peer.matching.base import MatcherSettings, PulledModels
from peer.matching.common import Round
from peer.matching.panm import naem, nsmc
from peer.matching.panm.similarity import cosine, loss_similarity
from peer.metrics.bag_groups import LastBag, groups_of_bags
from peer.plan.tables.data import TablePlan
from peer.runtime.python.objects import sources_of
from simulations.experiments.sites.experiment import Experiment
from simulations.populations.reference import ReferencePopulation


class GatedPanm(ByGain):
    """`auto` with the paper's stages as its core: NSMC chooses whom to hear in stage 1, and NSMC
    and NAEM propose whom to leave, by the losses of PANM-Loss. The test of `auto` is their gate.

    Both stages keep about k peers. So the least similar peer is proposed first and by itself, or
    one mislabelled device would take healthy ones with it.
    """

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self._nearest: list[int] = []
        self._of_round: dict[int, float] = {}

    def choose(self, now: Round) -> list[int]:
        """Return the peers whose networks are pulled."""
        self._of_round = {}
        pulled = super().choose(now)
        if self._searches and now.t <= self._settings.t1:
            return nsmc.candidates(now.known, self._nearest, self._settings.l, now.rng)
        return pulled

    def _similarities(self, pulled: PulledModels, peers: Sequence[int]) -> Iterable[float]:
        return map(loss_similarity, pulled.train_losses([*map(pulled.model, peers)]))

    def _proposals(
        self, pulled: PulledModels, _bisection: Bisection, peers: Sequence[int]
    ) -> list[tuple[int, ...]]:
        if not self._of_round:  # a search asks again about those whom it has kept
            self._of_round = dict(zip(peers, self._similarities(pulled, peers), strict=True))
        similarities = {j: self._of_round[j] for j in peers}
        self._nearest = nsmc.neighbours(similarities, self._settings.k)
        kept, _ = naem.update_bag(frozenset(self._nearest), similarities, guarded=True)
        least_similar = min(peers, key=similarities.__getitem__)
        sides = [set(peers) - {least_similar}, kept, set(peers) - self._apart]
        if self._t <= self._settings.t1:
            sides.append(set(self._nearest))
        return [tuple(j for j in peers if j not in side) for side in sides]


class GatedPanmGrad(GatedPanm):
    """The same by the cosines of PANM-Grad, which need no forward pass. An update is taken from
    the mean of the networks that were heard, and its head counts as much as the whole."""

    def _similarities(self, pulled: PulledModels, peers: Sequence[int]) -> Iterable[float]:
        networks = Networks.of(pulled)
        updates = np.stack([*map(networks, [self._settings.index, *peers])])
        updates -= updates.mean(axis=0)
        parts = [updates[:, : networks.trainable]]
        if networks.head:
            parts.append(np.concatenate([updates[:, at] for at in networks.head], axis=1))
        return [fmean(cosine(part[0], part[j]) for part in parts) for j in range(1, len(updates))]


MATCHERS = {"auto": ByGain, "gated PANM-Loss": GatedPanm, "gated PANM-Grad": GatedPanmGrad}


class Matched(NamedTuple):
    """The sites' `bags`, the `groups` that a report would name, and the `answers` of each site's
    federated network to its test samples."""

    bags: list[frozenset[int]]
    groups: tuple[tuple[int, ...], ...]
    answers: list[Array]


def matched(sites: Sites, seed: int, matcher: type[ByGain] = ByGain) -> Matched:
    """Return what the rounds of a trial's plan come to."""
    loaders = {
        name: tuple(DataLoader(TensorDataset(*part)) for part in site)
        for name, site in sites.items()
    }
    sources = sources_of(loaders, {}, model=module_for(sites))
    changes = {"model": "custom"}
    experiment = Experiment(sources, TablePlan(), methods=["auto"], seeds=[seed], changes=changes)
    trial, _ = experiment._trial(seed, Path("unused"))
    plan = trial.plan_of("auto")
    learners = [trial.prepare(plan, index)[0] for index in range(plan.n)]
    without_ending = mock.patch.multiple(
        Finishing,
        fit=lambda self, model, t: self.whole.fit(model, t),
        conclude=lambda _self, model, *_: model,
    )
    with without_ending, mock.patch("peer.matching.auto.matcher.ByGain", matcher):
        population = ReferencePopulation(plan, "auto", learners=learners)
        for _ in range(plan.rounds):
            population.step(evaluate=False)
    last_bags = []
    answers = []
    for index, peer in enumerate(population.peers):
        finishing = finishing_in(peer.learner)
        assert isinstance(peer.matcher, ByGain) and finishing is not None
        bag, apart = tuple(sorted(peer.matcher.bag)), tuple(sorted(peer.matcher.apart))
        last_bags.append(LastBag(index, plan.rounds, bag, apart))
        model = finishing.adopted(peer.state.model)  # with the site's own BatchNorm statistics
        answers.append(finishing.predict(model, trial.test_inputs(index)))
    found = groups_of_bags(plan, last_bags)
    bags = [own.bag for own in population.matchers]
    return Matched(bags, found.groups if found else (), answers)


def with_groups(sites: Sites, count: int) -> Sites:
    """Return the sites in groups: site i adds i mod `count` to each of its labels."""
    classes = 1 + max(int(site.train.y.max()) for site in sites.values())

    def renamed(samples: Samples, group: int) -> Samples:
        return Samples(samples.x, torch.remainder(samples.y + group, classes))

    return {
        name: Site(*(renamed(part, index % count) for part in site))
        for index, (name, site) in enumerate(sites.items())
    }


def precision_and_recall(bags: Sequence[frozenset[int]], count: int) -> tuple[float, float]:
    """Return the means over the sites of `with_groups`. An empty bag has the precision 1."""
    precisions, recalls = [], []
    for index, bag in enumerate(bags):
        group = set(range(index % count, len(bags), count)) - {index}
        precisions.append(len(bag & group) / len(bag) if bag else 1.0)
        recalls.append(len(bag & group) / max(1, len(group)))
    return fmean(precisions), fmean(recalls)
