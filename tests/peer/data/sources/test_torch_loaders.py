"""What panmesh may assume of a user's DataLoader, and the names of a Dataset's classes."""

import sys
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch.nn.utils.rnn import pad_sequence
from torch.utils import data as td

from panmesh import Plan
from peer.data.loading.loading import read_data
from peer.errors import UserError
from peer.learning.build import prepare

X = torch.randn(120, 8, generator=torch.Generator().manual_seed(0))
Y = (X[:, 0] > 0).long()
PAIRS = td.TensorDataset(X, Y)


def plan(**keys):
    return Plan.model_validate({"n": 2, "data": "own", "model": "custom"} | keys)


@pytest.fixture
def read(monkeypatch):
    """Returns the data set that a user's function gives."""

    def read(given, options="", card=None, **keys):
        monkeypatch.setitem(sys.modules, "mine", SimpleNamespace(data=lambda: given))
        return read_data(f"mine:data{options}", plan(**keys), card=card).dataset(quiet=True)

    return read


class Stream(td.IterableDataset):
    """Can be read once only."""

    def __init__(self, items):
        self.items = iter(items)

    def __iter__(self):
        return self.items


class Divided(td.IterableDataset):
    def __iter__(self):
        worker = td.get_worker_info()
        return zip(X[worker.id :: 2], Y[worker.id :: 2], strict=True)


def inputs_of(data):
    x = np.concatenate([data.train_x, data.test_x])
    return x[np.argsort(x[:, 0])]


def collating(inputs):
    def collate(items):
        return inputs([x for x, _ in items]), torch.stack([y for _, y in items])

    return collate


def standardised(parts):
    x = torch.stack(parts)
    return (x - x.mean(dim=0)) / (x.std(dim=0, correction=0) + 1e-6)


@pytest.mark.parametrize("source", [lambda: PAIRS, lambda: Stream(PAIRS)], ids=["rows", "stream"])
@pytest.mark.parametrize(
    ("inputs", "cause"),
    [
        (pad_sequence, r"the input 0 the shape \(8, 1\), whose axis 0 is not the batch"),
        (torch.cat, "axis 0 is not the batch"),
        (lambda parts: torch.stack(parts).squeeze(), "axis 0 is not the batch"),
        (standardised, "other values alone than in a pair"),
        (lambda parts: torch.stack(parts) / torch.stack(parts).abs().max(), "other values alone"),
    ],
)
def test_a_collate_fn_that_does_not_keep_samples_apart_is_refused(read, source, inputs, cause):
    with pytest.raises(UserError, match=cause):
        read(td.DataLoader(source(), 8, collate_fn=collating(inputs)))


def sorting(items):
    return td.default_collate(sorted(items, key=lambda item: float(item[0][0])))


def changing(items):
    return td.default_collate([(item.pop("x").add_(1) - 1, item.pop("y")) for item in items])


@pytest.mark.parametrize(
    "loader",
    [
        lambda: td.DataLoader(PAIRS, 8, collate_fn=sorting),
        lambda: td.DataLoader(Stream(PAIRS), 7, collate_fn=sorting, drop_last=True),
        lambda: td.DataLoader(
            Stream({"x": x.clone(), "y": y} for x, y in PAIRS), 8, collate_fn=changing
        ),
        lambda: td.DataLoader(Stream(PAIRS), 8, num_workers=2),
        lambda: td.DataLoader(Stream(PAIRS), None, num_workers=2),
        lambda: td.DataLoader(Divided(), 8, num_workers=2),
        lambda: td.DataLoader(td.TensorDataset(X, Y[:, None]), None),
        lambda: td.DataLoader(td.TensorDataset(X, torch.eye(8)[Y]), None),
        lambda: td.DataLoader(Stream(zip(X.split(7), Y.split(7), strict=True)), None),
        lambda: td.DataLoader(PAIRS, None, sampler=td.BatchSampler(range(120), 7, False)),
    ],
)
def test_every_sample_of_a_loader_is_read_once_and_whole(read, loader):
    np.testing.assert_allclose(inputs_of(read(loader())), X[X[:, 0].argsort()], atol=1e-6)


def test_a_worker_init_fn_that_is_not_run_is_warned_of(read, caplog):
    read(td.DataLoader(Stream(PAIRS), 8, num_workers=2, worker_init_fn=print))
    assert "is read without workers and their worker_init_fn" in caplog.text


@pytest.mark.parametrize("side", ["left", "right"])
def test_padding_and_random_changes_in_collate_fn_are_no_fault(read, side):
    def collate(items):
        ids = pad_sequence([x for x, _ in items], batch_first=True, padding_side=side)
        return {"ids": ids, "attention_mask": ids > 0, "y": torch.stack([y for _, y in items])}

    texts = [(torch.arange(1 + i, 3 + i + i % 7), Y[i]) for i in range(120)]
    assert len(read(td.DataLoader(texts, 8, collate_fn=collate)).fields) == 2
    noisy = collating(lambda parts: torch.stack(parts) + torch.randn(len(parts), 8))
    assert read(td.DataLoader(PAIRS, 8, collate_fn=noisy)).shape == (8,)


VALUES = {"blight": 1, "healthy": 2, "rust": 3, "2": 2, "10": 10}


class Folders(td.Dataset):
    """Numbers its classes as torchvision's ImageFolder does; an input tells its class."""

    def __init__(self, *classes, target_transform=None):
        self.classes, self.target_transform = list(classes), target_transform
        self.class_to_idx = {name: number for number, name in enumerate(classes)}
        self.targets = [i % len(classes) for i in range(60)]

    def __len__(self):
        return 60

    def __getitem__(self, i):
        x = torch.tensor([VALUES[self.classes[self.targets[i]]], float(X[i, 0])])
        return x, (self.target_transform or int)(self.targets[i])


class Transformed(td.Dataset):
    def __init__(self, subset):
        self.subset = subset

    def __len__(self):
        return len(self.subset)

    def __getitem__(self, i):
        return self.subset[i]


def numbers_of(data):
    pairs = ((data.train_x, data.train_y), (data.test_x, data.test_y))
    return {(int(x[0]), int(y)) for xs, ys in pairs for x, y in zip(xs, ys, strict=True)}


@pytest.mark.parametrize(
    "wrap",
    [
        lambda own: own,
        lambda own: td.DataLoader(td.Subset(own, range(5, 60)), 8, shuffle=True),
        lambda own: [*map(Transformed, td.random_split(own, [40, 20]))],
        lambda own: td.Subset(own, range(30)) + td.Subset(own, range(30, 60)),
    ],
)
def test_a_class_has_one_number_at_all_peers(read, wrap):
    north, south = wrap(Folders("blight", "healthy")), wrap(Folders("healthy", "rust"))
    assert read(north).schema.class_names == ("blight", "healthy")
    assert read(north).schema != read(south).schema
    names = ["blight", "healthy", "rust"]
    assert numbers_of(read(north, class_names=names)) == {(1, 0), (2, 1)}
    assert numbers_of(read(south, class_names=names)) == {(2, 1), (3, 2)}


def test_folders_for_training_and_testing_may_differ_and_may_be_numbers(read):
    data = read((Folders("blight", "healthy", "rust"), Folders("healthy", "rust")))
    assert numbers_of(data) == {(1, 0), (2, 1), (3, 2)}
    assert numbers_of(read(Folders("10", "2"))) == {(2, 2), (10, 10)}
    with pytest.raises(UserError, match="'rust' is not among the plan's class_names"):
        read(Folders("healthy", "rust"), class_names=["blight", "healthy"])


def test_numbers_that_a_user_chose_stay(read, caplog):
    assert numbers_of(read(Folders("rust", "blight"))) == {(3, 0), (1, 1)}
    assert numbers_of(read(Folders("rust", "blight"), class_names=["r", "b"])) == {(3, 0), (1, 1)}
    assert read(Folders("rust", "blight", target_transform=torch.tensor)).class_names
    merged = read(Folders("blight", "healthy", "rust", target_transform=lambda y: int(y == 1)))
    assert (merged.classes, merged.class_names) == (2, None)
    assert "not places among the Dataset's classes" in caplog.text


def test_a_stored_model_keeps_the_numbers_that_it_learned(read):
    south = Folders("healthy", "rust")
    numbered = read(Folders("healthy", "rust", target_transform=lambda y: 1 - y))
    card = prepare(plan(model="mlp"), 0, data="mine:data", dataset=numbered)[1]
    assert card.schema.class_names is None
    assert read(south, card=card).schema == numbered.schema
    plain = replace(card, has_plain_split=True)
    assert numbers_of(read(Folders("10", "2"), card=plain)) == {(10, 0), (2, 1)}
