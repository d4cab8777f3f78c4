"""Acts on a library as soon as it is imported, before the importer can take a name from it."""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any


class _Finder:
    def __init__(self, name: str, action: Callable[[ModuleType], None]) -> None:
        self._name = name
        self._action = action
        self._is_searching = False

    def find_spec(self, name: str, *_: Any) -> ModuleSpec | None:
        if name != self._name or self._is_searching:
            return None
        self._is_searching = True
        try:
            spec = importlib.util.find_spec(name)
        finally:
            self._is_searching = False
        if spec is None or spec.loader is None:
            return None
        run_module = spec.loader.exec_module

        def run_and_act(module: ModuleType) -> None:
            run_module(module)
            self._action(module)

        vars(spec.loader)["exec_module"] = run_and_act
        return spec


@contextmanager
def on_import(name: str, action: Callable[[ModuleType], None]) -> Iterator[None]:
    """Call `action` with a module: at once if it is loaded, or else when the block imports it."""
    if (module := sys.modules.get(name)) is not None:
        action(module)
        yield
        return
    finder: Any = _Finder(name, action)
    sys.meta_path.insert(0, finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)
