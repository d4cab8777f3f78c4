"""The generators that a DataLoader has of its own, beside the global ones that panmesh seeds."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch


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
