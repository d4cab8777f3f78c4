"""Every network has memory of its own, whatever its factory shares, and masks stay at home."""

import threading

import numpy as np
import pytest
import torch
from torch import nn

import panmesh
from panmesh import UserError
from peer.compute.factories import instantiate, load_factory
from peer.learning.modules.weights import manifest_of
from tests.own_code.opaque.programs import federation, last_scores, network, site, step

pytestmark = pytest.mark.quick


def of_a_tensor():
    vectors = torch.ones(4, 3)
    return vectors, lambda: nn.Embedding.from_pretrained(vectors, freeze=False)


def of_an_array():
    vectors = np.ones((4, 3), np.float32)
    return vectors, lambda: nn.Embedding.from_pretrained(torch.from_numpy(vectors), freeze=False)


def of_a_layer():
    layer = nn.Embedding.from_pretrained(torch.ones(4, 3), freeze=False)
    return layer.weight.detach(), lambda: nn.Sequential(layer)


def of_a_frozen_tensor():
    vectors = torch.ones(4, 3)
    return vectors, lambda: nn.Embedding.from_pretrained(vectors)


@pytest.mark.parametrize("program", [of_a_tensor, of_an_array, of_a_layer, of_a_frozen_tensor])
def test_a_change_of_one_network_reaches_nothing_else(program):
    users, factory = program()
    first, second = (instantiate(load_factory(factory), (), 0, 0) for _ in range(2))
    next(first.parameters()).data.zero_()
    assert (users == 1).all()
    assert (next(second.parameters()) == 1).all()


def test_a_shared_layer_of_a_module_that_cannot_be_copied_is_refused():
    layer = nn.Linear(2, 2)

    def factory():
        module = nn.Sequential(layer)
        module.lock = threading.Lock()
        return module

    with pytest.raises(UserError, match=r"0\.weight is that of another network"):
        instantiate(load_factory(factory), (), 0, 0)


@pytest.mark.filterwarnings("ignore:the training step changes")
def test_a_step_may_thaw_a_large_base_that_the_program_has_loaded_once(monkeypatch):
    monkeypatch.setattr("peer.compute.frozen_base.LARGE_BASE", 1)
    users = torch.eye(8)

    def factory():
        base = nn.Linear(8, 8, bias=False)
        base.weight = nn.Parameter(users, requires_grad=False)
        return nn.Sequential(base, network())

    def thawing(module, batches, t):
        step(module.requires_grad_(), batches, t)

    population = federation([site(0), site(1)], model=factory, train=thawing, rounds=2)
    last_scores(population)
    assert torch.equal(users, torch.eye(8))
    assert not np.array_equal(population.learners[0].frozen_tensors()["0.weight"], np.eye(8))


def test_a_step_that_may_not_thaw_a_large_base_leaves_the_programs_as_it_is(monkeypatch):
    monkeypatch.setattr("peer.compute.frozen_base.LARGE_BASE", 1)
    base = nn.Linear(8, 8).requires_grad_(False)
    before = base.weight.clone()
    with pytest.raises(UserError, match="which is frozen"):
        panmesh.simulate_sites(
            {"a": site(0), "b": site(1)},
            model=lambda: nn.Sequential(base, network()),
            train=lambda module, batches, t: step(module.requires_grad_(), batches, t),
            rounds=2,
        )
    assert torch.equal(base.weight, before)


def with_buffer(values):
    module = network()
    module.register_buffer("extra", torch.tensor(values))
    return module


def test_a_mask_stays_and_a_running_minimum_travels():
    assert manifest_of(with_buffer([0, -np.inf])).local == ("extra",)
    assert manifest_of(with_buffer([np.inf, np.inf])).entries[-1].name == "extra"


def test_a_travelling_constant_without_a_finite_value_is_named():
    sites, named = [site(0), site(1)], {"buffers": "extra"}
    population = federation(sites, model=lambda: with_buffer(-np.inf), training=named)
    with pytest.raises(UserError, match="values in extra that are not finite"):
        population.step()
