"""Finds out whether a worker has seen the same state of the program as the program itself has.

A pickle brings along the user's modules as they are now. But a worker imports anew an installed
package, and a module that a function imports when it is called. What the program has set there,
such as `config.RATE = 0.01`, would be lost.
"""

from __future__ import annotations

import sys
from collections.abc import Collection
from types import FunctionType, ModuleType
from uuid import UUID

from peer.base.user_code import is_users_module
from simulations.running.fingerprints import fingerprint

Variables = dict[str, dict[str, str | None]]
"""The fingerprints of some modules' variables, by module and by name."""


def loaded_packages() -> frozenset[str]:
    """Return the top-level names of Python's own modules and of all that are loaded."""
    return sys.stdlib_module_names | {name.partition(".")[0] for name in sys.modules.copy()}


def variables_beyond(packages: Collection[str]) -> Variables:
    """Return the variables of the loaded modules that belong to none of these `packages`."""
    return {
        name: _variables_of(module)
        for name, module in sys.modules.copy().items()
        if name.partition(".")[0] not in packages and type(module) is ModuleType
    }


def first_difference(of_worker: Variables) -> str | None:
    """Return the name of a variable that has another value in this process, if there is one."""
    for module_name, theirs in of_worker.items():
        module = sys.modules.get(module_name)
        if type(module) is not ModuleType:
            continue
        ours = _variables_of(module)
        # A library may set a variable only once it is used.
        names = ours.keys() if is_users_module(module) else ours.keys() & theirs.keys()
        for name in sorted(names):
            if ours[name] != theirs.get(name):
                return f"{module_name}.{name}"
    return None


def _variables_of(module: ModuleType) -> dict[str, str | None]:
    """Of a library, only plain public values count: the others are its caches and registries."""
    is_users = is_users_module(module)
    return {
        name: fingerprint(value)
        for name, value in vars(module).copy().items()
        if (_is_data(name, value) if is_users else _is_setting(name, value))
    }


def _is_data(name: str, value: object) -> bool:
    return not name.startswith("__") and not isinstance(value, ModuleType | FunctionType)


def _is_setting(name: str, value: object) -> bool:
    is_plain = type(value) in (type(None), bool, int, float, str)
    return is_plain and not name.startswith("_") and not _is_drawn_uuid(value)


def _is_drawn_uuid(value: object) -> bool:
    """Some libraries draw one whenever they are imported, as transformers does for its session."""
    try:
        return isinstance(value, str) and UUID(value).version == 4
    except ValueError:
        return False
