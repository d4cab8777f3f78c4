"""The runs of a topology study: what they are made with, how they are made, and read back."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

import networkx as nx

from peer.base.logs import warn_once
from peer.errors import UserError
from peer.matching.registry import own_methods
from peer.runtime.python.progress import call_progress
from peer.storage.run_directory import SUMMARY, read_json
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.experiments.topology.arguments import NamedGraph
from simulations.experiments.topology.spreading import Spreader
from simulations.experiments.topology.trial import Trial, read_models
from simulations.running.fingerprints import fingerprint
from simulations.running.maker import PopulationMaker
from simulations.running.own_parts import DATA, fingerprints, own_parts
from simulations.running.reuse import StudyFolder, Wanted
from simulations.running.run_tasks import RunTask
from simulations.running.study import Variant
from simulations.scenarios.backends import PROCESSES
from simulations.scenarios.scenario_task import ScenarioTask
from simulations.scenarios.spec.scenario import MAX_BYTES, Scenario


@dataclass(frozen=True, kw_only=True)
class GraphTask(ScenarioTask):
    """The run of a scenario on one of the user's graphs. If the study `has_out`, its directory
    outlasts the call. `caller` is the id of the process that has the user's own objects."""

    has_out: bool
    caller: int = field(default_factory=os.getpid)

    @property
    def wanted(self) -> Wanted:
        """What a finished run must be made of. The folder's name tells none of it."""
        tables = self.scenario.model_dump_json(exclude={"plan", "topology"})
        further = {
            "the graph": fingerprint(self.scenario.topology.model_dump_json()),
            "events, churn, links or peers": fingerprint(tables),
            "backend": self.backend,
            **super().wanted.further,
        }
        return Wanted(self.plan, further, needs_models=bool(self.models), needs_record=True)

    def run(self, maker: PopulationMaker, on_rows: Callable[[int], None] = lambda _: None) -> None:
        """Make the run. In a worker, warn of code that has changed its variables."""
        code = {}
        if os.getpid() != self.caller:
            code = own_parts(self.compute.sources, own_methods())
            code.pop(DATA, None)
        before = fingerprints(code)
        scenario = _storable(self.scenario, self.folder) if self.has_out else self.scenario
        ScenarioTask.run(replace(self, scenario=scenario), maker, on_rows)
        for name, digest in fingerprints(code).items():
            if digest != before[name]:
                warn_once(
                    f"{name} has changed its variables in a worker, which has only copies of them; "
                    "with workers=1, it changes this program's"
                )


class Run(NamedTuple):
    """A task with the names that its results get, which no worker needs."""

    task: GraphTask
    graph: NamedGraph
    line: Variant | None


def make_trials(runs: Sequence[Run], workers: int | None, *, overwrite: bool) -> list[Trial]:
    """Make the runs that `out` does not hold yet, and return all. Raises UserError.

    They differ only in their scenarios and folders.
    """
    tasks: dict[Path, GraphTask] = {}
    for task, _, _ in runs:
        if task.folder in tasks:  # as with the line "b-c" on the graph "a", and "c" on "a-b"
            problem = f"two runs would share the folder {task.folder.name}"
            raise UserError(problem, "rename a graph or a line")
        tasks[task.folder] = task
    first = runs[0].task
    first.compute.warn_of_idle_keys([task.plan for task in tasks.values()])
    with ExitStack() as stack:
        kept = None
        if first.has_out:
            out = first.folder.parent
            kept = StudyFolder(out, first.compute, overwrite=overwrite, from_python=True)
            stack.enter_context(kept)
            pending = kept.pending({folder: task.wanted for folder, task in tasks.items()})
            tasks = {folder: tasks[folder] for folder in pending}
        update = stack.enter_context(call_progress("simulate_topology")).count
        total = sum(task.rows for task in tasks.values())
        done = 0

        def finished(task: RunTask) -> None:
            nonlocal done
            done += task.rows
            if kept is not None:
                kept.record(task.folder)

        spreader = Spreader([*tasks.values()], lambda rows, _: update(done + rows, total), finished)
        spreader.run(1 if first.backend == PROCESSES else workers)  # real peers need the cores
    return [_read_trial(run) for run in runs]


def _read_trial(run: Run) -> Trial:
    """Return what a finished run has left in its folder. Raises UserError."""
    task, graph, line = run
    return Trial(
        graph=graph.name,
        nodes=graph.nodes,
        scenario=task.scenario,
        metrics=read_metrics(task.folder),
        choices=read_topology(task.folder),
        summary=read_json(task.folder / SUMMARY),
        kept_models=read_models(task.folder, graph.nodes) if task.models else None,
        variant=line,
    )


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
