"""What every kind of trial has: the run of each method with one seed, and the sites' models."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import MappingProxyType

from peer.data.dataset.dataset import Array
from peer.export.model import LearnedModel
from peer.plan import Plan
from peer.storage.model_files import read_model_file
from peer.storage.run_directory import MODELS
from simulations.running.maker import ComputeOptions
from simulations.running.study import CELLS

_EVALUATIONS = 10


class BaseTrial(ABC):
    """One seed of an experiment in the directory `out`."""

    plan: Plan
    compute: ComputeOptions
    out: Path
    pooled: str = ""
    """The name of the best model of all sites' rows; empty if there is none."""
    settings: Mapping[str, float] = MappingProxyType({})
    """The dotted keys that pilots have chosen, for the methods that blend a user's module."""

    @abstractmethod
    def plan_of(self, method: str) -> Plan:
        """Return the plan of a method."""

    @abstractmethod
    def models(self, method: str) -> Iterator[LearnedModel]:
        """Yield the final model of each site, once the method has run."""

    def folder(self, method: str) -> Path:
        """Return the run directory of a method."""
        return self.out / CELLS / f"{method}-{self.plan_of(method).digest[:12]}"

    def tensors(self, method: str, index: int) -> dict[str, Array]:
        """Return the final model of a site by the names of its tensors, once the method has run."""
        return read_model_file(self.folder(method) / MODELS / f"peer-{index:03}.safetensors")[0]

    def export(self, method: str, index: int, model: LearnedModel) -> None:
        """Write a site's model under the site's name."""
        folder = self.out / MODELS / method
        folder.mkdir(parents=True, exist_ok=True)
        model.export(folder / f"{_file_names(self.plan)[index]}.safetensors", "safetensors")

    @property
    def can_travel(self) -> bool:
        """Whether other processes can load the code. Each would take memory of its own on a GPU."""
        sources = self.compute.sources
        code = (sources.model, sources.task, sources.step, sources.evaluate)
        is_of_program = any(isinstance(own, str) and own.startswith("__main__:") for own in code)
        return self.compute.device == "cpu" and not is_of_program


def evaluated_every(plan: Plan) -> int:
    """Return the rounds between two points of a run's curves."""
    return max(1, plan.rounds // _EVALUATIONS)


def _file_names(plan: Plan) -> list[str]:
    """Return a harmless name of a file for each site."""
    names = [re.sub(r"[^\w.-]|^[.-]", "_", plan.name_of(i))[:50] for i in range(plan.n)]
    if len({name.casefold() for name in names}) == plan.n:
        return names
    return [f"{index}-{name}" for index, name in enumerate(names)]
