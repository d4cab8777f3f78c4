"""One run of a study: what it is made with, how it is made, and how it is read back."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import networkx as nx
from threadpoolctl import threadpool_limits

from peer.compute.surroundings import plain_torch
from peer.storage.run_directory import SUMMARY, read_json
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.experiments.topology.arguments import NamedGraph
from simulations.experiments.topology.trial import Trial, read_models
from simulations.running.maker import ComputeOptions
from simulations.running.run import note_attributes
from simulations.scenarios.backends import run_on
from simulations.scenarios.run_scenario import Progress
from simulations.scenarios.spec.scenario import MAX_BYTES, Scenario


class Run(NamedTuple):
    """A scenario on one of the user's graphs, and its run directory."""

    graph: NamedGraph
    scenario: Scenario
    folder: Path

    @property
    def method(self) -> str:
        """The method that it runs."""
        return self.scenario.plan.method

    @property
    def rows(self) -> int:
        """The rounds of all its peers together."""
        return self.scenario.plan.n * self.scenario.plan.rounds


@dataclass(frozen=True)
class Setup:
    """What all runs of a study share. `has_out`: their directories outlast the call."""

    compute: ComputeOptions
    backend: str
    evaluate_every: int
    keep_models: bool
    has_out: bool


def make_run(
    scenario: Scenario, folder: Path, setup: Setup, progress: Progress | None = None
) -> None:
    """Run a scenario into its folder, whatever run that holds. Raises as `run_on` does."""
    run_on(
        setup.backend,
        _storable(scenario, folder) if setup.has_out else scenario,
        folder,
        compute=setup.compute,
        evaluate_every=setup.evaluate_every,
        progress=progress,
        models=None if setup.has_out and not setup.keep_models else setup.keep_models,
        overwrite=True,  # all folders were checked before the first run
    )


def read_trial(run: Run, setup: Setup) -> Trial:
    """Return what a finished run has left in its folder. Raises UserError."""
    graph, scenario, folder = run
    if setup.has_out:
        note_attributes(folder)
    return Trial(
        graph.name,
        graph.nodes,
        scenario,
        read_metrics(folder),
        read_topology(folder),
        read_json(folder / SUMMARY),
        read_models(folder, graph.nodes) if setup.keep_models else None,
    )


@contextmanager
def one_thread(compute: ComputeOptions) -> Iterator[None]:
    """Compute as the commands and the workers do, so that sums are rounded alike."""
    with plain_torch(), ExitStack() as stack:
        if compute.sources.flower is None or "torch" in sys.modules:
            import torch

            stack.callback(torch.set_num_threads, torch.get_num_threads())
            torch.set_num_threads(1)
        stack.enter_context(threadpool_limits(1))
        yield


def _storable(scenario: Scenario, folder: Path) -> Scenario:
    """Return the scenario, with its edges beside `folder` if its own file could not hold them."""
    if len(scenario.to_toml().encode()) <= MAX_BYTES:
        return scenario
    folder.parent.mkdir(parents=True, exist_ok=True)
    topology = scenario.topology.model_dump()
    for place, shape in enumerate(topology.get("graphs", [topology])):
        graph = scenario.graphs[place]
        number = f"-{place + 1}" if len(scenario.graphs) > 1 else ""
        file = folder.with_name(f"{folder.name}{number}.edges")
        nx.write_edgelist(graph, file)
        shape.update(edges=None, file=str(file), directed=graph.is_directed())
    return scenario.changed({"topology": topology})
