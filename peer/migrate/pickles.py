"""The paths of modules that have moved, and that stored pickles and model cards still name.

`pickle.loads` and `torch.load` import such a path themselves, so Python has to find it.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

MOVED: Final = {
    # Up to release 0.3.0, a card names a built-in model so.
    "peer.learning.training.models": "peer.compute.architectures",
    # Up to release 0.6.0, pickles of an estimator, a module or a card name these.
    "peer.data.encoding.inputs": "peer.data.encoding.layout",
    "peer.data.tables": "peer.data",
    "peer.data.tables.table": "peer.data.dataset.dialect",
    "peer.export.estimator": "peer.tables.export.estimator",
    "peer.learning.blend.estimators": "peer.tables.models.estimators",
}
"""Today's module for each stored path."""


class _StoredPaths(MetaPathFinder, Loader):
    """Imports a stored path as a copy of the names of today's module."""

    def find_spec(self, fullname: str, *_: object, **__: object) -> ModuleSpec | None:
        return ModuleSpec(fullname, self) if fullname in MOVED else None

    def exec_module(self, module: ModuleType) -> None:
        names = vars(import_module(MOVED[module.__name__]))
        vars(module).update(names | vars(module))
        if "__path__" in names:  # else today's submodules could be loaded a second time
            module.__path__ = []


def serve_stored_paths() -> None:
    """Let Python import the modules of `MOVED`."""
    sys.meta_path.insert(0, _StoredPaths())  # first: an upgrade may have left old files behind
