"""The digest of a module's frozen tensors, which peers compare since these never travel."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence

from torch import Tensor

_BLOCK = 1 << 18


def tensor_digest(name: str, tensor: Tensor) -> str:
    """Return 64 hex digits of a tensor's name, shape and values as float32."""
    sha = hashlib.sha256(json.dumps([name, tensor.shape]).encode())
    values = tensor.detach().reshape(-1)
    for start in range(0, len(values), _BLOCK):  # a base of 16 bits is never widened as a whole
        part = values[start : start + _BLOCK].float().contiguous().numpy(force=True)
        sha.update(part.astype("<f4", copy=False).data)
    return sha.hexdigest()


def joint_digest(digests: Sequence[str]) -> str:
    """Return 32 hex digits of some `tensor_digest`s; empty without any."""
    return hashlib.sha256("".join(digests).encode()).hexdigest()[:32] if digests else ""
