"""Random numbers for differential privacy, which the plan's seed must not tell."""

from __future__ import annotations

import os
from collections.abc import Callable

import numpy as np
import numpy.typing as npt

from peer.base.rng import Purpose, generator

Uniform = Callable[[int], npt.NDArray[np.float64]]
"""Draws so many numbers, uniform in the open interval (0, 1)."""

_BITS = 52


def system_uniform(size: int) -> npt.NDArray[np.float64]:
    """Draw from the operating system's cryptographic generator."""
    bits = np.frombuffer(os.urandom(8 * size), dtype=np.uint64) >> np.uint64(64 - _BITS)
    return _between_0_and_1(bits)


def repeatable_uniform(seed: int, index: int, t: int) -> Uniform:
    """Return the draws of peer `index` in step t of an experiment, in which nothing is private."""
    rng = generator(seed, Purpose.PRIVACY, index=index, t=t)
    return lambda size: _between_0_and_1(rng.integers(1 << _BITS, size=size, dtype=np.uint64))


def _between_0_and_1(bits: npt.NDArray[np.uint64]) -> npt.NDArray[np.float64]:
    return (bits.astype(np.float64) + 0.5) * 2.0**-_BITS


def normal(uniform: Uniform, size: int) -> npt.NDArray[np.float64]:
    """Return so many independent standard normal numbers, by inversion."""
    from scipy.special import ndtri

    return np.asarray(ndtri(uniform(size)))
