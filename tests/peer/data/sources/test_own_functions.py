"""What functions of a person's own may return as data, and what ends in one line."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
import torch
from scipy.sparse import csr_matrix

from peer.data.dataset.dataset import Dataset
from peer.data.loading.loading import load_dataset
from peer.errors import UserError

X = np.arange(160, dtype=np.float32).reshape(40, 4)
Y = np.arange(40) % 2


def load(monkeypatch: pytest.MonkeyPatch, *parts: Any) -> Dataset:
    def returned() -> Any:
        return parts

    monkeypatch.setitem(globals(), "returned", returned)
    return load_dataset(f"{__name__}:returned", seed=1)


@pytest.mark.parametrize(
    "x",
    [
        torch.tensor(X, requires_grad=True),
        torch.tensor(X).bfloat16().float(),
        torch.tensor(X, dtype=torch.float64),
        torch.tensor(X).to_sparse(),
        [torch.tensor(row, requires_grad=True) for row in X],
        X.tolist(),
        csr_matrix(X),
        np.ma.masked_array(X, mask=False),
    ],
    ids=["gradient", "half", "double", "sparse-tensor", "tensors", "lists", "sparse", "unmasked"],
)
def test_tensors_and_lists_are_read_as_arrays(x: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = load(monkeypatch, X, Y)
    found = load(monkeypatch, x, torch.tensor(Y))
    assert found.train_x.dtype == np.float32
    np.testing.assert_allclose(found.train_x, expected.train_x, rtol=0.01)
    assert np.array_equal(found.train_y, expected.train_y)


def test_bfloat16_is_read(monkeypatch: pytest.MonkeyPatch) -> None:
    found = load(monkeypatch, torch.tensor(X).bfloat16(), Y)
    assert found.train_x.shape == (32, 4)


@pytest.mark.parametrize(
    ("x", "message", "hint"),
    [
        ([[1.0], [1.0, 2.0]], "x is no array: ValueError", "one shape"),
        ([torch.zeros(1), torch.zeros(2)], "x is no array: ValueError", "one shape"),
        (np.ma.masked_less(X, 3), "x has masked values", "fill"),
        (X + 1j, "not numbers", ""),
        (np.array([[1.0], [1.0, 2.0]], dtype=object), "no samples with features|not numbers", ""),
        (torch.zeros(40, 4, device="meta"), "x is no array", "numpy arrays"),
        ("a text", "no samples", ""),
    ],
)
def test_what_is_no_array_is_refused_in_one_line(
    x: Any, message: str, hint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(UserError, match=message) as refused:
        load(monkeypatch, x, np.arange(len(x)) % 2)
    assert hint in refused.value.hint
    assert "\n" not in str(refused.value)


def leaves() -> Any:
    raise SystemExit(3)


def fails() -> Any:
    raise RuntimeError("first line\nsecond line")


@pytest.mark.parametrize(
    ("name", "message"),
    [("leaves", "failed: SystemExit: 3$"), ("fails", "failed: RuntimeError: first line$")],
)
def test_a_function_that_fails_is_one_line(name: str, message: str) -> None:
    with pytest.raises(UserError, match=message):
        load_dataset(f"{__name__}:{name}", seed=1)
