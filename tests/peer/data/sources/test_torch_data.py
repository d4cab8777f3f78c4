"""Users' own torch code: Datasets, DataLoaders, dict batches, and outputs beside the logits."""

import random
import sys
import time
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from scipy.sparse import csr_matrix
from torch import nn
from torch.nn.utils.rnn import pad_sequence
from torch.utils import data as td

from panmesh import Plan
from peer.base.sources import Sources
from peer.compute.device import resolved_device
from peer.data.dataset import lazy_rows
from peer.data.dataset.splits import keep_sides
from peer.errors import UserError
from peer.learning.build import prepare
from peer.learning.from_samples import load_data
from simulations.running.maker import ComputeOptions, PopulationMaker
from tests.support.predicting import read_inputs
from tests.support.trained import trained

X = torch.randn(120, 3, generator=torch.Generator().manual_seed(0))
Y = (X[:, 0] > 0).long()
PAIRS = td.TensorDataset(X, Y)
DATA, MODEL = "mine:data", "mine:model"


def plan(**keys):
    quick = {"n": 2, "rounds": 4, "data": "own", "method": "random", "training": {"batch": 16}}
    return Plan.model_validate(quick | keys)


@pytest.fixture
def mine(monkeypatch):
    """The user's module; a test gives it `data` and `model`."""
    module = SimpleNamespace(data=lambda: (X, Y), model=lambda shape, k: nn.Linear(*shape, k))
    monkeypatch.setitem(sys.modules, "mine", module)
    monkeypatch.setattr("peer.learning.from_samples._shared", {})
    return module


class Items(td.Dataset):
    def __init__(self, make):
        self.make, self.reads = make, 0

    def __len__(self):
        return len(Y)

    def __getitem__(self, i):
        self.reads += 1
        return self.make(i)


class Stream(td.IterableDataset):
    def __iter__(self):
        return zip(X, Y, strict=True)


def weights(model=None, **keys):
    learned = trained(plan(model="custom" if model else "mlp", **keys), DATA, model)[0]
    return learned.checkpoint.model


@pytest.mark.parametrize("held", [1 << 26, 10], ids=["held", "streamed"])
@pytest.mark.parametrize(
    "given",
    [
        PAIRS,
        td.DataLoader(PAIRS, batch_size=7, shuffle=True, drop_last=True),
        td.DataLoader(PAIRS, collate_fn=lambda own: td.default_collate(own)),  # noqa: PLW0108
        Items(lambda i: {"x": X[i].numpy(), "path": "a.png", "label": int(Y[i])}),
        Items(lambda i: (X[i].tolist(), "ab"[Y[i]])),
        Stream(),
        td.DataLoader(Stream(), batch_size=7),
    ],
)
def test_every_form_gives_the_model_of_the_arrays(mine, monkeypatch, given, held):
    wanted = weights()
    monkeypatch.setattr(lazy_rows, "HELD", held)
    mine.data = lambda: given
    assert np.array_equal(weights(), wanted)


def test_a_large_dataset_is_read_batch_by_batch(mine, monkeypatch):
    monkeypatch.setattr(lazy_rows, "HELD", 10)
    items = Items(PAIRS.__getitem__)
    mine.data = lambda: items
    learner, _ = prepare(plan(training={"batch": 16, "steps": 2}), 0, data=DATA)
    items.reads = 0
    learner.fit(learner.initial(), 1)
    assert items.reads == 32


@pytest.mark.parametrize(
    "sampler",
    [
        td.SubsetRandomSampler(range(100)),
        td.RandomSampler(range(100)),
        td.WeightedRandomSampler([1] * 100 + [0] * 20, 50),
    ],
)
def test_samplers_that_split_a_dataset_are_followed(mine, sampler):
    train = td.DataLoader(PAIRS, 32, sampler=sampler, drop_last=True)
    mine.data = lambda: (train, td.DataLoader(PAIRS, sampler=range(100, 120)))
    found = load_data(plan(), DATA)
    assert np.array_equal(found.train_x, X[:100])
    assert np.array_equal(found.test_x, X[100:])


def test_a_dataset_is_read_by_one_thread_at_a_time(mine, monkeypatch):
    place = [0]

    def seeking(i):
        place[0] = i
        time.sleep(0.001)
        return X[place[0]], Y[i]

    monkeypatch.setattr(lazy_rows, "HELD", 10)
    mine.data = lambda: (Items(seeking), PAIRS)
    rows = load_data(plan(), DATA).train_x
    with ThreadPoolExecutor(4) as pool:
        assert np.array_equal([*pool.map(lambda i: np.asarray(rows[[i]])[0], range(120))], X)


def test_augmented_samples_keep_their_side_when_one_is_put_in_front(mine):
    def data(order):
        mine.data = lambda: td.Subset(Items(lambda i: (X[i] + torch.rand(()), Y[i])), order)
        return load_data(plan(), DATA)

    before, sides = keep_sides(data(range(1, 120)), None)
    after, _ = keep_sides(data(range(120)), sides)
    assert set(after.test_x.rows.tolist()) - {0} == {1 + row for row in before.test_x.rows.tolist()}


def test_inputs_keep_their_fractions_and_bytes_are_predicted_as_trained(mine):
    mine.data = lambda: Items(lambda i: ([0.25, 0.5] if i else [0, 1], Y[i]))
    assert load_data(plan(model="custom"), DATA).fields == ()
    pixels = (200 * Y).to(torch.uint8).view(-1, 1).expand(-1, 3)
    mine.data = lambda: Items(lambda i: {"image": pixels[i], "label": Y[i]})
    model, _ = trained(plan(model="custom"), DATA, MODEL)
    assert model.predict({"image": pixels}).tolist() == Y.tolist()


def test_sparse_arrays_are_no_datasets(mine):
    mine.data = lambda: (csr_matrix(X.numpy()), csr_matrix(np.eye(2)[Y]))
    assert load_data(plan(), DATA).shape == (3,)


@pytest.mark.parametrize("draw", [lambda: torch.rand(()), np.random.random, random.random])
def test_augmentation_is_fresh_in_every_epoch_and_comes_from_the_seed(mine, draw):
    seen = []

    def augmented(i):
        seen.append((i, noise := float(draw())))
        return X[i] + noise, Y[i]

    mine.data = lambda: (Items(augmented), PAIRS)
    first = weights()
    assert len({noise for i, noise in seen if i == 50}) > 8
    draw()
    assert np.array_equal(weights(), first)
    with PopulationMaker(
        ComputeOptions(sources=Sources(data=DATA))
    ) as maker:  # the engine would fix one draw
        seen.clear()
        assert len([*maker.make(plan()).run()]) == 4
    assert len({noise for i, noise in seen if i == 50}) > 8


class Wrapping(nn.Module):
    def __init__(self, layer, wrap):
        super().__init__()
        self.layer, self.wrap = layer, wrap

    def forward(self, x):
        return self.wrap(self.layer(x))


Output = namedtuple("Output", ["hidden", "logits"])


@pytest.mark.parametrize(
    "wrap",
    [
        lambda y: {"hidden": 0 * y, "logits": y},
        lambda y: {"a": y},
        lambda y: (y, 0 * y),
        lambda y: Output(0 * y, y),
    ],
)
def test_logits_are_found_in_dicts_tuples_and_objects(mine, tmp_path, wrap):
    keys = [{}, {"privacy": {"noise": 1.0, "repeatable": True}}]
    wanted = [weights(MODEL, **own) for own in keys]
    mine.model = lambda shape, k: Wrapping(nn.Linear(*shape, k), wrap)
    assert np.array_equal(weights(MODEL), wanted[0])
    np.testing.assert_allclose(weights(MODEL, **keys[1]), wanted[1], atol=1e-5)
    model, _ = trained(plan(model="custom"), DATA, MODEL)
    model.export(tmp_path / "m.pt2", "torch")
    logits = torch.export.load(tmp_path / "m.pt2").module()(X)
    assert logits.argmax(dim=1).tolist() == model.predict(X.numpy()).tolist()


def test_a_tuple_in_training_only_is_taken_too(mine):
    class Auxiliary(nn.Linear):
        def forward(self, x):
            return (super().forward(x), x) if self.training else super().forward(x)

    wanted = weights(MODEL)
    mine.model = lambda shape, k: Auxiliary(*shape, k)
    assert np.array_equal(weights(MODEL), wanted)


class Bag(nn.Module):
    """Takes token ids and their mask, as the models of transformers do."""

    def __init__(self, classes):
        super().__init__()
        self.words = nn.Embedding(4, classes)

    def forward(self, input_ids, attention_mask):
        return {"logits": (self.words(input_ids) * attention_mask[..., None]).sum(dim=1)}


class BagOfBatch(Bag):
    def forward(self, batch):
        return super().forward(batch["input_ids"], batch["attention_mask"])


def collate(items):
    ids = pad_sequence([ids for ids, _ in items], batch_first=True)
    return {
        "input_ids": ids,
        "attention_mask": ids > 0,
        "labels": torch.stack([y for _, y in items]),
    }


@pytest.mark.parametrize("kind", [Bag, BagOfBatch])
def test_dict_batches_of_unequal_lengths_reach_the_model_as_they_were(mine, tmp_path, kind):
    items, shapes = Items(lambda i: (torch.full((2 + i % 4,), 1 + Y[i]), Y[i])), []
    mine.data = lambda: td.DataLoader(items, 8, collate_fn=collate)
    mine.model = lambda shape, k: shapes.append(shape) or kind(k)
    model, scores = trained(plan(model="custom"), DATA, MODEL)
    assert shapes[0] == {"input_ids": (5,), "attention_mask": (5,)}
    assert ([*model.arrays], scores.accuracy) == (["words.weight"], 1)
    batch = collate([items[i] for i in range(3)])
    assert model.predict(batch).tolist() == Y[:3].tolist()
    np.savez(tmp_path / "new.npz", **batch)
    assert (
        model.classes_of(read_inputs(tmp_path / "new.npz", model.card)).tolist() == Y[:3].tolist()
    )


def test_a_model_of_token_ids_is_exported_as_a_program(mine, tmp_path):
    ids = (1 + Y).view(-1, 1).expand(-1, 3)
    mine.data = lambda: td.TensorDataset(ids, Y)
    mine.model = lambda _, k: nn.Sequential(nn.Embedding(3, 4), nn.Flatten(), nn.Linear(12, k))
    model, _ = trained(plan(model="custom"), DATA, MODEL)
    assert model.predict(ids).tolist() == Y.tolist()
    model.export(tmp_path / "m.pt2", "torch")
    assert (
        torch.export.load(tmp_path / "m.pt2").module()(ids.float()).argmax(1).tolist() == Y.tolist()
    )


def test_tuples_of_inputs_and_whole_numbers_keep_their_order_and_type(mine):
    class Two(nn.Embedding):
        def forward(self, kind, x):
            return super().forward(kind) + 0 * x[:, :2]

    mine.data = lambda: td.TensorDataset(1 - Y, X, Y)
    mine.model = lambda _, k: Two(2, k)
    model, scores = trained(plan(model="custom", rounds=10), DATA, MODEL)
    assert scores.accuracy == 1
    assert model.predict((1 - Y, X)).tolist() == Y.tolist()


@pytest.mark.parametrize(
    ("make", "cause"),
    [
        (lambda i: X[i], "is Tensor"),
        (lambda i: {"x": X[i], "class": Y[i]}, "which key is the label"),
        (lambda i: (X[i, : 2 + (i < 70)], Y[i]), r"sample 70 \(from 0\) has float32 of shape"),
        (lambda i: (X[i] / (i != 9), Y[i]), r"sample 9 \(from 0\) is not finite"),
        (lambda i: (X[i], Y[i], Y[i]), "the model mlp takes one"),
        (lambda i: (X[i + 1], Y[i]), "cannot read a sample: IndexError"),
        (lambda i: (X[i], random.randrange(2)), "another label than before"),
        (lambda i: ("a text", Y[i]), "no input of numbers"),
    ],
)
def test_what_cannot_be_trained_on_is_one_line(mine, make, cause):
    mine.data = lambda: Items(make)
    with pytest.raises(UserError, match=cause):
        weights()


@pytest.mark.parametrize("model", ["mlp", "sklearn-sgd"])
def test_the_device_auto_is_a_gpu_where_there_is_one(mine, monkeypatch, model):
    assert prepare(plan(model=model), 0, data=DATA, device="auto")[0].samples == 85
    for gpus, wanted in ((0, "cpu"), (1, "cuda")):
        monkeypatch.setattr(torch.cuda, "is_available", lambda gpus=gpus: gpus > 0)
        assert resolved_device("auto") == wanted
