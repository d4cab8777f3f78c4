"""A program's data, model, task and step stay objects in every call."""

import copy
import gc
import json
import pickle
import threading
import weakref
from functools import partial
from pathlib import Path

import cloudpickle
import networkx as nx
import numpy as np
import pytest
from torch.nn.functional import cross_entropy
from typer.testing import CliRunner

from panmesh import (
    PeerSettings,
    Task,
    UserError,
    load_model,
    run,
    simulate_sites,
    simulate_topology,
)
from peer.base.sources import Sources
from peer.data.dataset.card import card_fields, read_card
from peer.learning.training.torch_learner import TorchLearner
from simulations.cli.main import app
from simulations.running.launcher import ProcessInputs
from simulations.running.maker import ComputeOptions
from tests.simulations.python.samples import Net, arrays, loaders

pytestmark = pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")
PLAN = {"n": 2, "rounds": 1, "method": "fedavg"}
CALLS = {
    "sites": partial(simulate_sites, methods="fedavg", rounds=1),
    "topology": partial(simulate_topology, nx.path_graph(2), PLAN),
    "run": partial(run, PLAN),
}
X = arrays(0)[2]


class Smoothed(Task):
    targets = "classes"

    def __init__(self, share=0.1):
        self.share = share

    def loss(self, outputs, labels):
        return cross_entropy(outputs, labels, reduction="none", label_smoothing=self.share)

    def predict(self, scores):
        return scores.argmax(axis=1)


def step(module, batches, t):
    for x, y in batches:
        module.zero_grad()
        cross_entropy(module(x), y).backward()
        for weights in module.parameters():
            weights.data -= 0.1 * weights.grad


def two_sites():
    return [loaders(0), loaders(2)]


@pytest.fixture
def steps_of_learners(monkeypatch):
    """The step that each learner was made with, once it trains."""
    seen = set()
    make = TorchLearner.__init__
    fit = TorchLearner.fit

    def made(self, *arguments, **keywords):
        self.given_step = keywords.get("step")
        make(self, *arguments, **keywords)

    def fitted(self, *arguments, **keywords):
        seen.add(self.given_step)
        return fit(self, *arguments, **keywords)

    monkeypatch.setattr(TorchLearner, "__init__", made)
    monkeypatch.setattr(TorchLearner, "fit", fitted)
    return seen


def test_sources_keep_their_texts_in_a_pickle_and_lose_their_scans():
    sources = Sources(arrays(0), lambda: Net(4), Smoothed(0.3), step, options="test=0.5")
    sources.scans["loader"] = threading.Lock()
    sent = pickle.loads(cloudpickle.dumps(sources))
    assert sent == sources == sources.without_data()
    assert (sent.task.share, sent.scans) == (0.3, {})
    assert sent.texts.step == f"{__name__}:step"
    assert sources.changed(model=lambda: Net(4)) != sources


def test_settings_take_objects_and_show_texts():
    data = loaders(0)
    settings = PeerSettings(data=data, model=Net, train=step, replicas=2).replica(1)
    assert settings.sources.data is data
    assert json.loads(settings.model_dump_json())["train"] == f"{__name__}:step"


@pytest.mark.parametrize("call", CALLS)
def test_every_learner_gets_the_step_and_a_task_needs_no_key(call, steps_of_learners):
    own = partial(step)
    CALLS[call](data=two_sites(), model=lambda: Net(4), task=Smoothed(0.2), train=own)
    assert steps_of_learners == {own}


def test_the_engine_stacks_no_model_that_has_a_step(steps_of_learners):
    CALLS["topology"](train=step)
    assert steps_of_learners == {step}


def test_commands_pass_the_step_on(tmp_path, steps_of_learners):
    path = f"{__name__}:step"
    line = f"run demo --rounds 1 --backend one-process --train {path} --out {tmp_path}/run"
    done = CliRunner().invoke(app, line.split())
    assert done.exit_code == 0, done.output
    assert steps_of_learners == {step}
    assert ProcessInputs(sources=Sources(step=path)).peer_flags == ["--train", path]
    assert (
        ComputeOptions(sources=Sources(step=path)).inputs_digest != ComputeOptions().inputs_digest
    )


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(
    ("name", "wrong"), [("train", 3), ("train", lambda net: 0), ("task", 3), ("device", "abacus")]
)
def test_a_wrong_object_is_named(call, name, wrong):
    with pytest.raises(UserError, match=name):
        CALLS[call](data=two_sites(), model=Net, **{name: wrong})


def test_a_model_of_objects_is_copied_pickled_and_loaded(tmp_path):
    task = Smoothed(0.2)
    task.lock = threading.Lock()
    model = CALLS["sites"](two_sites(), model=lambda: Net(4), task=task).models[0]
    file = tmp_path / "model.safetensors"
    model.export(file)
    others = [copy.deepcopy(model), pickle.loads(pickle.dumps(model))]
    for given in (task, Smoothed, f"{__name__}:Smoothed"):
        others.append(load_model(file, model=Net, task=given))
    for other in others:
        assert np.array_equal(other.predict(X), model.predict(X))
    with pytest.raises(UserError, match=r"task.*another Python program"):
        load_model(file, model=Net)
    assert read_card(json.dumps(card_fields(model.card) | {"code": 1}), Path()).code is None


def test_the_program_that_ran_a_peer_loads_its_state_without_arguments(tmp_path):
    CALLS["run"](data=two_sites(), model=Net(), task=Smoothed(0.2), state=tmp_path)
    assert load_model(tmp_path / "replica-0").predict(X).shape == (len(X),)


def test_a_data_function_is_called_once_and_no_result_keeps_its_data():
    made = []

    def data():
        found = two_sites()
        made.append(weakref.ref(found[0][0].dataset))
        return found

    result = CALLS["sites"](data, model=lambda: Net(4), seeds=[0, 1])
    gc.collect()
    assert result.models
    assert [dataset() for dataset in made] == [None]
