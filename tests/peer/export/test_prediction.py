"""Inputs for prediction are read as the training's were, or refused."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.partition import to_inputs
from peer.data.dataset.schema import Schema, Statistics
from peer.data.loading.loading import load_dataset
from peer.errors import UserError
from peer.export.model import load_model, predict_file
from tests.support.predicting import model_inputs, read_inputs

RNG = np.random.default_rng(0)


@pytest.fixture(autouse=True)
def _here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def card_of(data: Dataset) -> ModelCard:
    return ModelCard("mlp", None, 0, data.schema, data.left_out, statistics=data.statistics)


def refusal(x: Any, schema: Schema, statistics: Statistics | None = None) -> str:
    with pytest.raises(UserError) as caught:
        model_inputs(x, ModelCard("mlp", None, 0, schema, statistics=statistics))
    assert "\n" not in caught.value.message + caught.value.hint
    return f"{caught.value.message} | {caught.value.hint}"


@pytest.mark.parametrize(
    "x",
    [
        RNG.integers(256, size=(20, 7, 5, 3), dtype=np.uint8),
        RNG.integers(256, size=(20, 3, 7, 5), dtype=np.uint8),
        RNG.integers(256, size=(20, 7, 5), dtype=np.uint8),
        RNG.integers(256, size=(20, 7, 5, 1), dtype=np.uint8),
        RNG.integers(2, size=(20, 9), dtype=np.uint8),
        RNG.random((20, 7, 5, 3)),
        RNG.random((20, 4)).astype(np.float16),
        RNG.integers(65536, size=(20, 7, 5, 3)).astype(np.uint16),
        RNG.integers(-99, 99, size=(20, 4)),
        RNG.random((20, 4)) < 0.5,
    ],
    ids=lambda x: f"{x.dtype}-{x.shape[1:]}",
)
@pytest.mark.parametrize("options", ["", "#standardise=yes"])
def test_an_npz_file_is_read_as_in_training(x: np.ndarray[Any, Any], options: str) -> None:
    y = np.arange(20) % 2
    np.savez("four.npz", x_train=x, y_train=y, x_test=x, y_test=y)
    np.savez("x.npz", x=x)
    data = load_dataset(f"npz:four.npz{options}", seed=0)
    trained_on = to_inputs(data.test_x, data.scale)
    np.testing.assert_array_equal(read_inputs(Path("x.npz"), card_of(data)), trained_on)
    np.testing.assert_array_equal(read_inputs(Path("four.npz"), card_of(data)), trained_on)


def test_flat_rows_serve_images() -> None:
    schema = Schema(shape=(3, 2, 2), classes=2, colour="rgb", scale=1 / 255)
    x = RNG.integers(256, size=(5, 3, 2, 2), dtype=np.uint8)
    card = ModelCard("mlp", None, 0, schema)
    np.testing.assert_array_equal(model_inputs(x.reshape(5, 12), card), x * np.float32(1 / 255))


BYTES = Schema(shape=(4,), classes=2, scale=1 / 255)
PLAIN = Schema(shape=(4,), classes=2)


@pytest.mark.parametrize(
    ("x", "schema", "message"),
    [
        (np.zeros((3, 5)), PLAIN, "shape (5,) of one input, not (4,)"),
        (np.array([[1.0, 2, np.nan, 3], [0, 0, 0, 0]]), PLAIN, "input 0 (from 0) is not finite"),
        (np.array([["a"] * 4]), PLAIN, "type <U1"),
        (np.zeros((1, 4), complex), PLAIN, "type complex128"),
        (np.float32(3), PLAIN, "shape ()"),
        (np.zeros((2, 4), np.uint8), PLAIN, "bytes, which training scales"),
        (np.full((2, 4), 200.0), BYTES, "numbers from 200 to 200; the model's were bytes"),
        (np.full((2, 4), 256), BYTES, "numbers from 256 to 256; the model's were bytes"),
        (np.full((2, 4), -3), BYTES, "numbers from -3 to -3; the model's were bytes"),
        (np.array([[0, 1, 2, 9]]), Schema((4,), 9, text=True), "token ids from 0 to 8"),
        (np.zeros((1, 4)), Schema((4,), 9, text=True), "token ids from 0 to 8"),
        (np.zeros((1, 2, 2), int), Schema((4,), 9, text=True), "shape (2, 2) of one input"),
    ],
)
def test_what_would_mean_something_else_is_refused(x: Any, schema: Schema, message: str) -> None:
    assert message in refusal(x, schema)


def test_bytes_may_come_as_whole_numbers_or_scaled() -> None:
    card = ModelCard("mlp", None, 0, BYTES)
    whole = np.array([[0, 51, 255, 102]])
    wanted = (whole / 255).astype(np.float32)
    np.testing.assert_allclose(model_inputs(whole, card), wanted)
    np.testing.assert_allclose(model_inputs(wanted, card), wanted)
    assert model_inputs(np.empty((0, 4)), card).shape == (0, 4)


def test_one_hot_labels_and_booleans_are_read() -> None:
    x = RNG.random((30, 4))
    y = np.arange(30) % 2
    for kind in (np.uint8, np.int64, np.float64, bool):
        np.savez("hot.npz", x=x, y=np.eye(3, dtype=kind)[y])
        data = load_dataset("npz:hot.npz", seed=0)
        assert (data.classes, data.class_names) == (3, None), "a class that does not occur, too"
        plain = np.concatenate([data.train_y, data.test_y])
        assert np.bincount(plain).tolist() == [15, 15]
    np.savez("bool.npz", x=x, y=y == 1)
    assert load_dataset("npz:bool.npz", seed=0).classes == 2
    np.savez("hot.npz", x=x, y=np.eye(3)[y])
    assert load_dataset("npz:hot.npz", seed=0, class_names=("a", "b", "c")).classes == 3
    with pytest.raises(UserError, match="3 columns, but the plan has 5 classes"):
        load_dataset("npz:hot.npz", seed=0, classes=5)
    np.savez("two.npz", x=x, y=np.eye(3)[y] + np.eye(3)[2 - y])
    with pytest.raises(UserError, match=r"labels of shape \(30, 3\)"):
        load_dataset("npz:two.npz", seed=0)


def test_names_of_a_data_set_are_found_in_the_plans_list(tmp_path: Path) -> None:
    (tmp_path / "named_data_here.py").write_text(
        "import numpy as np\n"
        "from peer.data.dataset.dataset import Dataset\n"
        "x, y = np.ones((10, 2)), np.arange(10) % 2\n"
        "def data(): return Dataset(x, y, x[:2], y[:2], 2, (2,), ('a', 'b'))\n"
        "def wrong(): return Dataset(x, y + 5, x[:2], y[:2], 2, (2,), ('a', 'b'))\n"
    )
    data = load_dataset("named_data_here:data", seed=0, class_names=("b", "c", "a"))
    assert (data.classes, data.class_names) == (3, ("b", "c", "a"))
    assert data.train_y.tolist() == [2, 0] * 5
    with pytest.raises(UserError, match="the class 'b', which is not among the plan's"):
        load_dataset("named_data_here:data", seed=0, class_names=("a", "c"))
    with pytest.raises(UserError, match="whole numbers from 0 to 1"):
        load_dataset("named_data_here:wrong", seed=0, class_names=("b", "c", "a"))
    with pytest.raises(UserError, match="label 9 is not among 0 to 1"):
        load_dataset("digits", seed=0, class_names=("even", "odd"))
    names = ("zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine")
    assert load_dataset("digits", seed=0, class_names=names).class_names == names


def far_from_unit_scale(count: int) -> tuple[np.ndarray[Any, Any], np.ndarray[Any, Any]]:
    rng = np.random.default_rng(1)
    y = np.arange(count) % 2
    x = rng.normal(size=(count, 3)) * [1e5, 1e-3, 1] + [3e6, 0, 7]
    x[:, 1] += 2e-3 * y
    return x, y


def test_a_standardised_model_standardises_what_it_predicts_and_when_it_is_exported() -> None:
    import torch

    from peer import Plan, run

    x, y = far_from_unit_scale(400)
    np.savez("mine.npz", x=x, y=y)
    plan = Plan.model_validate(
        {"n": 2, "rounds": 3, "method": "random", "data": "own", "matching": {"l": 1, "k": 1}}
    )
    results = run(plan, data="npz:mine.npz#standardise=yes", state=Path("state"))
    assert results[0].scores.accuracy > 0.75
    lines = predict_file(results[0].state, Path("mine.npz"))
    assert np.mean([int(line) == label for line, label in zip(lines, y, strict=True)]) > 0.75
    predicted = results[0].predict(x)
    assert [str(p) for p in predicted] == lines
    model = load_model(results[0].state)
    assert model.card.statistics is not None
    assert model.checkpoint.schema == model.card.schema
    assert model.card.schema.standardised
    results[0].export("model.pt2")
    extra = {"card.json": ""}
    program = torch.export.load("model.pt2", extra_files=extra)
    assert json.loads(extra["card.json"])["schema"]["standardised"] is True
    logits = program.module()(torch.from_numpy(x.astype(np.float32)))
    np.testing.assert_array_equal(logits.argmax(1).numpy(), predicted)
