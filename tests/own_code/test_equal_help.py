"""The model alone is a federation of one, so only the others' data can be a gain."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from peer.base.sources import Sources
from peer.learning.blend.access import final_stage_in
from peer.learning.blend.progress import plan_alone
from peer.learning.build import prepare
from peer.learning.ending.alone import trained_alone
from peer.learning.ending.network import Network
from peer.learning.ending.training import OWN
from peer.learning.learner import innermost
from peer.matching.base import Choice, MatcherSettings
from peer.matching.registry import create_matcher
from peer.plan.module_settings import module_training
from peer.rounds.local_work import LocalWork
from tests.own_code.opaque.programs import (
    federation,
    hits,
    last_scores,
    network,
    plan_for,
    site,
    step,
)

pytestmark = pytest.mark.ci
CODES = {"module": {}, "step": {"step": step}, "both": {"step": step, "evaluate": hits}}


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("code", CODES)
def test_the_model_alone_is_what_the_rounds_make_of_a_site_that_meets_nobody(code):
    keys = {"network": {"quantisation": 0.0}, "matching": {"outer_momentum": 0.5}}
    keys["training"] = module_training({"training.lr": 0.02})
    plan = plan_for(2, rounds=9, task={}, **keys)
    sources = Sources(site(0), network, **CODES[code])
    in_rounds, alone, by_itself = (
        innermost(prepare(plan, 0, sources=sources)[0]) for _ in range(3)
    )
    work = LocalWork(
        plan, 0, create_matcher(plan.method, MatcherSettings.from_plan(plan, 0)), in_rounds
    )
    for t in range(1, 10):
        work.train(t)
        work.pulled(t, {}, {})
        work._mix(t, Choice([]))
    first = Network(alone.initial(), {})
    model, _ = trained_alone(alone, first, range(1, 10), plan)
    plain, _ = trained_alone(by_itself, first, range(1, 10), plan_alone(plan))
    without = np.linalg.norm(work.state.model - plain)
    assert np.linalg.norm(work.state.model - model) < (0.2 if code == "module" else 0.002) * without


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("is_fitted", [True, False])
def test_the_model_alone_gets_momentum_only_with_a_rate_that_may_be_timid(is_fitted):
    training = module_training({} if is_fitted else {"training.lr": 0.02})
    plan = plan_for(2, rounds=9, task={}, training=training)
    alone, loop = (innermost(prepare(plan, 0, sources=Sources(site(0), network))[0]) for _ in "12")
    expected = loop.initial()
    for t in range(1, 5):
        expected = loop.fit(expected, t)
    model, _ = trained_alone(alone, Network(alone.initial(), {}), range(1, 5), plan)
    assert np.array_equal(model, expected) == is_fitted


@pytest.mark.filterwarnings("ignore")
def test_the_model_alone_keeps_a_running_mean_of_its_weights():
    plan = plan_for(2, rounds=5, task={})
    stage = final_stage_in(prepare(plan, 0, sources=Sources(site(0), network, **CODES["both"]))[0])
    vectors = []
    for t in range(1, 6):
        stage.alone.train(t)
        vectors.append(stage.alone.last_forms()[0].vector)
    expected = np.average(vectors, 0, [0, 1, 4, 10, 20])
    np.testing.assert_allclose(stage.alone.last_forms()[1].vector, expected, atol=1e-6)


@pytest.mark.filterwarnings("ignore")
def test_the_model_alone_ends_with_statistics_that_do_not_lag():
    def normalised():
        return nn.Sequential(nn.BatchNorm1d(8, momentum=0.001), network())

    def shifted(loader):
        x, y = loader.dataset.tensors
        return DataLoader(TensorDataset(x + 5, y), batch_size=16)

    sources = Sources(tuple(map(shifted, site(0))), normalised, step=step)
    learner, _ = prepare(plan_for(2, rounds=4, task={}), 0, sources=sources)
    learner.alone.train(4)
    tensors = learner.alone.network(OWN).tensors(learner.manifest)
    mean = site(0)[0].dataset.tensors[0].mean(0) + 5
    np.testing.assert_allclose(tensors["0.running_mean"], mean, atol=0.01)


@pytest.mark.filterwarnings("ignore")
def test_a_simulated_site_that_falls_back_is_told_so():
    def contrary(loader):
        x, y = loader.dataset.tensors
        return DataLoader(TensorDataset(x, (y + 1) % (int(y.max()) + 1)), batch_size=16)

    sites = {"a": site(0), "c": tuple(map(contrary, site(2)))}
    result = panmesh.simulate_sites(sites, model=network, train=step, methods="auto", rounds=12)
    assert result.verdicts["c"]["parts"].keys() <= {"network", "second-network"}
    assert result.verdicts["c"]["own_only"]


@pytest.mark.filterwarnings("ignore")
def test_with_a_validation_loader_a_step_trains_one_network_alone():
    rounds = []

    def counting(module, batches, t):
        if isinstance(batches, DataLoader):  # and no dry run
            rounds.append(t)
        step(module, batches, t)

    sources = Sources(site(0, validates=True), network, step=counting)
    learner, _ = prepare(plan_for(2, rounds=8, task={}), 0, sources=sources)
    for t in range(1, 8):
        learner.alone.train(t)
    assert learner.alone.model.rounds_of(OWN) == 7
    assert rounds == [*range(1, 8)]


@pytest.mark.release
@pytest.mark.filterwarnings("ignore")
def test_sites_without_validation_that_gain_from_each_other_do_not_fall_back():
    torch.manual_seed(0)
    population = federation([site(number, train=12) for number in range(6)], rounds=12)
    assert all(scores.verdict.parts == {"federated": 1} for scores in last_scores(population))
