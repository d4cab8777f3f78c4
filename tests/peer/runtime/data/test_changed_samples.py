"""A stored model reads arrays, images, texts and Datasets that have changed."""

from pathlib import Path

import numpy as np
import pytest
import torch
from PIL import Image
from torch import nn

from peer.base.sources import Sources
from peer.data.loading.loading import read_data
from peer.errors import UserError
from peer.learning.build import prepare
from peer.learning.from_samples import card_of
from peer.plan import Plan

MODELS = {
    "built in": None,
    "any width": lambda shape, outputs: nn.Linear(shape[0], outputs),
    "fixed width": lambda: nn.Linear(2, 2),
    "ignores the width": lambda shape, outputs: nn.Linear(2, 2),
    "one logit": lambda: nn.Linear(2, 1),
}


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def read(data, model=None, card=None, **keys):
    """Return what a device makes of some data: these as read, their data set, and its card."""
    keys = {"model": "custom" if model else "mlp", "until": "open"} | keys
    plan = Plan(n=2, data="own", **keys)
    sources = Sources(data, model)
    local = read_data(sources.texts.data, plan, card=card, sources=sources, is_new=card is None)
    dataset = local.dataset()
    prepare(plan, 0, sources=sources, dataset=dataset)
    return local, dataset, card_of(plan, dataset, sources)


def arrays(labels, each=10):
    """The first input of a sample is the place of its label among the `labels`."""
    places = np.arange(len(labels)).repeat(each)
    x = np.stack([places, np.arange(len(places)) / 100], axis=1).astype(np.float32)
    return x, np.array(labels)[places]


def assert_first_two(dataset, count):
    x = np.concatenate([dataset.train_x, dataset.test_x])
    y = np.concatenate([dataset.train_y, dataset.test_y])
    assert y.tolist() == x[:, 0].tolist()
    assert np.bincount(y).tolist() == [count, count]


@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize(
    ("labels", "keys"),
    [
        ((0, 1, 2), {}),
        (("bee", "cat", "ant"), {}),
        ((0, 1, 2), {"classes": 2}),
        ((0, 1, 2), {"class_names": ("b", "a")}),
        (("cat", "bee", "ant"), {"class_names": ("cat", "bee")}),
    ],
)
def test_a_new_class_is_left_out(model, labels, keys):
    *_, card = read(arrays(labels[:2]), MODELS[model], **keys)
    local, dataset, _ = read(arrays(labels, 15), MODELS[model], card, **keys)
    assert dataset.schema == card.schema
    assert_first_two(dataset, 15)
    assert local.classes.unknown(dataset) == {str(labels[2]): 15}
    is_fixed = model not in ("built in", "any width")
    assert ("the module needs 3 outputs" in local.classes.remedy(dataset)) == is_fixed


class Folders(torch.utils.data.Dataset):
    """Numbers its classes in sorted order, as ImageFolder does."""

    def __init__(self, labels):
        self.x, self.y = arrays(labels)
        self.classes = sorted(labels)

    def __len__(self):
        return len(self.y)

    def __getitem__(self, number):
        return self.x[number], self.classes.index(self.y[number])


@pytest.mark.parametrize("model", ["built in", "any width", "fixed width"])
@pytest.mark.parametrize("labels", [("bee", "cat", "ant"), ("0", "1", "02")])
def test_a_dataset_may_number_its_classes_anew(model, labels):
    *_, card = read(Folders(labels[:2]), MODELS[model])
    assert_first_two(read(Folders(labels), MODELS[model], card)[1], 10)


def test_a_run_that_ends_still_refuses_a_narrow_module_at_its_first_start():
    with pytest.raises(UserError, match="the model has 2 outputs"):
        read(arrays((0, 1, 2)), MODELS["fixed width"], until=None)


def test_data_without_any_known_class_are_refused():
    *_, card = read(arrays(("bee", "cat")))
    with pytest.raises(UserError, match="lack dog, eel, so no sample is left"):
        read(arrays(("dog", "eel")), card=card)


def test_new_images_get_the_stored_size_colour_and_classes():
    def add(name, mode, size, shades):
        Path("f", name).mkdir(parents=True)
        for shade in shades:
            Image.new(mode, (size, size + 1), shade).save(f"f/{name}/{shade}.png")

    add("bee", "L", 4, range(5))
    add("cat", "L", 4, range(100, 105))
    *_, card = read("images:f")
    add("ant", "RGB", 6, range(200, 205))
    add("empty", "L", 4, ())
    _, dataset, _ = read("images:f", card=card)
    assert dataset.schema == card.schema
    assert (dataset.train_x[:, 0, 0, 0] // 100).tolist() == dataset.train_y.tolist()
    assert len(dataset.train_y) + len(dataset.test_y) == 10


def test_new_text_keeps_the_stored_vocabulary():
    plan = Plan(n=2, model="lstm")
    Path("t.txt").write_text("a b a c\n" * 5)
    card = card_of(plan, read_data("text:t.txt#window=2", plan).dataset(), Sources())
    Path("t.txt").write_text("a b a c\n" * 5 + "c c new c\n" * 5)
    dataset = read_data("text:t.txt#window=2", plan, card=card).dataset()
    assert dataset.class_names == ("<unk>", "a", "b", "c")
    assert len(dataset.train_y) + len(dataset.test_y) == 15


@pytest.mark.parametrize(
    ("first", "shape"),
    [(lambda: nn.Conv1d(3, 2, 8), (3, 8)), (lambda: nn.Conv2d(1, 2, (3, 8)), (1, 3, 8))],
)
def test_a_module_gets_the_stored_shape_unless_it_needs_a_channel(first, shape):
    np.savez("s.npz", x=np.random.default_rng(0).random((20, 3, 8)), y=np.arange(20) % 2)
    assert read("npz:s.npz", lambda: nn.Sequential(first(), nn.Flatten()))[1].shape == shape
