"""Products are the same by either library."""

from __future__ import annotations

import pytest
import torch

from simulations.engine import products


@pytest.fixture(params=["mkl", "onednn"], autouse=True)
def _library(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Either at every size, and on every processor whose torch has it."""
    one_dnn = getattr(torch.ops.mkldnn, "_linear_pointwise", None)
    monkeypatch.setattr(products, "_LINEAR", one_dnn if request.param == "onednn" else None)
    monkeypatch.setattr(products, "_LARGE", 1)


def draws(*shapes: tuple[int, ...]) -> list[torch.Tensor]:
    """Views into wider rows, as the tensors of a chunk's models are."""
    rng = torch.Generator().manual_seed(0)
    rows = [torch.randn(c, 7 + torch.Size(rest).numel(), generator=rng) for c, *rest in shapes]
    return [own[:, 3:-4].view(shape) for own, shape in zip(rows, shapes, strict=True)]


@pytest.mark.parametrize(("m", "inputs", "outputs"), [(50, 33, 20), (1, 5, 1), (4, 1, 3)])
def test_linear(m: int, inputs: int, outputs: int) -> None:
    x, w, b, t = draws((3, m, inputs), (3, outputs, inputs), (3, outputs), (3, inputs, outputs))
    torch.testing.assert_close(products.linear(x, w, b), x @ w.mT + b[:, None])
    torch.testing.assert_close(products.linear(x[:1].expand_as(x), t.mT), x[:1] @ t)


@pytest.mark.parametrize("beta", [0.0, 0.9])
@pytest.mark.parametrize(("m", "p", "q"), [(50, 20, 33), (1, 4, 3), (5, 1, 1)])
def test_add_outer(beta: float, m: int, p: int, q: int) -> None:
    total, left, right = draws((3, p, q), (3, m, p), (3, m, q))
    expected = beta * total + left.mT @ right
    if not beta:
        total.fill_(torch.nan)
    products.add_outer(total, left, right, beta=beta)
    torch.testing.assert_close(total, expected)
