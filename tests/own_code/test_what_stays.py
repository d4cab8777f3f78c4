"""Only weights travel, and only the model is exported."""

import pickle

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file
from torch import nn
from torch.nn import functional

import panmesh
from panmesh import Plan
from panmesh import run as _  # noqa: F401 - this import lets `hosted.run` start coordinators
from peer.base.logs import collected_warnings
from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.build import prepare
from tests.own_code.made_up import clouds, loaders
from tests.support import hosted
from tests.support.wiretap import Wiretap

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]
CANARY = np.float32([1.2345678, -2.3456789, 0.3456789, 1.456789, -0.56789, 2.67891])


class Remembering(nn.Module):
    """A prediction reads `shift` and `offset`, and neither `memory` nor `last`."""

    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(6, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 3))
        self.register_buffer("memory", torch.zeros(2, 6))
        self.register_buffer("shift", torch.zeros(6))
        self.offset = torch.zeros(3)

    def forward(self, x):
        return self.layers(x.flatten(1) - self.shift) + self.offset


def train(module, batches, t):
    optimiser = torch.optim.SGD(module.parameters(), 0.1)
    module.shift.fill_(0.5)
    module.offset = torch.tensor([0.25, 0.0, -0.25])
    module.memory[0] = module.last = torch.from_numpy(CANARY)
    for x, y in batches:
        optimiser.zero_grad()
        functional.cross_entropy(module(x), y).backward()
        optimiser.step()


def evaluate(module, batches):
    return {"accuracy": torch.cat([module(x).argmax(1) == y for x, y in batches]).float().mean()}


def travelling(**training):
    plan = Plan(n=2, data="own", model="custom", training=training)
    learner = prepare(plan, 0, sources=Sources(loaders(clouds, train=60)["north"], Remembering))[0]
    return {entry.name for entry in learner.manifest.entries if not entry.trainable}


def test_a_buffer_travels_only_if_it_normalises_or_the_plan_names_it():
    statistics = {"layers.1.running_mean", "layers.1.running_var"}
    with collected_warnings() as notes:
        assert travelling() == statistics
    assert sum("buffers memory, shift stay at each site" in note for note in notes) == 1
    assert travelling(buffers="shi*") == {*statistics, "shift"}
    with pytest.raises(UserError, match="'shaft' names no buffer"):
        travelling(buffers="shaft")


@pytest.mark.parametrize("functions", [{}, {"evaluate": evaluate}], ids=["step", "both"])
@pytest.mark.parametrize("method", ["auto", "fedavg"])
def test_no_message_and_no_file_has_a_sample(tmp_path, monkeypatch, method, functions):
    taps, simulate = [], hosted.simulate

    def tapped(work, **options):
        async def listening():
            taps.append(Wiretap(monkeypatch))
            return await work()

        return simulate(listening, **options)

    monkeypatch.setattr(hosted, "simulate", tapped)
    sites = loaders(clouds, train=60)
    plan = {"rounds": 2, "method": method, "network": {"precision": "float32"}}
    peer = hosted.run(
        plan, data=sites, model=Remembering, train=train, state=tmp_path / "s", **functions
    )[0]
    sent = b"".join(
        part for own in taps[0].sent.values() for _way, frames in own for part in frames
    )
    model = panmesh.load_model(peer.state, model=Remembering)
    peer.export(usual := tmp_path / "usual.safetensors")
    peer.export(single := tmp_path / "single.safetensors", network=True)
    peer.export(asked := tmp_path / "asked.safetensors", with_state=True)
    files = [usual, single, *peer.state.glob("models/*")]
    for content in (sent, pickle.dumps(model), *(file.read_bytes() for file in files)):
        assert len(content) > 500
        assert CANARY.tobytes() not in content
    assert CANARY.tobytes() in asked.read_bytes()
    assert (load_file(single)["shift"] == 0.5).all()

    x = sites["north"][1].dataset.tensors[0]
    exported = panmesh.load_model(usual, model=Remembering)
    with torch.no_grad():
        torch.testing.assert_close(exported.network()(x), model.network()(x))
