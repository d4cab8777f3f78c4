"""Matrix products of c clients, by the library that is faster at them.

torch gives float32 products to MKL, which leaves the AVX-512 of AMD's processors unused. oneDNN,
which torch has for convolutions, uses it, and is twice as fast there. The choice depends on the
processor and the shapes alone, never on a timing, so that a run repeats bit by bit.
"""

from __future__ import annotations

import torch
from torch import Tensor

_LARGE = 1 << 21
"""Multiplications of one client's product from which on a call of its own pays (measured)."""
_HAS_AVX512 = torch.backends.cpu.get_cpu_capability() == "AVX512"
_LINEAR = getattr(torch.ops.mkldnn, "_linear_pointwise", None) if _HAS_AVX512 else None
"""x W^T + b by oneDNN, as torch's compiler calls it; not every build has it."""


def linear(x: Tensor, weight: Tensor, bias: Tensor | None = None) -> Tensor:
    """Return x W^T + b [c, m, out] of x [c, m, in], W [c, out, in] and b [c, out]."""
    if _by_one_dnn(x, weight):
        biases = [None] * len(x) if bias is None else bias
        return torch.stack([*map(_one, x, weight, biases)])
    if bias is None:
        return torch.bmm(x, weight.mT)
    return torch.baddbmm(bias.unsqueeze(1), x, weight.mT)


def add_outer(total: Tensor, left: Tensor, right: Tensor, *, beta: float) -> None:
    """total <- beta total + left^T right, of total [c, p, q], left [c, m, p] and right [c, m, q].

    With beta = 0, what `total` held is ignored, also NaN.
    """
    if not _by_one_dnn(left.mT, right.mT):
        total.baddbmm_(left.mT, right, beta=beta)
        return
    for own, a, b in zip(total, left.mT, right.mT, strict=True):
        if beta:
            torch.add(_one(a, b), own, alpha=beta, out=own)
        else:
            own.copy_(_one(a, b))


def _by_one_dnn(x: Tensor, weight: Tensor) -> bool:
    large = x.shape[1] * weight.shape[1] * weight.shape[2] >= _LARGE
    return large and _LINEAR is not None and x.is_cpu and x.dtype is torch.float32


def _one(x: Tensor, weight: Tensor, bias: Tensor | None = None) -> Tensor:
    assert _LINEAR is not None
    product: Tensor = _LINEAR.default(x, weight, bias, "none", [], "")
    return product
