"""A site gets its best single network, and the score that it is told is that network's."""

import pickle
import re
import warnings
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch
from safetensors import safe_open
from safetensors.torch import load_file
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from peer.errors import UserError
from peer.learning.blend import stage
from peer.learning.blend.blend import shares_of
from peer.learning.blend.weighing import weights
from peer.learning.blend.weighing.single import NetworkChoice
from peer.learning.selection.stage import SelectionStage
from peer.learning.training.prior import PRIOR
from peer.plan import Plan
from simulations.running import workers
from simulations.running.folders import runs_within
from tests.own_code.made_up import network
from tests.peer.export.asking import peer

pytestmark = pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")
NORMALISED = f"{__name__}:normalised"


@pytest.fixture(autouse=True)
def in_this_process(monkeypatch):
    monkeypatch.setattr(workers, "cores", lambda: 1)


def normalised(outputs=3, *, bias=True):
    layers = nn.Linear(6, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, outputs, bias=bias)
    return nn.Sequential(nn.Flatten(), *layers)


def step(module, batches, _round):
    optimiser = torch.optim.Adam(module.parameters(), 0.02)
    for x, y in batches:
        optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        optimiser.step()


def sites_of(classes=3, shape=(2, 3), names=("north", "south"), *, alike=False):
    """Return sites with shifted inputs and uneven classes; with no classes, of a number. Sites that
    are `alike` draw from one distribution."""
    generator = torch.Generator().manual_seed(0)

    def loader(count, kind):
        x = torch.randn(count, 6, generator=generator)
        noisy = x + 0.5 * torch.randn(count, 6, generator=generator)
        noisy[:, kind] += 1.2
        y = noisy[:, :classes].argmax(1) if classes else 500 + 40 * noisy[:, 0]
        return DataLoader(TensorDataset(x.reshape(-1, *shape) + kind, y), 20)

    kinds = [0] * len(names) if alike else range(len(names))
    return {
        name: (loader(100, kind), loader(60, kind)) for kind, name in zip(kinds, names, strict=True)
    }


def simulated(sites, model, plan=None, **more):
    plan = {"training.steps": 4} | (plan or {})
    return panmesh.simulate_sites(sites, model=model, methods="auto", rounds=3, plan=plan, **more)


@torch.no_grad()
def score(module, loader):
    """Return the RMSE, or the cross-entropy, which shows a prior more surely than accuracy."""
    x, y = loader.dataset.tensors
    outputs = module.eval()(x).squeeze(1)
    if y.is_floating_point():
        return float((outputs - y).square().mean().sqrt())
    if outputs.ndim == 2:
        return float(nn.functional.cross_entropy(outputs, y))
    probabilities = outputs if isinstance(module[-1], nn.Sigmoid) else outputs.sigmoid()
    return float(nn.functional.binary_cross_entropy(probabilities, y.float()))


MODULES = {
    "BatchNorm": (normalised, 3, "folded"),
    "no bias": (partial(normalised, bias=False), 3, "lacking"),
    "log_softmax": (partial(network, 6, 3, nn.LogSoftmax(1)), 3, "folded"),
    "squashed logits": (partial(network, 6, 3, nn.Tanh()), 3, "lacking"),
    "one logit": (partial(network, 6, 1), 2, "folded"),
    "sigmoid": (partial(network, 6, 1, nn.Sigmoid()), 2, "folded"),
    "regression": (partial(normalised, 1), 0, None),
    "own step": (normalised, 3, None),
}


@pytest.mark.ci("BatchNorm", "one logit", "regression", "own step")
@pytest.mark.parametrize("kind", MODULES)
def test_the_told_score_is_that_of_the_network(kind):
    make, classes, prior = MODULES[kind]
    sites = sites_of(classes)
    metric = "loss" if classes else "rmse"
    train = step if kind == "own step" else None
    result = simulated(sites, make, {"task.metric": metric}, train=train)
    reported = {row["site"]: row[metric] for row in result.scores if row["method"] == "auto"}
    for site, model in result.models.items():
        cost = model.network_cost
        with warnings.catch_warnings(record=True, action="always") as caught:
            assert score(model.network(), sites[site][1]) == pytest.approx(cost.network, rel=1e-4)
        assert cost.blend == pytest.approx(reported[site], rel=1e-4)
        said = "".join(str(warning.message) for warning in caught)
        assert (PRIOR in model.arrays) == (prior is not None)
        assert ("no bias of the last layer" in said) == (prior == "lacking")
        assert str(cost) in said or cost.network == pytest.approx(cost.blend, rel=1e-4)


@pytest.mark.ci("shape0")
@pytest.mark.parametrize("shape", [(2, 3), (6,)])
def test_the_plan_key_gives_the_same_network(shape, tmp_path):
    sites = sites_of(shape=shape, names=("north", "south", "west"))
    blended = simulated(sites, normalised, out=tmp_path / "out")
    single = simulated(sites, normalised, {"final.single_network": True})
    for site, model in single.models.items():
        other = blended.models[site]
        torch.testing.assert_close(model.network().state_dict(), other.network().state_dict())
        x = sites[site][1].dataset.tensors[0]
        np.testing.assert_allclose(model.network()(x).softmax(1).detach(), model.scores(x), 1e-4)
        if len(shape) > 1:  # vectors also have sums, unless the key is set
            assert model.network_cost == other.network_cost
    mean = np.mean([model.network_cost.network for model in blended.models.values()])
    for text in (str(blended), str(single), (tmp_path / "out" / "report.html").read_text()):
        assert f"Single networks: mean accuracy {100 * mean:.1f} %" in " ".join(text.split())


def test_the_best_network_need_not_be_in_the_blend(monkeypatch):
    monkeypatch.setattr(weights, "blend_weights", lambda own, *_, **__: np.eye(len(own.names))[0])
    monkeypatch.setattr(NetworkChoice, "best", lambda *_: "network")
    sites = sites_of()
    result = simulated(sites, normalised, {"task.metric": "loss"})
    model = result.models["north"]
    assert shares_of(model.arrays) == {"federated": 1.0}
    with pytest.warns(panmesh.PanmeshWarning, match="other models of an ensemble"):
        found = score(model.network(), sites["north"][1])
    assert found == pytest.approx(model.network_cost.network, rel=1e-4)
    assert found != pytest.approx(model.network_cost.blend, rel=1e-4)
    assert score(model.module(), sites["north"][1]) == pytest.approx(model.network_cost.blend, 1e-4)


def test_the_figures_are_no_tensor_of_an_export(tmp_path):
    keys = {"final.single_network": True, "training.prior": False}
    model = simulated(sites_of(), normalised, keys).models["north"]
    model.export(file := tmp_path / "model.safetensors")
    normalised().load_state_dict(load_file(file))
    assert model.network_cost is not None
    for again in (panmesh.load_model(file, model=normalised), pickle.loads(pickle.dumps(model))):
        assert again.network_cost == model.network_cost


def test_the_files_of_local_fit_the_users_class_beside_a_blend_with_a_prior(tmp_path):
    sites = sites_of()
    result = simulated(sites, normalised, {"task.metric": "loss"}, out=tmp_path / "out")
    assert PRIOR in result.models["north"].arrays
    module = normalised()
    module.load_state_dict(load_file(tmp_path / "out/models/local/north.safetensors"))
    losses = {row["method"]: row["loss"] for row in result.scores if row["site"] == "north"}
    assert score(module, sites["north"][1]) == pytest.approx(losses["local"], rel=1e-4)


def test_a_plan_that_is_not_tailored_has_no_figures():
    result = simulated(sites_of(), normalised, {"tailored": False})
    assert result.models["north"].network_cost is None
    assert "single network" not in str(result)


def live(sites, model, folder, **keys):
    plan = {"rounds": 3, "method": "auto", "tailored": True, "final": {"blend": True}}
    plan["training"] = {"steps": 4, "lr": 0.02, "optimiser": "adamw"}
    return panmesh.run(plan | keys, data=sites, model=model, state=folder)


@pytest.mark.parametrize("kind", ["BatchNorm", "no bias", "regression"])
def test_a_site_without_test_samples_is_told_validation_errors(kind, monkeypatch):
    def untested(scorer, data, *others):
        return NetworkChoice(scorer, replace(data, test_x=None, test_y=data.test_y[:0]), *others)

    monkeypatch.setattr(stage, "NetworkChoice", untested)
    make, classes, _ = MODULES[kind]
    cost = simulated(sites_of(classes), make).models["north"].network_cost
    assert cost.measured_on == "validation"
    assert "there are no test samples" in str(cost)
    least, most = (0.05, 1) if classes else (10, 80)
    assert least < cost.network < most
    assert least < cost.blend < most


@pytest.mark.ci
@pytest.mark.parametrize("method", ["auto", "fedavg"])
def test_a_device_exports_its_network_and_a_common_one(method, tmp_path):
    sites = sites_of(alike=method == "auto")  # auto may part sites that differ
    file = tmp_path / "model.safetensors"
    common = []
    for result in live(sites, NORMALISED, tmp_path / "run", method=method, task={"metric": "loss"}):
        export = f"export --state {result.state} --out {file}"
        cost = panmesh.load_model(result.state).network_cost
        assert str(cost) in peer(export)
        assert str(cost) in peer(f"{export} --network")
        module = normalised()
        module.load_state_dict(load_file(file))
        assert score(module, sites[result.site][1]) == pytest.approx(cost.network, rel=1e-4)
        with pytest.warns(panmesh.PanmeshWarning, match=re.escape(str(cost))):
            result.export(tmp_path / "by-call.safetensors", network=True)
        assert (tmp_path / "by-call.safetensors").read_bytes() == file.read_bytes()
        assert "single network" not in peer(f"{export} --common")
        with safe_open(file, framework="numpy") as opened:
            assert opened.metadata().keys() == {"card", "plan", "probe", "round"}
        common.append(load_file(file))
        assert common[-1].keys() == module.state_dict().keys()
    torch.testing.assert_close(*common, rtol=0, atol=2e-3)


@pytest.mark.parametrize("flags", ["a.onnx", "a.safetensors --threshold 0.2"])
def test_a_file_of_weights_holds_nothing_else(flags, tmp_path):
    with pytest.raises(UserError, match="only the weights"):
        peer(f"export --state {tmp_path} --network --out {tmp_path}/{flags}")


@pytest.mark.ci
def test_a_call_refuses_a_network_that_it_cannot_write(tmp_path):
    with pytest.raises(UserError, match="network=True writes only the weights"):
        panmesh.export_model(tmp_path, tmp_path / "a.onnx", network=True)
    plan = {"n": 2, "rounds": 1, "method": "random", "partition": {"train_per_peer": 20}}
    with pytest.raises(UserError, match="no network of your own") as refused:
        panmesh.run(plan)[0].export(tmp_path / "a.safetensors", network=True)
    assert refused.value.hint == "leave out network=True"
    assert not (tmp_path / "a.safetensors").exists()


def few_samples(count=4):
    """Return sites whose samples are so few that even their federation learns them by heart."""
    generator = torch.Generator().manual_seed(0)

    def loader(samples):
        y = torch.arange(samples) % 3
        x = torch.randn(samples, 40, generator=generator) + 1.5 * nn.functional.one_hot(y, 40)
        return DataLoader(TensorDataset(x.view(-1, 5, 8), y), 16)

    return {f"s{site}": (loader(45), loader(400)) for site in range(count)}


def wide():
    return nn.Sequential(nn.Flatten(), nn.Linear(40, 64), nn.ReLU(), nn.Linear(64, 3))


@pytest.mark.ci
def test_the_single_network_has_most_of_the_gain_and_the_verdict_shows_it():
    result = panmesh.simulate_sites(few_samples(), model=wide, methods="auto", rounds=12)
    verdicts = result.verdicts.values()
    alone, whole = (np.mean([v["error"][key] for v in verdicts]) for key in ("alone", "federated"))
    single = np.mean([verdict["network"]["error"] for verdict in verdicts])
    assert result.verdict["outcome"] == "gain"
    assert alone - single > (alone - whole) / 2
    assert "network" not in [model.candidate for model in result.models.values()]
    assert "Single networks: mean accuracy" in str(result)
    assert "Single networks: mean accuracy" in result.report


def accuracy(module, loader):
    return torch.cat([module(x).argmax(1) == y for x, y in loader]).float()


CODES = {"module": {}, "loop": {"train": step, "evaluate": accuracy, "metric": "accuracy"}}


@pytest.mark.ci
@pytest.mark.parametrize("code", CODES)
def test_every_output_says_that_a_network_is_the_model_alone(code, tmp_path):
    def model_alone(selection, *_):
        return "network", selection.alone.network()

    validation = few_samples(3)["s2"][0]
    sites = {name: (train, validation, test) for name, (train, test) in few_samples(2).items()}
    keys = {"methods": "auto", "rounds": 4, "out": tmp_path}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stage.BlendStage, "_best_network", lambda *_: "network")
        patch.setattr(SelectionStage, "_best_candidate", model_alone)
        result = panmesh.simulate_sites(sites, model=wide, **keys, **CODES[code])
    said = "trained without the federation"
    for model in result.models["s0"], pickle.loads(pickle.dumps(result.models["s0"])):
        with pytest.warns(panmesh.PanmeshWarning, match=said):
            model.network()
    export = f"export --state {tmp_path}/models/auto/s0.safetensors --model {__name__}:wide"
    assert said in peer(f"{export} --out {tmp_path}/a.safetensors")
    assert said in peer(f"{export} --out {tmp_path}/a.safetensors --network")
    assert re.search("s0, s1[:,] the network .* without the federation", str(result))
    of_common = peer(f"{export} --out {tmp_path}/a.safetensors --common")
    assert "does better with its model alone" in of_common
    with pytest.warns(panmesh.PanmeshWarning, match="does better with its model alone"):
        result.common_model("s0")
    for state, cause in ((tmp_path, "folder of a simulation"), ("a/b.safetensors", "no file")):
        with pytest.raises(UserError, match=cause):
            panmesh.load_model(state)


@pytest.mark.ci
@pytest.mark.parametrize("code", CODES)
def test_a_simulation_gives_the_groups_own_network(code, tmp_path):
    sites = few_samples(3)
    result = panmesh.simulate_sites(
        sites, model=wide, methods="auto", rounds=8, out=tmp_path, **CODES[code]
    )
    first, second = (result.common_model(site).network() for site in ("s0", "s1"))
    torch.testing.assert_close(first.state_dict(), second.state_dict(), rtol=0, atol=0.02)
    assert accuracy(first, sites["s2"][1]).mean() > 0.55
    file = tmp_path / "common.safetensors"
    export = f"export --model {__name__}:wide --out {file} --state"
    assert "--common" in peer(f"{export} {tmp_path}/models/auto/s0.safetensors")
    copied = file.rename(tmp_path / "copied.safetensors")
    assert "--common" not in peer(f"{export} {copied}")
    with pytest.raises(UserError, match="no common one is stored"):
        peer(f"{export} {copied} --common")
    peer(f"{export} {tmp_path}/models/auto/s0.safetensors --common --network")
    torch.testing.assert_close(load_file(file), first.state_dict())
    assert Plan.load(runs_within(tmp_path)[0] / "plan.toml").method == "auto"
