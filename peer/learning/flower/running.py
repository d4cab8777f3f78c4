"""Calls an app's code: without telemetry, seeded, and with errors in one line."""

from __future__ import annotations

import os
import random
import secrets
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, TypeVar

import numpy as np

from peer.base.flower_app import PROJECT
from peer.base.rng import GLOBAL_RNG, generators_kept
from peer.base.user_code import user_code_errors, with_place
from peer.errors import UserError, install
from peer.learning.flower import private_names
from peer.wording import flag

Item = TypeVar("Item")
Generators = dict[str, Any]
"""States of global generators, by the name of their library."""

OLDEST = (1, 24)
"""The oldest release of Flower that the tests have run with."""


def import_flower() -> None:
    """Import Flower with its telemetry off. Raises UserError if it is missing or too old."""
    os.environ["FLWR_TELEMETRY_ENABLED"] = "0"
    os.environ["FLWR_DISABLE_UPDATE_CHECK"] = "1"
    private_names.turn_telemetry_off()
    try:
        import flwr
    except ImportError:
        raise UserError(
            flag("flower") + " needs flwr, which is not installed", install("flower")
        ) from None
    if tuple(map(int, flwr.__version__.split(".")[:2])) < OLDEST:
        raise UserError(f"flwr {flwr.__version__} is too old", install("flower"))
    private_names.name_the_sender()


@contextmanager
def app_errors(what: str) -> Iterator[None]:
    """Turn whatever the app raises into a UserError that has its file and line."""
    try:
        with user_code_errors(what):
            yield
    except UserError as error:
        cause = error.__cause__
        if cause is None or error.hint:
            raise
        hint = "mend the app, or its " + flag("run_config")
        if isinstance(cause, ImportError):
            hint = f"install what the app's {PROJECT} lists under dependencies"
            if (cause.name or "").startswith("flwr."):
                hint = "install the release of flwr that the app is written for"
        elif isinstance(cause, KeyError):
            hint = "if that is a key of the node config, give " + flag("node_config", "KEY=VALUE")
        raise UserError(with_place(error), hint) from cause


@contextmanager
def seeded(number: int | None, own: Generators | None = None) -> Iterator[None]:
    """Seed the global generators for a block, by the system's entropy if `number` is None.

    Those in `own` get these states instead. It does not import torch. Only one thread is in such a
    block at a time.
    """
    with GLOBAL_RNG, generators_kept(), ExitStack() as stack:
        if "torch" in sys.modules:
            from peer.compute.seeding import seed_torch, torch_generators_kept

            stack.enter_context(torch_generators_kept())
            seed_torch(secrets.randbits(63) if number is None else number)
        np.random.seed(number)
        random.seed(number)
        own = own or {}
        if "random" in own:
            random.setstate(own["random"])
        if "numpy" in own:
            np.random.set_state(own["numpy"])
        if "torch" in own:
            torch = sys.modules["torch"]
            torch.set_rng_state(torch.frombuffer(bytearray(own["torch"]), dtype=torch.uint8))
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


def repeatable(number: int, own: Generators, work: Callable[[], Item]) -> Item:
    """Return what `work` gives when seeded, even if it is the first to import torch."""
    had_torch = "torch" in sys.modules
    with seeded(number, own):
        found = work()
    if had_torch or (torch := sys.modules.get("torch")) is None:
        return found
    unused = torch.Generator().manual_seed(torch.initial_seed()).get_state()
    return found if torch.equal(unused, torch.get_rng_state()) else repeatable(number, own, work)
