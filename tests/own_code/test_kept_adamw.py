"""Under a tailored plan, a module has one AdamW whose mean gradient begins anew in each round."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from peer.learning.build import prepare
from peer.learning.training import optimisation
from peer.learning.training.schedule import learning_rate
from peer.plan import Plan
from peer.plan.module_settings import module_training
from peer.runtime.python.objects import sources_of
from simulations.running.run import changed
from tests.own_code.made_up import clouds, loaders, network

pytestmark = pytest.mark.ci
STEPS, SAMPLES = 4, 20
"""Each batch has all samples, so their order does not matter."""


def smooth():
    return network(6, 3)


def in_numpy():
    return nn.Sequential(nn.Flatten(), nn.Linear(6, 8), nn.ReLU(), nn.Linear(8, 3))


@pytest.fixture
def site():
    return loaders(lambda count: clouds(count, spread=2), train=SAMPLES)["north"]


def learner_of(site, model=smooth, **keys):
    training = module_training({}) | {"steps": STEPS, "batch": SAMPLES, "tailor": [], "eps": 1e-8}
    plan = Plan(n=2, rounds=5, data="own", model="custom", tailored=True, training=training)
    plan = changed(plan, {"method": "fedavg", "final.verdict": False, **keys})
    return plan, prepare(plan, 0, sources=sources_of(site, {}, model=model))[0]


def kept_by(learner):
    return optimisation.kept_optimiser(learner.local_state(), learner.manifest.trainable)


@pytest.mark.parametrize("model", [smooth, in_numpy])
def test_it_is_torchs_adamw_whose_first_moment_alone_is_reset(site, model):
    plan, learner = learner_of(site, model)
    beta = plan.training.momentum
    x, y = site[0].dataset.tensors
    module, ours = model(), learner.initial()
    vector_to_parameters(torch.tensor(ours), module.parameters())
    optimiser = torch.optim.AdamW(module.parameters(), betas=(beta, 0.999))
    for t in range(1, plan.rounds + 1):
        ours = learner.fit(ours, t)
        for state in optimiser.state.values():
            state["exp_avg"].zero_()
        for step in range(1, STEPS + 1):
            # torch corrects that moment for the steps of all rounds, and it has only this round's.
            factor = (1 - beta ** ((t - 1) * STEPS + step)) / (1 - beta**step)
            optimiser.param_groups[0]["lr"] = learning_rate(plan, t) * factor
            optimiser.param_groups[0]["weight_decay"] = plan.training.weight_decay / factor
            optimiser.zero_grad()
            nn.functional.cross_entropy(module(x), y).backward()
            optimiser.step()
        theirs = parameters_to_vector(module.parameters()).detach()
        np.testing.assert_allclose(ours, theirs, atol=1e-4)


def test_a_restart_and_a_second_training_of_a_round_change_no_bit(site):
    steady, restarted, forgetful = (learner_of(site)[1] for _ in range(3))
    model = steady.fit(steady.initial(), 1)
    restarted.restore(steady.local_state())
    restarted.fit(1000 * model, 2)
    expected = steady.fit(model, 2)
    assert np.array_equal(restarted.fit(model, 2), expected)
    np.testing.assert_equal(restarted.local_state(), steady.local_state())
    assert not np.allclose(forgetful.fit(model, 2), expected, atol=1e-4)


def test_gradients_that_are_not_finite_spoil_no_later_round(site):
    _, learner = learner_of(site)
    learner.fit(np.full_like(learner.initial(), np.nan), 1)
    assert not kept_by(learner)
    assert np.isfinite(learner.fit(learner.initial(), 2)).all()
    assert kept_by(learner)


def test_it_is_dropped_with_the_first_usable_model(site):
    _, learner = learner_of(site, until="open", renew=3)
    rounds = []
    for t in range(1, 10):
        learner.fit(learner.initial(), t)
        rounds += [t] if kept_by(learner) else []
    assert rounds == [1, 2, 3, 4]


@pytest.mark.parametrize(("keys", "most"), [({"tailored": False}, 1000), ({}, 100)])
def test_other_plans_and_large_networks_keep_nothing(site, monkeypatch, keys, most):
    monkeypatch.setattr(optimisation, "MOST_KEPT", most)
    _, learner = learner_of(site, **keys)
    learner.fit(learner.initial(), 1)
    assert not kept_by(learner)
