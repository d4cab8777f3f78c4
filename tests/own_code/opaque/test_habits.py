"""Habits of training programs that have no plain DataLoader, or too few epochs to converge."""

import sys

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, Dataset

import panmesh
from peer.errors import UserError
from peer.learning.opaque.learner import OpaqueLearner
from peer.learning.opaque.loaders import loaders_of
from tests.own_code.opaque.programs import (
    federation,
    last_scores,
    loader,
    network,
    plan_for,
    site,
    step,
)

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]


def test_the_epochs_of_the_tuning_are_no_gain_of_the_federation():
    @torch.no_grad()
    def loss(module, batches):
        return torch.cat([nn.CrossEntropyLoss(reduction="none")(module(x), y) for x, y in batches])

    # The sites have the same samples, so that none can learn anything from another.
    sites = [site(0, validates=True, train=16)] * 2
    plan = {"method": "random", "final": {"blend": True}, "direction": "min", "rounds": 3}
    for scores in last_scores(federation(sites, evaluate=loss, **plan)):
        assert scores.verdict.federated == pytest.approx(scores.verdict.alone)
        assert scores.verdict.outcome != "gain"


def test_tensors_of_words_are_loaders_that_can_be_compared_and_divided():
    def loss(module, words):
        return functional.cross_entropy(module(words[:-1]), words[1:])

    def train(module, words, t):
        module.zero_grad()
        loss(module, words).backward()
        torch.optim.SGD(module.parameters(), 1.0).step()

    generator = torch.Generator().manual_seed(0)
    sites = [tuple(torch.randint(5, (n,), generator=generator) for n in (900, 40)) for _ in "ab"]
    population = federation(
        sites, model=lambda: nn.Embedding(5, 5), train=train, evaluate=loss, direction="min"
    )
    assert all(scores.verdict.interval for scores in last_scores(population))
    learner = population.learners[0]
    assert learner.samples == 900
    worse, better = learner.train_losses([learner.initial(), population.exported[0]], 1)
    assert worse > better
    with pytest.raises(UserError, match="two arrays of one length"):
        loaders_of((torch.zeros(9, 2), torch.zeros(9)))


def test_a_graph_counts_by_its_nodes_and_not_by_its_keys():
    graph = {"x": torch.zeros(4, 8), "edges": torch.zeros(2, 3), "mask": torch.ones(4)}
    assert OpaqueLearner(network, step, graph, plan_for(2), 0).samples == 4


def test_a_step_that_exits_after_its_rounds_ends_no_run():
    learner = OpaqueLearner(network, lambda *_: sys.exit(1), loader(8, 0), plan_for(2), 0)
    np.testing.assert_array_equal(learner.fit(learner.initial(), 7), learner.initial())
    assert "SystemExit" in learner.step_failure
    with pytest.raises(UserError, match="SystemExit"):
        learner.fit(learner.initial(), 1)


def test_samples_that_only_the_step_draws_ask_for_evaluate():
    class Drawn(Dataset):
        def __len__(self):
            return 8

        def __getitem__(self, number):
            return self.drawn[number]

    def drawing(module, batches, t):
        batches.dataset.drawn = loader(8, t).dataset
        step(module, batches, t)

    sites = {name: (DataLoader(Drawn(), 4), loader(8, 0)) for name in "ab"}
    with pytest.raises(UserError, match=r"cannot read a sample.*only your step makes the samples"):
        panmesh.simulate_sites(sites, model=network, train=drawing, rounds=1)


def test_weights_of_float64_keep_their_digits_between_rounds_and_over_a_restart():
    def wide_network():
        with torch.random.fork_rng():
            torch.manual_seed(0)
            return nn.Linear(3, 50, dtype=torch.float64)

    def creep(module, _batches, _t):
        with torch.no_grad():
            module.weight.mul_(1 + 2e-8)  # less than float32 can tell

    plain = wide_network()
    learner = OpaqueLearner(wide_network, creep, loader(8, 0), plan_for(2), 0)
    model = learner.initial()
    for t in range(1, 6):
        creep(plain, None, t)
        model, state = learner.fit(model, t), learner.local_state()
        learner = OpaqueLearner(wide_network, creep, loader(8, 0), plan_for(2), 0)
        learner.restore(state)
    assert torch.equal(learner.module(model).weight, plain.weight.float().double())
    assert not learner.fit(np.zeros_like(model), 6).any()


def test_an_optimiser_within_a_kept_one_is_not_called_lost(recwarn):
    class Wrapping(torch.optim.SGD):
        def __init__(self, inner):
            super().__init__(inner.param_groups)
            self.inner = inner

    def wrapped_step(module, batches, t):
        if t == 1:
            module.optimiser = Wrapping(torch.optim.SGD(module.parameters(), 0.1))
        for x, y in batches:
            functional.cross_entropy(module(x), y).backward()
            module.optimiser.inner.step()

    learner = OpaqueLearner(network, wrapped_step, loader(8, 0), plan_for(2), 0)
    learner.fit(learner.fit(learner.initial(), 1), 2)
    assert not [own for own in recwarn if "outside the module" in str(own.message)]
