"""Seeds the global generators for code that need not use torch, and may seed them by itself.

Unlike `seeding.py`, it does not import torch.
"""

from __future__ import annotations

import random
import secrets
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

import numpy as np

from peer.base.imports import on_import
from peer.base.rng import GLOBAL_RNG, generators_kept

Generators = dict[str, Any]
"""States of global generators, by the name of their library."""


@contextmanager
def seeded(number: int | None, own: Generators | None = None) -> Iterator[None]:
    """Do `seed_generators` for a block. Only one thread is in such a block at a time."""
    with GLOBAL_RNG, generators_kept(), ExitStack() as stack:
        if "torch" in sys.modules:
            from peer.compute.seeding import torch_generators_kept

            stack.enter_context(torch_generators_kept())
        stack.enter_context(seed_generators(number, own or {}))
        yield


@contextmanager
def seed_generators(number: int | None, own: Generators) -> Iterator[None]:
    """Seed the global generators, by the system's entropy if `number` is None.

    Those in `own` get these states instead. Torch's is seeded once the code imports it.
    """

    def seed_torch(torch: Any) -> None:
        from peer.compute import seeding

        seeding.seed_torch(secrets.randbits(63) if number is None else number)
        if "torch" in own:
            torch.set_rng_state(torch.frombuffer(bytearray(own["torch"]), dtype=torch.uint8))

    np.random.seed(number)
    random.seed(number)
    if "random" in own:
        random.setstate(own["random"])
    if "numpy" in own:
        np.random.set_state(own["numpy"])
    with on_import("torch", seed_torch):
        yield


def seeded_rng(default_rng: Callable[..., Any], seed: Any = None) -> Any:
    """Stand in for `default_rng`: all peers must draw the same initial weights, also from a
    generator without a seed."""
    return default_rng(np.random.randint(2**31) if seed is None else seed)


def generator_states() -> Generators:
    """Return the present states, in forms that can be compared."""
    state: Any = np.random.get_state()
    found = {"random": random.getstate(), "numpy": (state[0], state[1].tolist(), *state[2:])}
    if "torch" in sys.modules:
        found["torch"] = sys.modules["torch"].get_rng_state().numpy().tobytes()
    return found


@contextmanager
def noted_seeding(number: int) -> Iterator[Callable[[], Generators]]:
    """Seed the generators for a block, and yield what gives the states of those that the code has
    seeded anew since then."""
    names = set()

    def noting(name: str, real: Callable[..., None]) -> Callable[..., None]:
        def seed(*given: Any, **named: Any) -> None:
            if any(value is not None for value in (*given, *named.values())):
                names.add(name)
            real(*given, **named)

        return seed

    def own_generators() -> Generators:
        if "torch" in sys.modules and sys.modules["torch"].initial_seed() != number:
            names.add("torch")
        return {name: state for name, state in generator_states().items() if name in names}

    with (
        seeded(number),
        patch.object(random, "seed", noting("random", random.seed)),
        patch.object(np.random, "seed", noting("numpy", np.random.seed)),
    ):
        yield own_generators
