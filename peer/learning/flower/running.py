"""Imports and calls an app's code: without telemetry, seeded, and with errors in one line."""

from __future__ import annotations

import importlib
import os
import random
import secrets
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from operator import attrgetter
from pathlib import Path
from typing import Any, TypeVar

import numpy as np

from peer.base.flower_app import PROJECT, FlowerApp
from peer.base.rng import GLOBAL_RNG, generators_kept
from peer.base.user_code import user_code_errors, with_place
from peer.errors import UserError, install
from peer.wording import flag

Item = TypeVar("Item")

OLDEST = (1, 24)
"""The oldest release of Flower that the tests have run with."""
_TELEMETRY = ("flwr.common.telemetry", "flwr.supercore.telemetry", "flwr_datasets.common.telemetry")
_OWN_PACKAGES = ("peer", "bootstrap", "simulations", "panmesh")
_last_import: dict[str, set[str]] = {}
"""The folder of the last app, and the modules that were there before it was imported."""


def import_flower() -> None:
    """Import Flower with its telemetry off. Raises UserError if it is missing or too old."""
    os.environ["FLWR_TELEMETRY_ENABLED"] = "0"
    os.environ["FLWR_DISABLE_UPDATE_CHECK"] = "1"
    for name in sys.modules.keys() & _TELEMETRY:  # they have read the variable already
        vars(sys.modules[name])["FLWR_TELEMETRY_ENABLED"] = "0"
    try:
        import flwr
    except ImportError:
        raise UserError(
            flag("flower") + " needs flwr, which is not installed", install("flower")
        ) from None
    if tuple(map(int, flwr.__version__.split(".")[:2])) < OLDEST:
        raise UserError(f"flwr {flwr.__version__} is too old", install("flower"))
    # Newer releases make no message until their runtime has said who is sending.
    with suppress(ImportError):
        from flwr.supercore.task_identity import TaskIdentity

        TaskIdentity.run_id = TaskIdentity.node_id = TaskIdentity.task_id = 1


def import_app(app: FlowerApp) -> tuple[Any, Any]:
    """Import an app anew, and return its ServerApp and its ClientApp. Raises UserError.

    Apps keep their partitions in global variables, which would be wrong for the next run's number
    of peers. Modules that the user's program has imported before stay as they are.
    """
    _forget_last_app()
    _last_import[app.folder] = set(sys.modules)
    sys.path.insert(0, app.folder)
    importlib.invalidate_caches()
    found = []
    for component in ("serverapp", "clientapp"):
        module, _, attribute = app.component(component).partition(":")
        package = module.partition(".")[0]
        is_here = any(Path(app.folder, name).exists() for name in (package, f"{package}.py"))
        if is_here and package in sys.modules and not _is_in(package, app.folder):
            raise UserError(
                f"this program has imported another {package} than the Flower app's",
                "rename the app's package",
            )
        with app_errors(f"cannot import the {component} of {app.name}"):
            found.append(attrgetter(attribute)(importlib.import_module(module)))
    return found[0], found[1]


def _forget_last_app() -> None:
    if not _last_import:
        return
    folder, before = _last_import.popitem()
    new = sys.modules.keys() - before
    packages = {name for name in new if "." not in name and _is_in(name, folder)}
    packages.difference_update(_OWN_PACKAGES)
    for name in new:
        if name.partition(".")[0] in packages:
            del sys.modules[name]
    with suppress(ValueError):
        sys.path.remove(folder)


def _is_in(package: str, folder: str) -> bool:
    """Tell whether an imported package lies directly in a folder, and not in a .venv below it."""
    spec = getattr(sys.modules[package], "__spec__", None)
    places = [] if spec is None else spec.submodule_search_locations or [spec.origin]
    return any(Path(place).parent.resolve() == Path(folder) for place in places if _is_path(place))


def _is_path(place: str | None) -> bool:
    return place not in (None, "built-in", "frozen")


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
        elif isinstance(cause, KeyError):
            hint = "if that is a key of the node config, give " + flag("node_config", "KEY=VALUE")
        raise UserError(with_place(error), hint) from cause


@contextmanager
def seeded(number: int | None) -> Iterator[None]:
    """Seed the global generators for a block, by the system's entropy if `number` is None.

    It does not import torch. Only one thread is in such a block at a time.
    """
    with GLOBAL_RNG, generators_kept(), ExitStack() as stack:
        if "torch" in sys.modules:
            from peer.compute.seeding import seed_torch, torch_generators_kept

            stack.enter_context(torch_generators_kept())
            seed_torch(secrets.randbits(63) if number is None else number)
        np.random.seed(number)
        random.seed(number)
        yield


def repeatable(number: int, work: Callable[[], Item]) -> Item:
    """Return what `work` gives when seeded, even if it is the first to import torch."""
    had_torch = "torch" in sys.modules
    with seeded(number):
        found = work()
    if had_torch or (torch := sys.modules.get("torch")) is None:
        return found
    unused = torch.Generator().manual_seed(torch.initial_seed()).get_state()
    return found if torch.equal(unused, torch.get_rng_state()) else repeatable(number, work)
