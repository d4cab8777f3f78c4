"""Changed code and data are noticed, and a file that loads answers as its model does."""

import pickle
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.utils.data import DataLoader, Dataset

import panmesh
from peer.base.sources import Sources
from peer.errors import OtherCodeError, UserError
from peer.export.learned import model_of_tensors
from peer.learning.measured.build import opaque_card
from simulations.running.sample_digests import samples_digest
from tests.own_code.opaque import programs
from tests.own_code.opaque.programs import federation, last_scores, site

pytestmark = pytest.mark.filterwarnings("ignore")


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.hidden, self.head = nn.Linear(8, 16), nn.Linear(16, 3)

    def forward(self, x):
        return self.head(self.hidden(x).relu())


class Reworded(Net):
    def __init__(self):
        super().__init__()
        nn.init.zeros_(self.head.weight)

    def forward(self, inputs):
        assert inputs.min() >= 0
        return self.head(torch.clamp(self.hidden(inputs), min=0))


class Changed(Net):
    def forward(self, x):
        return self.head(self.hidden(x).sigmoid())


def model_of(factory, **keys):
    population = federation([site(0), site(1)], model=factory, rounds=1, **keys)
    last_scores(population)
    sources = Sources(model=factory, step=programs.step, evaluate=programs.hits)
    tensors = population.tensors(0, population.exported[0])
    return model_of_tensors(opaque_card(population.plan, sources), tensors, "plan", 1)


def test_a_model_of_both_functions_refuses_only_code_that_answers_otherwise(tmp_path, monkeypatch):
    model, file = model_of(Net), tmp_path / "model.safetensors"
    model.export(file)
    Net().load_state_dict(load_file(file))
    assert type(panmesh.load_model(file, model=Reworded).network()) is Reworded
    with pytest.raises(OtherCodeError, match="gives other outputs"):
        panmesh.load_model(file, model=Changed)
    pickled = pickle.dumps(model)
    monkeypatch.setattr(Net, "forward", Changed.forward)
    with pytest.raises(OtherCodeError):
        pickle.loads(pickled)


def test_only_an_attribute_that_evaluate_reads_keeps_a_file_from_loading(tmp_path):
    class Shifted(Net):
        def forward(self, x):
            return super().forward(x - getattr(self, "shift", 0))

    def step(module, batches, t):
        module.shift, module.epoch = 0.5, t
        programs.step(module, batches, t)

    for factory in Net, Shifted:
        model_of(factory, train=step).export(tmp_path / factory.__name__, "safetensors")
    Net().load_state_dict(load_file(tmp_path / "Net"))
    with pytest.raises(RuntimeError, match='load_model restores shift"'):
        Shifted().load_state_dict(load_file(tmp_path / "Shifted"))


def regressor():
    return nn.Sequential(nn.Flatten(), nn.Linear(4, 8), nn.ReLU(), nn.Linear(8, 1))


def test_every_file_of_a_regression_answers_in_the_labels_unit(tmp_path):
    x = torch.randn(120, 1, 4, generator=torch.Generator().manual_seed(0))
    sites = {name: (x[i::2], 300 + 50 * x[i::2, 0, 0]) for i, name in enumerate("ab")}
    result = panmesh.simulate_sites(
        sites, model=regressor, methods="fedavg", rounds=1, out=tmp_path / "out"
    )
    model, export = result.models["a"], tmp_path / "export.safetensors"
    model.export(export)
    of_runs = [*tmp_path.glob("out/*/fedavg*/*/peer-000.safetensors")]
    assert len(of_runs) == 2
    arrays = {name: torch.tensor(array) for name, array in model.arrays.items()}
    for tensors in arrays, *map(load_file, [export, *of_runs]):
        network = regressor()
        network.load_state_dict(tensors)
        np.testing.assert_allclose(network(x).detach().ravel(), model.predict(x), rtol=1e-5)
    assert np.array_equal(panmesh.load_model(export, model=regressor).predict(x), model.predict(x))


class Files(Dataset):
    def __len__(self):
        return 2

    def __getitem__(self, number):
        return Path(f"{number}.txt").read_text()


class Lines:
    def __iter__(self):
        return iter(Path("1.txt").read_text())


def read_at_once():
    return {"north": ([Files()[1]], [])}


@pytest.mark.parametrize("data", [{"north": (DataLoader(Files()),)}, [Lines()], read_at_once])
def test_a_file_that_the_data_open_by_themselves_counts_for_reuse(data, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("0.txt").write_text("same")
    digests = []
    for text in "wrong", "right", "right":
        Path("1.txt").write_text(text)
        digests.append(samples_digest(Sources(data), 2))
    assert digests[0] != digests[1] == digests[2] is not None


def test_buffers_may_get_their_size_in_the_first_call():
    class Observing(Net):
        def __init__(self):
            super().__init__()
            self.register_buffer("largest", torch.tensor([]))

        def forward(self, x):
            if self.training:
                self.largest.resize_(8).copy_(x.amax(0))
            return super().forward(x / self.largest.max() if len(self.largest) else x)

    def step(module, batches, t):
        programs.step(module.train(), batches, t)

    assert model_of(Observing, train=step).network().largest.shape == (8,)


def test_the_words_for_personal_layers_need_no_call():
    def layers():
        return nn.Sequential(nn.Linear(8, 8), nn.LayerNorm(8), nn.Linear(8, 3), nn.Identity())

    def personal(factory, word):
        population = federation([site(0), site(1)], model=factory, training={"personal": [word]})
        return sorted(population.manifest.personal)

    assert personal(layers, "normalisation") == ["1.bias", "1.weight"]
    assert personal(layers, "head") == ["2.bias", "2.weight"]
    with pytest.raises(UserError, match="only your own code knows which layer"):
        personal(lambda: nn.ModuleDict({"net": layers()}), "head")


def test_a_site_that_cannot_train_has_no_verdict():
    sites = [site(number) for number in range(3)]
    sites[1][0].dataset.tensors[0][3, 2] = torch.nan
    scores = last_scores(federation(sites, rounds=2))
    assert [own.verdict is None for own in scores] == [False, True, False]
