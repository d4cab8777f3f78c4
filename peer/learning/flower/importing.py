"""Imports an app's ClientApp and ServerApp, and finds out which generators it seeds by itself."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp

from peer.base.flower_app import FlowerApp, FlowerScript
from peer.base.flower_files import imported_names, joined
from peer.base.flower_script import MAIN
from peer.base.logs import warn_once
from peer.base.name_clash import refuse_if_hidden
from peer.base.pickling import pickled, unpickled
from peer.base.user_code import first_line, is_users_module
from peer.compute.global_generators import Generators, noted_seeding, seeded
from peer.errors import UserError
from peer.learning.flower.running import app_errors
from peer.learning.flower.scripts import Parts, ScriptFacts

_OWN_PACKAGES = ("peer", "bootstrap", "simulations", "panmesh")
_last_import: list[tuple[list[str], set[str]]] = []
"""The places of the last app, and the modules that were there before it was imported."""
_imported_here: set[str] = set()
_last_client: dict[tuple[FlowerApp, bytes], ClientApp] = {}
"""The last ClientApp by its app and code, for when its module cannot run again."""


class Component(NamedTuple):
    """A ServerApp or a ClientApp, with the generators that its import has seeded."""

    app: Any
    generators: Generators


class WholeApp(NamedTuple):
    """Both parts of an app, and what its run has shown if it is a `script`."""

    server: Component
    client: Component
    script: ScriptFacts | None


def import_app(app: FlowerApp, seed: int) -> WholeApp:
    """Import an app anew. What it draws meanwhile follows the `seed`. Raises UserError."""
    _begin_anew(app)
    with noted_seeding(seed) as own_generators:
        if isinstance(app, FlowerScript):
            parts = Parts(app)
            generators = own_generators()
            server = Component(parts.server(), generators)
            return WholeApp(server, Component(parts.client, generators), parts.facts)
        server = Component(_component(app, ServerApp), own_generators())
        return WholeApp(server, Component(_component(app, ClientApp), own_generators()), None)


def import_client(app: FlowerApp, seed: int) -> ClientApp:
    """Import only the ClientApp anew, as a node of Flower does. Raises UserError."""
    forgotten = _begin_anew(app)
    before = set(sys.modules)
    key = app.stored, app.code
    try:
        with seeded(seed):
            if isinstance(app, FlowerScript):
                client = Parts(app).client
            else:
                client = _component(app, ClientApp)
    except UserError as error:
        if (client := _last_client.get(key)) is None:
            raise
        # Some calls, such as torch.set_num_interop_threads, work only once in a process.
        cause = first_line(error.__cause__ or error)
        warn_once(f"the app can be imported only once, so runs share its global variables: {cause}")
        sys.modules.update(forgotten)
    _imported_here.update(sys.modules.keys() - before)
    _last_client.clear()
    _last_client[key] = client
    return client


def variables_of_program(app: FlowerApp) -> dict[str, list[bytes]]:
    """Return, by module, pickles of (name, value) for the variables of an app's own code that the
    user's program has imported. It may have set these, and a new import would lack that."""
    if _is_held(app):
        return {}  # a pickle has these variables
    modules = _modules_in_reach(app.code + f"\nimport {app.component('clientapp')}".encode())
    return {name: [*_pickled_variables(module, modules)] for name, module in modules.items()}


def _modules_in_reach(code: bytes) -> dict[str, ModuleType]:
    """Return the program's loaded modules that some code seems to import, also through others.
    The rest of a package may be large, and hold data."""
    fresh = {*_OWN_PACKAGES, *_imported_here, *_modules_of_last_app(), MAIN}
    words: set[str] = set()
    reached: dict[str, ModuleType] = {}
    while code:
        words |= imported_names(code)
        new = {
            name: module
            for name, module in sys.modules.copy().items()
            if words.issuperset(name.split(".")) and name.partition(".")[0] not in fresh
            if name not in reached and is_users_module(module)
        }
        reached |= new
        files = (vars(module).get("__file__") for module in new.values())
        code = joined([Path(file) for file in files if file])
    return reached


def _pickled_variables(module: ModuleType, imported: Collection[str]) -> Iterator[bytes]:
    for name, value in vars(module).copy().items():
        if not name.startswith("__") and not isinstance(value, ModuleType | ClientApp | ServerApp):
            with suppress(Exception):  # a lock or a connection is made by the new import
                yield pickled((name, value), imported)


def set_variables(variables: list[bytes], module: ModuleType) -> None:
    """Give a module that a dry run has just imported its part of the `variables_of_program`."""
    for variable in variables:
        with suppress(AttributeError):  # it names code of a module that is still being imported
            setattr(module, *unpickled(variable))


def _is_held(app: FlowerApp) -> bool:
    return isinstance(app, FlowerScript) and app.held is not None


def _begin_anew(app: FlowerApp) -> dict[str, ModuleType]:
    """Let the next import find an app, and return the modules of the last one, which it forgets.

    Apps keep their partitions in global variables, which would be wrong for the next run's number
    of peers. Modules that the user's program has imported before stay as they are.
    """
    if _is_held(app):
        return {}
    forgotten = _forget_last_app()
    first, *others = app.places
    _last_import.append((app.places, set(sys.modules)))
    sys.path[:] = [first, *sys.path, *others]
    importlib.invalidate_caches()
    for component in ("serverapp", "clientapp"):
        _check_name(app.component(component).partition(":")[0], app.folder)
    return forgotten


def _component(app: FlowerApp, kind: type) -> Any:
    component = kind.__name__.lower()
    path = app.component(component)
    module, _, attribute = path.partition(":")
    with app_errors(f"cannot import the {component} of {app.name}"):
        found = attrgetter(attribute)(importlib.import_module(module))
    if not isinstance(found, kind):
        raise UserError(f"{path} is no {kind.__name__}", "mend the app's pyproject.toml")
    return found


def _check_name(module: str, folder: str) -> None:
    refuse_if_hidden(module)
    package = module.partition(".")[0]
    is_here = any(Path(folder, name).exists() for name in (package, f"{package}.py"))
    if is_here and package in sys.modules and not _is_in(package, folder):
        raise UserError(
            f"this program has imported another {package} than the Flower app's",
            "rename the app's package",
        )


def _modules_of_last_app() -> list[str]:
    places, before = _last_import[0] if _last_import else ([], set())
    new = sys.modules.keys() - before
    # A package without __init__.py forgets a folder that is gone, but its modules do not.
    ours = [name for name in new if name.count(".") <= 1 and name.partition(".")[0] in new]
    found = {name.partition(".")[0] for name in ours for place in places if _is_in(name, place)}
    packages = found.difference(_OWN_PACKAGES)
    return [name for name in new if name.partition(".")[0] in packages]


def _forget_last_app() -> dict[str, ModuleType]:
    forgotten = {name: sys.modules.pop(name) for name in _modules_of_last_app()}
    with suppress(IndexError, ValueError):
        first, *others = _last_import.pop()[0]
        sys.path.remove(first)
        for place in others:  # the program's own entry of the same folder keeps its rank
            del sys.path[-1 - sys.path[::-1].index(place)]
    return forgotten


def _is_in(module: str, folder: str) -> bool:
    """Tell whether an imported module was found in a folder, and not in a .venv below it."""
    spec = getattr(sys.modules[module], "__spec__", None)
    places = [] if spec is None else spec.submodule_search_locations or [spec.origin]
    paths = (Path(place) for place in places if place not in (None, "built-in", "frozen"))
    roots = (root.resolve() for path in paths for root in path.parents[module.count(".") :][:1])
    return Path(folder) in roots
