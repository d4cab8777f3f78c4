"""A user's code on a GPU, and in a program that has changed torch's settings."""

import pickle
from functools import partial
from unittest.mock import Mock

import networkx as nx
import numpy as np
import pandas as pd
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader
from typer.testing import CliRunner

import panmesh
from peer.cli.main import app
from peer.export.serving.routes import ModelServer, answers
from peer.learning.build import prepare
from tests.own_code.made_up import is_tried
from tests.support.torch_settings import all_settings

pytestmark = [
    pytest.mark.usefixtures("gpu"),
    pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning"),
]

X = torch.randn(64, 4, generator=torch.Generator().manual_seed(0))
Y = (X[:, 0] > 0).long()
SITES = ("north", "south")
TRAINING = {"steps": 2, "batch": 8}
PLAN = {"rounds": 2, "method": "random", "training": TRAINING}
SEEN_ON = set()


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(4, 6), nn.Tanh(), nn.BatchNorm1d(6), nn.Linear(6, 2))

    def forward(self, x):
        if not is_tried():  # which happens on the CPU
            SEEN_ON.add(x.device.type)
        return self.layers(x)


class NamesTheGpu(Net):
    def forward(self, x):
        return self.layers(x.to("cuda"))


def moved_by_factory():
    return nn.Sequential(nn.Linear(4, 6), nn.ReLU(), nn.Dropout(), nn.Linear(6, 2)).cuda()


def lazy():
    return nn.Sequential(nn.Flatten(), nn.LazyLinear(6), nn.LazyBatchNorm1d(), nn.LazyLinear(10))


def with_lightning():
    import lightning

    class Lit(Net, lightning.LightningModule):
        def forward(self, x):
            return super().forward(x + torch.zeros(4, device=self.device))

        def training_step(self, batch, number):
            return nn.functional.cross_entropy(self(batch[0]), batch[1])

        def configure_optimizers(self):
            return torch.optim.Adam(self.parameters(), 0.01)

    return Lit()


def step(module, batches, t):
    if not hasattr(module, "optimiser"):
        module.optimiser = torch.optim.Adam(module.parameters(), 0.01)
    for x, y in batches:
        module.optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        module.optimiser.step()


def collate(samples):
    return tuple(map(torch.stack, zip(*samples, strict=True)))


def loaders(device="cpu"):
    samples = list(zip(X.to(device), Y.to(device), strict=True))
    loader = partial(DataLoader, batch_size=8, collate_fn=collate)
    return {
        name: (loader(samples[index:48:2], shuffle=True), loader(samples[48 + index :: 2]))
        for index, name in enumerate(SITES)
    }


def by_sites(data, **given):
    result = panmesh.simulate_sites(
        data, methods="auto", rounds=2, plan={"training": TRAINING}, **given
    )
    return result.models["north"].scores(X)


def by_topology(data, **given):
    result = panmesh.simulate_topology(nx.path_graph(SITES), PLAN, data=data, **given)
    return [row["loss"] for row in result.rows]


def by_run(data, device="cpu", **given):
    first, _ = panmesh.run(PLAN, data=data, device=device, **given)
    return panmesh.load_model(first.state, device=device).scores(X)


CODE = {
    "our step": {"model": Net},
    "own step": {"model": Net, "train": step},
    "lightning": {"model": with_lightning},
}
every_call = pytest.mark.parametrize("call", [by_sites, by_topology, by_run])
assert_close = partial(np.testing.assert_allclose, atol=1e-4)


@pytest.mark.ci("our step-by_topology", "own step-by_run", "lightning-by_run")
@pytest.mark.parametrize("call", [by_topology, by_run])
@pytest.mark.parametrize("code", CODE)
def test_a_gpu_learns_what_the_cpu_does(call, code):
    """`tests/promises` asks the same of `simulate_sites`."""
    expected = call(loaders(), **CODE[code])
    SEEN_ON.clear()
    assert_close(call(loaders(), device="cuda", **CODE[code]), expected)
    assert {"cuda"} == SEEN_ON


@every_call
@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_module_and_data_may_come_from_a_gpu_whose_generator_stays_as_it_was(call, device):
    before = torch.get_rng_state(), torch.cuda.get_rng_state()
    assert np.isfinite(call(loaders("cuda"), model=moved_by_factory, device=device)).all()
    torch.testing.assert_close((torch.get_rng_state(), torch.cuda.get_rng_state()), before)


@every_call
def test_a_forward_that_names_the_gpu_needs_the_device(call):
    arrays = dict.fromkeys(SITES, (X, Y))
    assert np.isfinite(call(arrays, model=NamesTheGpu, device="cuda")).all()
    with pytest.raises(panmesh.UserError, match=r"x\.device.*device='cuda'"):
        call(arrays, model=NamesTheGpu)


def test_a_step_may_leave_its_module_on_the_cpu():
    class Shifted(Net):
        def __init__(self):
            super().__init__()
            self.register_buffer("shift", torch.zeros(4), persistent=False)

        def forward(self, x):
            return self.layers(x + self.shift)

    def there_and_back(module, batches, t):
        step(module.cuda(), batches, t)
        module.cpu()

    found = by_topology(loaders(), model=Shifted, train=there_and_back, device="cuda")
    assert_close(found, by_topology(loaders(), model=Net, train=step))


def test_the_commands_predict_on_a_gpu(tmp_path, monkeypatch):
    first, _ = panmesh.run(PLAN, data=loaders(), model=NamesTheGpu, device="cuda")
    expected = [*map(str, panmesh.load_model(first.state, device="cuda").predict(X.cuda()))]
    np.savez(tmp_path / "new.npz", x=X)

    def peer(line):
        words = f"{line} --state {first.state}".split()
        return CliRunner().invoke(app, words, catch_exceptions=False).stdout

    assert peer(f"predict {tmp_path}/new.npz --device cuda").split() == expected
    with pytest.raises(panmesh.UserError) as refusal:
        peer(f"predict {tmp_path}/new.npz")
    assert "--device cuda" in refusal.value.hint

    def answer_once(server):
        print(*(answer["prediction"] for answer in answers(server.model, X.tolist())))

    monkeypatch.setattr(ModelServer, "serve_forever", answer_once)
    monkeypatch.setattr("peer.cli.commands.model.on_request_to_end", Mock())
    served = peer("serve --listen 127.0.0.1:0 --device cuda")
    assert served.splitlines()[-1].split() == expected


@pytest.mark.release
@pytest.mark.parametrize("code", ["our step", "lightning"])
def test_a_model_from_a_gpu_is_handed_on_for_the_cpu(code, tmp_path):
    given = {"methods": "auto", "rounds": 2, "plan": {"training": TRAINING}, **CODE[code]}
    model = panmesh.simulate_sites(loaders(), device="cuda", **given).models["north"]
    expected = model.scores(X)
    for ending in ("safetensors", "pt2", "onnx"):
        model.export(tmp_path / f"model.{ending}")
    assert model.network()(X).is_cpu
    for module in (model.module(), torch.export.load(tmp_path / "model.pt2").module()):
        assert_close(module(X).softmax(1).detach(), expected)
    loaded = panmesh.load_model(tmp_path / "model.safetensors", **CODE[code])
    for other in (model, loaded, pickle.loads(pickle.dumps(model))):
        assert_close(other.scores(X), expected)


def test_lazy_layers_begin_alike_on_both_devices():
    plan = panmesh.Plan(n=2, model="custom", data="digits")
    on_cpu, on_gpu = (
        prepare(plan, 0, model=f"{__name__}:lazy", device=device)[0].initial()
        for device in ("cpu", "cuda")
    )
    np.testing.assert_array_equal(on_gpu, on_cpu)


@every_call
def test_the_programs_settings_change_no_result(call):
    data = loaders()
    expected = call(data, model=Net)
    with all_settings():
        np.testing.assert_array_equal(call(data, model=Net), expected)


@pytest.mark.usefixtures("small_forests")
@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_the_programs_settings_change_no_model_of_a_table(device):
    rows = pd.DataFrame(X.numpy(), columns=[*"abcd"]).assign(site=SITES * 32)
    with all_settings():
        result = panmesh.simulate_sites(rows, "a", "site", methods="auto", rounds=1, device=device)
        model = result.models["north"]
        predicted = pickle.loads(pickle.dumps(model.estimator())).predict(rows)
        module = model.module()
    np.testing.assert_array_equal(model.predict(rows), predicted)
    assert_close(module(torch.as_tensor(model.cells(rows))).detach().ravel(), predicted)
