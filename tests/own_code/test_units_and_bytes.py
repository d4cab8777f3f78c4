"""What a user's module takes and gives: the label's unit, bytes, and the groups of its sites."""

import json
import warnings
from contextlib import contextmanager

import numpy as np
import pandas as pd
import pytest
import torch
from onnx.reference import ReferenceEvaluator
from torch import nn

import panmesh
from panmesh import PanmeshWarning, UserError
from peer.base.logs import collected_warnings
from peer.base.sources import Sources
from peer.data.loading.loading import read_data
from tests.own_code.made_up import Calls, clouds, federated, loaders, network

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]


@contextmanager
def silence(word):
    with warnings.catch_warnings(record=True, action="always") as said:
        yield
    assert not [own for own in said if word in str(own.message)]


def prices(count):
    x = torch.randn(count, 2, 3)
    return x, 500 + 80 * x.sum((1, 2))


def regression():
    torch.manual_seed(0)
    result = federated(loaders(prices), lambda: network(6, 1), rounds=2, task="regression")
    return result.models["north"]


@pytest.fixture(scope="module")
def priced():
    return regression()


def by_card(model, x):
    """Return the outputs of a regression's network, scaled as its card says."""
    with torch.no_grad():
        outputs = model.network()(x).numpy()[:, 0]
    return outputs * model.card.target.scale + model.card.target.centre


def test_a_network_that_is_scaled_by_its_card_answers_in_the_labels_unit(priced, tmp_path):
    x, y = prices(50)
    priced.export(file := tmp_path / "model.safetensors")
    for model in (priced, panmesh.load_model(file, model=lambda: network(6, 1))):
        assert np.abs(model.predict(x) - y.numpy()).mean() < 100
        assert by_card(model, x) == pytest.approx(model.predict(x), abs=0.1)
        assert model.module()(x).detach()[:, 0] == pytest.approx(model.predict(x), abs=0.1)
        assert model.card.encoding.target.centre == pytest.approx(500, abs=50)


def pixels(count, shape=(1, 4, 4)):
    x, y = clouds(count, 3, shape)
    return (x * 30 + 120).clamp(0, 255).byte(), y


def normalising():
    return Calls(lambda net, x: net((x - 0.3) / 0.35), network(16, 3))


def notes_on(module, data):
    plan = panmesh.Plan(n=2, data="own", model="custom")
    sources = Sources(data, module)
    with collected_warnings() as notes:
        read_data(sources.texts.data, plan, sources=sources)
    return " ".join(notes)


FORWARDS = {
    "standardises": (lambda x: (x - 0.3) / 0.35, True),
    "inverts": (lambda x: 1.0 - x, True),
    "clamps": (lambda x: x.float().clamp(0, 1), False),
    "divides": (lambda x: x / 255, False),
    "divides and standardises": (lambda x: (x / 255 - 0.3) / 0.2, False),
    "normalises each sample": (lambda x: nn.functional.normalize(x.flatten(1).float()), False),
}


@pytest.mark.parametrize(("prepared", "is_told"), FORWARDS.values(), ids=FORWARDS)
def test_a_module_is_told_of_bytes_that_it_does_not_scale(prepared, is_told):
    module = Calls(lambda net, x: net(prepared(x)), network(16, 3))
    data = tuple(own.numpy() for own in pixels(30))
    assert ("divide them by 255" in notes_on(module, data)) == is_told


def test_a_model_of_bytes_takes_no_scaled_floats_in_silence(tmp_path):
    model = federated(loaders(pixels), normalising, rounds=1).models["north"]
    model.export(tmp_path / "model.pt2")
    program = torch.export.load(tmp_path / "model.pt2").module()
    x, _ = pixels(5)
    for function in (program, model.module(), model.scores):
        with pytest.raises((UserError, RuntimeError), match="trained on bytes"):
            function(x / 255)
        assert np.array_equal(function(x.float()).tolist(), function(x).tolist())
    model.export(tmp_path / "model.onnx")
    session = ReferenceEvaluator(str(tmp_path / "model.onnx"))
    (logits,) = session.run(None, {session.input_names[0]: x.numpy()})
    assert logits == pytest.approx(program(x).detach().numpy(), abs=1e-4)
    with pytest.warns(PanmeshWarning, match="count as the bytes 0 and 1"):
        model.predict((x > 120).float())


def opposed_sites(rows=120):
    x = np.random.default_rng(0).normal(size=(4, rows, 3)).astype("float32")
    return {name: (x[i], ((x[i, :, 0] > 0) ^ (i % 2)).astype(int)) for i, name in enumerate("abcd")}


def as_table(sites):
    return {name: pd.DataFrame(x, columns=[*"uvw"]).assign(y=y) for name, (x, y) in sites.items()}


@pytest.mark.parametrize("is_table", [False, True])
def test_groups_are_found_although_no_method_looks_for_them(tmp_path, is_table):
    sites = as_table(opposed_sites()) if is_table else opposed_sites()
    how = {"label": "y", "model": None} if is_table else {"model": lambda: network(3, 2)}
    result = federated(sites, rounds=2, out=tmp_path, **how)
    assert result.groups == [["a", "c"], ["b", "d"]]
    assert json.loads((tmp_path / "groups.json").read_text())["groups"] == result.groups
    for text in (repr(result), result.report):
        assert "The sites form 2 groups: (a, c); (b, d)" in text


def test_there_is_no_group_if_nobody_could_look():
    with silence("groups"):
        result = federated(opposed_sites(20), lambda: network(3, 2), rounds=1)
    with pytest.warns(PanmeshWarning, match="Nobody has looked for groups"):
        assert result.groups == []
    for text in (repr(result), result.report):
        assert "Nobody has looked for groups" in text
