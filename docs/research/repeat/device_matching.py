"""Run only the rounds of `auto`, to see whom its matching keeps. It has no blend."""

from collections.abc import Sequence
from pathlib import Path
from statistics import fmean
from typing import NamedTuple
from unittest import mock

import torch
from device_modules import module_for
from device_sites import Array, Samples, Site, Sites
from torch.utils.data import DataLoader, TensorDataset

from peer.learning.blend.access import blend_stage_in
from peer.learning.blend.stage import BlendStage
from peer.matching.auto.gated_panm import GatedPanm
from peer.metrics.bag_groups import LastBag, groups_of_bags
from peer.plan.tables.data import TablePlan
from peer.runtime.python.objects import sources_of
from simulations.experiments.sites.experiment import Experiment
from simulations.populations.reference import ReferencePopulation


class Matched(NamedTuple):
    """The sites' `bags`, the `groups` that a report would name, and the `answers` of each site's
    federated network to its test samples."""

    bags: list[frozenset[int]]
    groups: tuple[tuple[int, ...], ...]
    answers: list[Array]


def matched(sites: Sites, seed: int) -> Matched:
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
        BlendStage,
        fit=lambda self, model, t: self.whole.fit(model, t),
        conclude=lambda _self, model, *_: model,
    )
    with without_ending:
        population = ReferencePopulation(plan, "auto", learners=learners)
        for _ in range(plan.rounds):
            population.step(evaluate=False)
    last_bags = []
    answers = []
    for index, peer in enumerate(population.peers):
        finishing = blend_stage_in(peer.learner)
        assert isinstance(peer.matcher, GatedPanm) and finishing is not None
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
