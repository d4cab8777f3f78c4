"""Tensors go into a learned model, and torch modules come out of it."""

import math
import sys
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from panmesh import Plan, load_model
from peer.errors import UserError
from tests.peer.export.kinds import table
from tests.support.trained import trained


class Net(nn.Module):
    def __init__(self, shape, classes):
        super().__init__()
        width = math.prod(shape)
        self.layers = nn.Sequential(nn.Flatten(), nn.BatchNorm1d(width), nn.Linear(width, classes))

    def forward(self, x):
        return self.layers(x)


class TwoInputs(nn.Module):
    def __init__(self, shapes, classes):
        super().__init__()
        self.layer = nn.Bilinear(shapes[0][0], shapes[1][0], classes)

    def forward(self, left, right):
        return {"logits": self.layer(left, right)}


def drawn(*shape):
    return torch.randn(40, *shape, generator=torch.Generator().manual_seed(0))


@pytest.fixture
def learn(monkeypatch):
    def of(factory, *inputs):
        data = TensorDataset(*inputs, (inputs[0].flatten(1)[:, 0] > 0).long())
        code = SimpleNamespace(data=lambda: DataLoader(data, 8), model=factory)
        monkeypatch.setitem(sys.modules, "own_code", code)
        plan = Plan(n=2, rounds=1, data="own", model="custom", method="random")
        return trained(plan, "own_code:data", "own_code:model")[0]

    return of


@pytest.mark.parametrize("shape", [(5,), (6, 2), (1, 4, 4), (5, 5, 3)])
def test_tensors_of_the_loaders_shape_get_the_answers_of_the_network(shape, learn):
    x = drawn(*shape).bfloat16().float()
    model = learn(Net, x)
    network = model.network()
    assert type(network) is Net and not network.training
    expected = network(x).softmax(1).detach()
    with_gradient = x.clone().requires_grad_()
    for given in (x, x.double(), x.bfloat16(), with_gradient, [*with_gradient]):
        np.testing.assert_allclose(model.scores(given), expected, atol=1e-6)
    torch.testing.assert_close(model.module()(x), network(x))


@pytest.mark.ci
@pytest.mark.xfail(reason="loading sets torch to one thread", raises=AssertionError)
def test_loading_leaves_the_threads_of_torch_as_they_were(learn, tmp_path):
    learn(Net, x := drawn(5)).export(tmp_path / "model.safetensors")
    usual = torch.get_num_threads()
    torch.set_num_threads(2)
    try:
        load_model(tmp_path / "model.safetensors", model=Net).scores(x)
        assert torch.get_num_threads() == 2
    finally:
        torch.set_num_threads(usual)


@pytest.mark.parametrize("method", ["network", "module"])
def test_training_a_copy_leaves_the_model_as_it_was(method, learn):
    model = learn(Net, x := drawn(5))
    before = model.scores(x)
    module = getattr(model, method)().train()
    module(x)[:, 0].sum().backward()
    torch.optim.SGD(module.parameters(), 0.1).step()
    np.testing.assert_array_equal(model.scores(x), before)
    assert not np.allclose(module.eval()(x).softmax(1).detach(), before, atol=0.01)


def test_a_network_of_several_inputs_is_called_as_its_class_is(learn):
    inputs = (drawn(3), drawn(2))
    model = learn(TwoInputs, *inputs)
    logits = model.network()(*inputs)["logits"]
    scores = model.scores(tuple(x.requires_grad_() for x in inputs))
    np.testing.assert_allclose(scores, logits.softmax(1).detach(), atol=1e-6)
    torch.testing.assert_close(model.module()(torch.tensor(model.inputs(inputs))), logits)


def test_an_export_is_loaded_with_its_own_class_alone(learn, tmp_path):
    def frozen_at(value):
        def factory(shape, classes):
            network = Net(shape, classes)
            network.layers[2].bias.requires_grad_(False).fill_(value)
            return network

        return factory

    model = learn(frozen_at(1), x := drawn(5))
    model.export(file := tmp_path / "own.safetensors")
    np.testing.assert_array_equal(load_model(file, model=frozen_at(1)).scores(x), model.scores(x))
    with pytest.raises(UserError, match="names code of its own"):
        load_model(file)
    for other in (frozen_at(2), lambda: nn.Linear(5, 2)):
        with pytest.raises(UserError, match="argument model makes another network"):
            load_model(file, model=other)


def test_what_is_no_batch_gets_a_hint(learn):
    model = learn(Net, x := drawn(6, 2))
    assert repr(model) == "<LearnedModel: classification (2 classes) from inputs [rows, 6, 2]>"
    with pytest.raises(UserError, match="a batch of one"):
        model.predict(x[0])
    loader = DataLoader(TensorDataset(x, x[:, 0, 0]), 8)
    for given in (loader, next(iter(loader))):
        with pytest.raises(UserError, match=r"one tensor or array \[rows, 6, 2\]"):
            model.predict(given)


@pytest.mark.parametrize("kind", ["sums-classes", "personal-blend-numbers", "personal-classes"])
def test_the_module_is_the_whole_model_and_the_network_says_that_it_is_not(kind, source):
    model = load_model(source(kind))
    rows = table(9, 20)
    outputs = model.module()(torch.tensor(model.cells(rows))).detach()
    with pytest.warns(UserWarning, match="answers otherwise than predict") as told:
        model.network()
    assert ("ensemble" in str(told[0].message)) == (kind != "personal-classes")
    scores = outputs.softmax(1) if kind.endswith("classes") else outputs[:, 0]
    np.testing.assert_allclose(scores, model.scores(rows), atol=1e-4)
