"""The import paths of earlier releases, which programs may still use. panmesh itself uses none."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

MOVED: Final = {
    # Release f270cb2.
    "peer.hosting": "peer.runtime.runner",
    "peer.node": "peer.runtime.node",
    "peer.surroundings": "peer.rounds.hooks",
    "peer.vitals": "peer.runtime.health.vitals",
    # Releases 5db6c07 and 4d309dc.
    "peer.catalog": "peer.plan.catalog",
    "peer.learning.datasets": "peer.data",
    "peer.learning.datasets.dataset": "peer.data.dataset.dataset",  # a function may return one
    "peer.learning.partition": "peer.data.dataset.partition",
    "peer.learning.training.models": "peer.compute.architectures",  # a model card may name these
    "peer.rounds.gossip": "peer.rounds.live.gossip",
    "peer.runtime.settings": "peer.settings",
    "peer.storage.export": "peer.export.model",
    # Up to release 44079994, pickles of an estimator, a module or a card name these.
    "peer.data.encoding.inputs": "peer.data.encoding.layout",
    "peer.data.tables": "peer.data",
    "peer.data.tables.table": "peer.data.dataset.dialect",
    "peer.export.estimator": "peer.tables.export.estimator",
    "peer.learning.blend.estimators": "peer.tables.models.estimators",
    # Until release 44079994. Users' methods may import the first two, as most rivals do.
    "peer.matching.baselines": "peer.matching.rivals.baselines",
    "peer.matching.similarity": "peer.matching.panm.similarity",
    "peer.matching.by_gain": "peer.matching.auto.gated_panm",
    "peer.matching.mixture": "peer.matching.panm.naem",
}
"""Today's module for each former one."""
_FORMER_NAMES: Final = {"Hooks": "Surroundings", "Health": "Vitals", "GatedPanm": "ByGain"}


class _FormerPaths(MetaPathFinder, Loader):
    """Imports a former module as a copy of the names of today's."""

    def find_spec(self, fullname: str, *_: object, **__: object) -> ModuleSpec | None:
        return ModuleSpec(fullname, self) if fullname in MOVED else None

    def exec_module(self, module: ModuleType) -> None:
        names = vars(import_module(MOVED[module.__name__]))
        former = {old: names[new] for new, old in _FORMER_NAMES.items() if new in names}
        vars(module).update(names | former | vars(module))
        if "__path__" in names:  # else today's submodules could be loaded a second time
            module.__path__ = []


def serve_former_paths() -> None:
    """Let Python import the modules of `MOVED`."""
    sys.meta_path.insert(0, _FormerPaths())  # first: an upgrade may have left old files behind
