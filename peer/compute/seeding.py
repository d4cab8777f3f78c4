"""Seeds the global generators that a user's code may draw from: torch's, numpy's and Python's."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch

from peer.base.rng import GLOBAL_RNG, generators_kept


@contextmanager
def seeded(number: int) -> Iterator[None]:
    """Seed the generators for a block, and give them their state back after it.

    Only one thread is in such a block at a time, which a Dataset that seeks in a file needs, too.
    """
    with GLOBAL_RNG, torch_generators_kept(), generators_kept():
        reseed(number)
        yield


def reseed(number: int) -> None:
    """Seed the generators anew, within `seeded`."""
    seed_torch(number)
    np.random.seed(number)
    random.seed(number)


def next_draws() -> tuple[float, ...]:
    """Return a number of each generator, which tells whether anybody has drawn from it."""
    return float(torch.rand((), dtype=torch.float64)), np.random.random(), random.random()


@contextmanager
def torch_generators_kept() -> Iterator[None]:
    """Put back, at the end, every generator that `seed_torch` seeds. Hold `GLOBAL_RNG`."""
    on_cpu = torch.get_rng_state()
    on_gpus = torch.cuda.get_rng_state_all() if _can_draw_on_gpus() else []
    on_mps = torch.mps.get_rng_state() if torch.backends.mps.is_available() else None
    try:
        yield
    finally:
        torch.set_rng_state(on_cpu)
        torch.cuda.set_rng_state_all(on_gpus)
        if on_mps is not None:
            torch.mps.set_rng_state(on_mps)


def seed_torch(number: int) -> None:
    """Seed the CPU and the GPUs, within `torch_generators_kept`.

    A user's code may draw on a GPU whatever our device is. `torch.manual_seed` would also seed
    other accelerators, and spend milliseconds on absent ones.
    """
    torch.default_generator.manual_seed(number)
    if _can_draw_on_gpus():
        torch.cuda.manual_seed_all(number)
    if torch.backends.mps.is_available():
        torch.mps.manual_seed(number)


def _can_draw_on_gpus() -> bool:
    if not torch.cuda.is_available():
        return False
    try:
        torch.cuda.init()  # type: ignore[no-untyped-call]
    except RuntimeError:  # this is a fork of a process that has used CUDA
        return False
    return True


@contextmanager
def generators_left(loader: Any) -> Iterator[list[torch.Generator]]:
    """Yield the generators of a loader and its samplers, and give them their states back after the
    block. Otherwise a network's batches would depend on who else has used the loader."""
    batcher = getattr(loader, "batch_sampler", None)
    owners = (loader, getattr(loader, "sampler", None), batcher, getattr(batcher, "sampler", None))
    found = (getattr(owner, "generator", None) for owner in owners)
    generators = {id(own): own for own in found if isinstance(own, torch.Generator)}
    generators.pop(id(torch.default_generator), None)
    before = [generator.get_state() for generator in generators.values()]
    try:
        yield [*generators.values()]
    finally:
        for generator, state in zip(generators.values(), before, strict=True):
            generator.set_state(state)
