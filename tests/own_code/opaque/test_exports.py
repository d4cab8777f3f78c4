"""What is exported of an opaque module is the module that was trained and scored."""

import json
import pickle
import threading
from dataclasses import replace
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn

from peer.base.logs import collected_warnings
from peer.base.sources import Sources
from peer.cli.predictions import predictions
from peer.data.dataset.card import card_fields, card_text, read_card
from peer.errors import UserError
from peer.export.answers.as_given import outputs_for_json
from peer.export.inputs.table_tools import Given
from peer.export.learned import model_of_tensors
from peer.export.model import load_model
from peer.export.network_file import write_network
from peer.export.serving.routes import ModelServer
from peer.learning.build import rebuild
from peer.learning.learner import ATTRIBUTES, tensors_of
from peer.learning.measured.build import opaque_card
from peer.storage.model_files import read_model_file
from peer.storage.runs.writer import RunWriter
from peer.storage.start import Start
from tests.own_code.opaque import programs
from tests.own_code.opaque.programs import federation, last_scores, site

pytestmark = pytest.mark.ci


class Awkward(nn.Module):
    """It has tied, complex, narrow and frozen weights and an attribute, and cannot be copied."""

    def __init__(self):
        super().__init__()
        self.first = nn.Linear(8, 8)
        self.second = nn.Linear(8, 8)
        self.second.weight = self.first.weight
        self.head = nn.Linear(8, 3).bfloat16()
        self.phase = nn.Parameter(torch.ones(8, dtype=torch.complex64))
        self.average = nn.Parameter(torch.zeros(3), requires_grad=False)
        self.register_buffer("calls", torch.zeros((), dtype=torch.int64))
        self.mean = 0.0
        self.lock = threading.Lock()

    def forward(self, x, scale=1):
        hidden = self.second(self.first(((x - self.mean) * self.phase).real))
        return scale * (self.head(hidden.bfloat16()).float() + self.average)


def step(module, batches, t):
    module.mean = torch.cat([x for x, _ in batches]).mean(0)
    programs.step(module, batches, t)
    module.average.data.lerp_(module.head.bias.detach().float(), 0.5)
    module.calls += 1


@torch.no_grad()
def fit(module, batches):
    return -sum(nn.functional.cross_entropy(module(x), y) for x, y in batches).item()


SITES = [site(i, validates=True, shift=int(i == 0), train=24, size=24) for i in range(3)]
X = next(iter(SITES[0][2]))[0]


@pytest.fixture(scope="module")
def trained():
    """Return the plan, and each site's tensors, scores and model."""
    keys = {"method": "random", "final": {"blend": True}, "rounds": 3}
    population = federation(SITES, model=Awkward, train=step, evaluate=fit, **keys)
    scores = last_scores(population)
    plan = population.plan
    card = opaque_card(plan, Sources({}, Awkward, step=step, evaluate=fit))
    tensors = [population.tensors(i, model) for i, model in enumerate(population.exported)]
    return plan, tensors, scores, [model_of_tensors(card, own, plan.digest, 3) for own in tensors]


def test_the_reported_score_is_that_of_the_network(trained):
    _, _, scores, models = trained
    assert "federated" not in scores[0].verdict.parts
    for loaders, own, model in zip(SITES, scores, models, strict=True):
        network = model.network()
        assert type(network) is Awkward and not network.training
        assert network.head.weight.dtype == torch.bfloat16
        assert network.average.any() and not hasattr(network, "optimiser")
        assert fit(network, loaders[2]) == own.named["hits"]


def test_an_export_and_a_pickle_give_the_same_network(trained, tmp_path):
    model = trained[3][0]
    model.export(tmp_path / "model.safetensors")
    loaded = load_model(tmp_path / "model.safetensors", model=Awkward)
    for other in (loaded, pickle.loads(pickle.dumps(model))):
        assert repr(other) == "<LearnedModel: your own Awkward; network() returns it>"
        assert torch.equal(other.module()(X), model.network()(X))
    with pytest.raises(UserError, match="makes another network"):
        load_model(tmp_path / "model.safetensors", model=programs.network)


def test_load_state_dict_names_what_it_cannot_take_of_an_export_or_a_run(trained, tmp_path):
    plan, tensors, _, models = trained
    models[0].export(tmp_path / "model.safetensors")
    assert "without mean," in write_network(models[0], tmp_path / "net.safetensors")[0]
    with RunWriter(tmp_path / "run", plan) as writer:
        writer.write_model(0, tensors[0])
    of_run = tmp_path / "run" / "models" / "peer-000.safetensors"
    network = models[0].network()
    for file in (tmp_path / "model.safetensors", tmp_path / "net.safetensors", of_run):
        plain = Awkward()
        keys = plain.load_state_dict(load_file(file), strict=False)
        assert keys == ([], ["only panmesh.load_model restores mean"])
        plain.mean = network.mean
        assert torch.equal(plain(X), network(X))
    again = model_of_tensors(models[0].card, read_model_file(of_run)[0], plan.digest, 3)
    assert torch.equal(again.network()(X), network(X))


def test_a_model_to_start_from_has_the_weights_and_no_attribute(trained, tmp_path):
    model = trained[3][0]
    model.export(tmp_path / "model.safetensors")
    with collected_warnings() as notes:
        (tmp_path / "start").write_bytes(Start.of(tmp_path / "model.safetensors").content())
    assert "belongs to one site" in notes[0]
    tensors, metadata = read_model_file(tmp_path / "start")
    assert ATTRIBUTES not in tensors and [*metadata] == ["card"]
    start = Start.of(tmp_path / "start")
    assert start.card.is_opaque
    assert np.array_equal(rebuild(model.card).manifest.flatten(tensors), model.checkpoint.exported)


def test_files_give_a_line_of_json_each(trained, tmp_path):
    model = trained[3][1]
    np.save(tmp_path / "x.npy", X.numpy())
    np.savez(tmp_path / "one.npz", anything=X.numpy())
    np.savez(tmp_path / "two.npz", x=X.numpy(), scale=1)
    (tmp_path / "x.json").write_text(json.dumps(X.tolist()))
    text, count = predictions(model, [*tmp_path.iterdir()], (), Given(), scores=False, as_csv=False)
    assert count == 4
    assert [*map(json.loads, text.splitlines())] == 4 * [model.network()(X).tolist()]
    (tmp_path / "bad.npz").write_text("no arrays")
    for name, given, message in (
        ("x.csv", Given(), "only your own code knows how to make inputs"),
        ("bad.npz", Given(), "no .npz file of plain values"),
        ("absent.npy", Given(), "cannot read"),
        ("x.npy", Given("label"), "knows the texts, columns and scores"),
    ):
        with pytest.raises(UserError, match=message):
            predictions(model, [tmp_path / name], (), given, scores=False, as_csv=False)


def test_the_server_answers_with_the_outputs_of_forward(trained):
    model = trained[3][1]
    with ModelServer(model, "127.0.0.1:0") as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()

        def ask(path, inputs=None):
            body = None if inputs is None else json.dumps(inputs).encode()
            with urlopen(server.url + path, body) as reply:
                return json.load(reply)

        assert ask("/")["round"] == 3
        wanted = (2 * model.network()(X)).tolist()
        assert ask("/predict", {"x": X.tolist(), "scale": 2}) == {"outputs": wanted}
        with pytest.raises(HTTPError) as refused:
            ask("/predict", [[1.0, 2.0]])
        with refused.value as reply:
            assert reply.code == 400
            assert "does not take these inputs" in json.load(reply)["error"]


class Echo(nn.Linear):
    def __init__(self):
        super().__init__(1, 1)

    def forward(self, x):
        if isinstance(x, torch.Tensor):
            return {"type": str(x.dtype), "half": x / 2, "infinite": (torch.tensor(1) / 0,)}
        return x or self


def test_json_keeps_its_kinds_of_numbers_and_its_structure():
    card = opaque_card(programs.plan_for(2), Sources({}, Echo, step=step, evaluate=fit))
    learner = rebuild(card)
    model = model_of_tensors(card, tensors_of(learner, learner.initial()), "", 1)
    answer = {"type": "torch.int64", "half": [[0.5, 1]], "infinite": [None]}
    assert outputs_for_json(model.call, [[1, 2]]) == answer
    assert outputs_for_json(model.call, [[1, 2.0]]) == answer | {"type": "torch.float32"}
    assert outputs_for_json(model.call, [True])["type"] == "torch.bool"
    mixed = [[1], [2, 3], "text", {"a": [0.5]}, None]
    assert outputs_for_json(model.call, mixed) == mixed
    for asked, message in (([2**70], "fits neither"), ([1e99], "fits neither"), (0, "a Echo")):
        with pytest.raises(UserError, match=message):
            outputs_for_json(model.call, asked)


def test_only_an_opaque_card_says_so(trained):
    card = trained[3][0].card
    assert read_card(card_text(card), Path()).is_opaque
    other = card_fields(replace(card, is_opaque=False))
    assert "is_opaque" not in other


def test_predict_calls_forward_with_what_is_given(trained):
    model = trained[3][1]
    wanted = model.network()(X)
    assert torch.equal(model.predict(X), wanted)
    assert torch.equal(model.predict(X.numpy()), wanted)
    assert torch.equal(model.predict((X, 2)), 2 * wanted)
    assert torch.equal(model.predict({"scale": 2, "x": X.numpy()}), 2 * wanted)
    with pytest.raises(UserError, match=r"does not take these inputs: TypeError: .*'y'"):
        model.predict({"x": X, "y": X})


def test_what_needs_a_guess_is_refused(trained, tmp_path):
    model = trained[3][1]
    for call in (
        lambda: model.export(tmp_path / "model.pt2"),
        lambda: model.export(tmp_path / "model.onnx"),
        lambda: model.scores(X),
        lambda: model.interval(X),
        lambda: model.with_threshold(0.5),
        model.estimator,
    ):
        with pytest.raises(UserError, match="only your own code knows"):
            call()
    assert not [*tmp_path.iterdir()]
