"""Imports an app for a run, and finds out which generators it seeds by itself."""

from __future__ import annotations

import importlib
import sys
from contextlib import suppress
from dataclasses import replace
from operator import attrgetter
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from peer.base.flower_app import FlowerApp, FlowerScript, GivenConfig
from peer.base.logs import warn_once
from peer.base.user_code import first_line
from peer.errors import UserError
from peer.learning.flower.running import (
    Generators,
    app_errors,
    generator_states,
    import_flower,
    seeded,
)

_OWN_PACKAGES = ("peer", "bootstrap", "simulations", "panmesh")
_last_import: dict[str, tuple[list[str], set[str]]] = {}
"""The path of the last app, its places, and the modules that were there before it was imported."""
_imported: set[tuple[str, bytes]] = set()
"""The path and the code of each app whose import has succeeded."""


class Component(NamedTuple):
    """A ServerApp or a ClientApp, with the generators as its import has left them."""

    app: Any
    generators: Generators


def import_app(app: FlowerApp, seed: int = 0) -> list[Component]:
    """Return the ServerApp and the ClientApp, with only the generators that the app has seeded.

    What else it draws on import follows the `seed`. An import that touches a generator is repeated
    under another seed, which tells the two apart. Raises UserError.
    """
    with seeded(seed + 1):
        untouched = generator_states()
        trial = _import_anew(app)
    if trial[-1].generators == untouched:
        return [Component(own.app, {}) for own in trial]
    with seeded(seed):
        found = _import_anew(app)
    return [
        Component(own, {name: now for name, now in states.items() if now == before.get(name)})
        for (own, states), (_, before) in zip(found, trial, strict=True)
    ]


def simulated_app(
    flower: object, run_config: GivenConfig, node_config: GivenConfig
) -> FlowerApp | None:
    """Return what `FlowerApp.of` does, for many peers. A script then knows its `supernodes`.

    Raises UserError, also for a script that has only one client.
    """
    app = FlowerApp.of(flower, run_config, node_config)
    if not isinstance(app, FlowerScript):
        return app
    import_flower()
    from peer.learning.flower.scripts import simulated_size

    with seeded(0):
        _import_anew(app)
    return replace(app, size=simulated_size(app))


def _import_anew(app: FlowerApp) -> list[Component]:
    """Apps keep their partitions in global variables, which would be wrong for the next run's
    number of peers. Modules that the user's program has imported before stay as they are."""
    if isinstance(app, FlowerScript) and app.held is not None:
        return _components(app)
    was_last = app.path in _last_import
    forgotten = _forget_last_app()
    first, *others = app.places
    _last_import[app.path] = app.places, set(sys.modules)
    sys.path[:] = [first, *sys.path, *others]
    importlib.invalidate_caches()
    try:
        found = _components(app)
    except UserError as error:
        if not was_last or not _has_succeeded(app):
            raise
        # Some calls, such as torch.set_num_interop_threads, work only once in a process.
        cause = first_line(error.__cause__ or error)
        warn_once(f"the app can be imported only once, so runs share its global variables: {cause}")
        sys.modules.update(forgotten)
        found = _components(app, is_repeated=True)
    _imported.add((app.path, app.code))
    return found


def _has_succeeded(app: FlowerApp) -> bool:
    if isinstance(app, FlowerScript):
        from peer.learning.flower.scripts import is_last

        if not is_last(app):  # its import may have read other configs
            return False
    return (app.path, app.code) in _imported


def _components(app: FlowerApp, *, is_repeated: bool = False) -> list[Component]:
    if isinstance(app, FlowerScript):
        from peer.learning.flower.scripts import apps_of

        if app.held is None:
            _check_name(app.module, app.folder)
        return [Component(own, generator_states()) for own in apps_of(app, is_repeated=is_repeated)]
    found = []
    for component in ("serverapp", "clientapp"):
        module, _, attribute = app.component(component).partition(":")
        _check_name(module, app.folder)
        with app_errors(f"cannot import the {component} of {app.name}"):
            own = attrgetter(attribute)(importlib.import_module(module))
        found.append(Component(own, generator_states()))
    return found


def _check_name(module: str, folder: str) -> None:
    package = module.partition(".")[0]
    is_here = any(Path(folder, name).exists() for name in (package, f"{package}.py"))
    if is_here and package in sys.modules and not _is_in(package, folder):
        raise UserError(
            f"this program has imported another {package} than the Flower app's",
            "rename the app's package",
        )


def _forget_last_app() -> dict[str, ModuleType]:
    if not _last_import:
        return {}
    _, (places, before) = _last_import.popitem()
    new = sys.modules.keys() - before
    outermost = [name for name in new if "." not in name]
    packages = {name for name in outermost for place in places if _is_in(name, place)}
    packages.difference_update(_OWN_PACKAGES)
    with suppress(ValueError):
        sys.path.remove(places[0])
        for place in places[1:]:  # the program's own entry of the same folder keeps its rank
            del sys.path[-1 - sys.path[::-1].index(place)]
    return {name: sys.modules.pop(name) for name in new if name.partition(".")[0] in packages}


def _is_in(package: str, folder: str) -> bool:
    """Tell whether an imported package lies directly in a folder, and not in a .venv below it."""
    spec = getattr(sys.modules[package], "__spec__", None)
    places = [] if spec is None else spec.submodule_search_locations or [spec.origin]
    paths = (Path(place) for place in places if place not in (None, "built-in", "frozen"))
    return any(path.parent.resolve() == Path(folder) for path in paths)
