"""With a step and no evaluate, each network is scored and exported with its own attributes."""

import itertools
import pickle

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional
from typer.testing import CliRunner

import panmesh
from panmesh import Plan
from peer.base.logs import collected_warnings
from peer.base.sources import Sources
from peer.cli.main import app
from peer.export.learned import model_of_tensors
from peer.learning.blend.blend import Blend
from peer.learning.blend.weighing.weights import Advice
from peer.learning.build import prepare
from peer.learning.learner import ATTRIBUTES, tensors_of
from peer.storage.checkpoint import Checkpoint, newest_checkpoint
from peer.storage.model_files import read_model_file
from tests.own_code.made_up import clouds, loaders, network

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]

STAMPS = itertools.count()


class Centring(nn.Module):
    """Its inputs lie around 50, so it learns nothing without their mean."""

    def __init__(self):
        super().__init__()
        self.layers = network(6, 3)
        self.mean = 0.0
        self.calls = 0
        self.register_buffer("history", torch.zeros(0), persistent=False)

    def forward(self, x):
        return self.layers(x - self.mean)


def learn(module, batches):
    if not hasattr(module, "optimiser"):
        module.optimiser = torch.optim.Adam(module.parameters(), 0.05)
    for x, y in batches:
        module.optimiser.zero_grad()
        functional.cross_entropy(module(x), y).backward()
        module.optimiser.step()


def centring(module, batches, t):
    module.mean = torch.cat([x for x, _ in batches]).mean()
    learn(module, batches)


def counting(module, batches, t):
    module.stamp = next(STAMPS)
    module.calls += 1
    module.history = torch.cat([module.history, torch.ones(1)])
    assert module.calls == len(module.history) == t
    learn(module, batches)


def far_clouds(count):
    x, y = clouds(count)
    return x + 50, y


def learner_for(step, data, **keys):
    keys = {"rounds": 3, "tailored": True, "final": {"blend": True, "verdict": True}, **keys}
    plan = Plan.model_validate({"n": 2, "data": "own", "model": "custom", **keys})
    return prepare(plan, 0, sources=Sources(data, Centring, step=step))


def test_all_forms_of_a_live_model_have_the_fitted_mean(tmp_path):
    sites = loaders(far_clouds, train=60)
    plan = {"rounds": 3, "method": "auto"}
    peer = panmesh.run(plan, data=sites, model=Centring, train=centring, state=tmp_path / "s")[0]
    x, y = sites["north"][1].dataset.tensors
    model = panmesh.load_model(peer.state, model=Centring)
    assert peer.score == (model.predict(x) == y.numpy()).mean() > 0.9
    assert (model.network()(x).argmax(1) == y).float().mean() > 0.9

    model.export(tmp_path / "model.safetensors")
    with pytest.raises(RuntimeError, match="load_model restores mean"):
        Centring().load_state_dict(load_file(tmp_path / "model.safetensors"))
    exported = panmesh.load_model(tmp_path / "model.safetensors", model=Centring)
    for other in (exported, pickle.loads(pickle.dumps(model))):
        assert np.array_equal(other.scores(x), model.scores(x))
    model.export(tmp_path / "model.pt2")
    for module in (model.module(), torch.export.load(tmp_path / "model.pt2").module()):
        np.testing.assert_allclose(module(x).softmax(1).detach(), model.scores(x), atol=1e-5)

    def export(flag):
        out = tmp_path / f"{flag}.safetensors"
        flags = ["export", "--state", str(peer.state), "--out", str(out), f"--{flag}"]
        result = CliRunner().invoke(app, flags)
        assert result.exit_code == 0, result.output
        assert not any(ATTRIBUTES in name for name in read_model_file(out)[0])
        assert not Centring().load_state_dict(load_file(out), strict=False).missing_keys
        return result.output

    assert "it lacks mean" in export("common")
    assert "without mean" in export("network")


def test_the_parts_of_a_blend_keep_their_own_attributes():
    def drifting(module, batches, t):
        module.mean = float(len(calls) + 1)  # no two networks have the same
        calls.append(t)
        learn(module, batches)

    calls = []
    data = loaders(clouds)["north"]
    learner, card = learner_for(drifting, data)
    model = learner.initial()
    for t in range(1, 4):
        model = learner.fit(model, t)
    parts = {"federated": learner._federated(model), "network": learner.alone.network("own")}
    x = data[1].dataset.tensors[0]
    wanted = sum(
        torch.tensor(learner._networks.outputs(part, x.numpy())).softmax(1) / 2
        for part in parts.values()
    )
    assert len({part.local[ATTRIBUTES].tobytes() for part in parts.values()}) == 2
    learner._keep(Blend(dict.fromkeys(parts, 0.5), parts), "network", parts["network"])
    learned = model_of_tensors(card, tensors_of(learner, parts["network"].vector), "", 3)
    np.testing.assert_allclose(learned.scores(x), wanted, atol=1e-6)
    np.testing.assert_allclose(learned.module()(x).softmax(1).detach(), wanted, atol=1e-6)


@pytest.mark.parametrize("restarts", [False, True])
def test_the_federated_network_gets_its_attributes_back_after_a_renewal(tmp_path, restarts):
    sites = loaders(clouds)
    data = (*sites["north"], sites["south"][1])  # a site chooses only by a validation loader
    learner, card = learner_for(counting, data, until="open", renew=3)
    model = learner.initial()
    for t in range(1, 7):
        model = learner.fit(model, t)
        if t % 3:
            continue
        stamp = learner.whole.module(model).stamp
        # A federated network that has learned nothing loses against the site's own ones.
        exported = learner.conclude(learner.initial(), Advice(), t)
        learned = model_of_tensors(card, tensors_of(learner, exported), "", t)
        if restarts:
            stored = Checkpoint("", 0, t, model, model, {}, {}, local=learner.local_state())
            (tmp_path / stored.file_name).write_bytes(b"".join(stored.encoded()))
            learner, _ = learner_for(counting, data, until="open", renew=3)
            learner.restore(newest_checkpoint(tmp_path).local)
        learner.reopen()
        assert learner.whole.module(model).stamp == stamp != learned.network().stamp
    assert 0 < learned.network().calls == len(learned.network().history)
    with collected_warnings() as notes:
        learned.export(tmp_path / "model.safetensors")
    assert not notes  # a mere counter changes no output


@pytest.mark.usefixtures("gpu")
def test_a_model_on_a_gpu_gives_a_network_whose_attributes_are_on_the_cpu():
    learner, card = learner_for(centring, loaders(far_clouds)["north"], final={})
    tensors = tensors_of(learner, learner.fit(learner.initial(), 1))
    on_cpu, on_gpu = (model_of_tensors(card, tensors, "", 1, device=own) for own in ("cpu", "cuda"))
    x = far_clouds(5)[0]
    assert on_gpu.network().mean.is_cpu
    torch.testing.assert_close(on_gpu.network()(x), on_cpu.network()(x))
    torch.testing.assert_close(on_gpu.module()(x), on_cpu.module()(x))
