"""Topology experiments from Python: graphs, events and a plan go in, rows and figures come out."""

from __future__ import annotations

import inspect
import itertools
import math
import os
import re
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from difflib import get_close_matches
from numbers import Integral
from pathlib import Path
from typing import Any, NamedTuple

import networkx as nx

from peer.base.flower_app import GivenConfig
from peer.base.user_code import takes
from peer.compute.surroundings import plain_torch
from peer.data.pretrained.base import planned_model
from peer.errors import UserError
from peer.learning.flower.build import OpenApp
from peer.learning.flower.importing import simulated_app
from peer.learning.flower.planning import app_changes
from peer.learning.task_check import measure_keys, task_kind
from peer.learning.training.tasks import Task
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, FLOWER, MODELS, OWN
from peer.runtime.python.calls import python_call
from peer.runtime.python.objects import DATA_OPTIONS, by_site, checked_device, sources_of
from peer.runtime.python.progress import call_progress
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.experiments.topology import arguments
from simulations.experiments.topology.graphs import Topology, named_graphs
from simulations.experiments.topology.result import TopologyResult
from simulations.experiments.topology.trial import Trial
from simulations.reports.tables import write_rows
from simulations.running.maker import ComputeOptions
from simulations.running.run import changed, check_out, note_attributes
from simulations.running.study import check_collection, check_count, check_methods
from simulations.scenarios.run_scenario import check_virtual, run_scenario
from simulations.scenarios.spec.scenario import MAX_BYTES, Scenario


class _Run(NamedTuple):
    graph: arguments.NamedGraph
    scenario: Scenario
    folder: Path


def simulate_topology(
    graphs: Topology | Mapping[Any, Topology],
    plan: Plan | Mapping[str, Any] | str | os.PathLike[str] | None = None,
    *,
    events: Iterable[Mapping[str, Any]] | Mapping[Any, Any] = (),
    churn: float | Mapping[str, Any] = 0.0,
    methods: str | Iterable[str] | None = None,
    seeds: Iterable[int] | None = None,
    links: Mapping[str, Any] | None = None,
    peers: Mapping[str, Any] | None = None,
    data: Any = None,
    model: Any = None,
    task: Task | type[Task] | str | None = None,
    train: Callable[..., Any] | str | None = None,
    evaluate: Callable[..., Any] | str | None = None,
    metric: str | None = None,
    direction: str | None = None,
    flower: Any = None,
    run_config: GivenConfig = None,
    node_config: GivenConfig = None,
    device: str = "cpu",
    out: str | os.PathLike[str] | None = None,
    overwrite: bool = False,
    **options: Any,
) -> TopologyResult:
    """Run every method with every seed on each graph, in this process and in virtual time.

    Args:
        graphs: a topology, or a dict of topologies by name. A topology is a networkx graph, the
            path of an edge list or a GraphML file, a list of graphs that the rounds have in turn,
            or a function from the round (1, 2, ...) to its graph. A node is a peer, and may have a
            `cluster`. An edge may have `latency` (seconds), `bandwidth` (Mbit/s), `loss` (a share)
            and a mixing `weight` for dpsgd. Models travel along arrows.
        plan: a `Plan`, its file, or a dict of its keys, which needs no `n`.
        events: dicts as in a scenario's script, which name nodes; or such lists by graph.
        churn: the probability that a peer goes away in a round, or a scenario's `[churn]`.
        methods: names of methods, instead of the plan's.
        seeds: seeds, instead of the plan's. A seed has the same churn on all graphs of one size.
        links: a scenario's `[links]`, for what the edges do not say.
        peers: a scenario's `[peers]`, such as their speed.
        data: a frame, loaders or a file to divide among the peers; a dict of each node's data; or
            a function that gives those of the peer 0, 1, ...
        model: a callable that returns a torch module, or the name of a built-in model.
        task: a `Task`, its class, or a name such as "regression". The plan then needs no task.kind.
        train: your own training step, which is called as train(module, batches, t) once a round.
        evaluate: your own measure, evaluate(module, loader), which returns a number or numbers by
            name. With `train` and your own `model`, each node needs its own loaders in `data`.
        metric: the name of the number that decides, instead of the plan's task.metric.
        direction: "max" or "min", whether that number is better high or low.
        flower: the folder of a Flower app, a script, or a ClientApp, client_fn or NumPyClient
            class, in place of data, model, task, train and evaluate.
        run_config: a dict of values for that app's run config.
        node_config: every peer's node config, in whose texts {index} is the peer's number.
        device: where to train: cpu, cuda or auto.
        out: a folder for the run directories, tables and figures. Without it, no file is left.
        overwrite: whether to replace finished runs in `out`.
        **options: what describes a table in `data`, such as `label` and `omit`.

    Raises:
        UserError: an argument cannot be used. The message names it.

    Examples:
        >>> import networkx as nx
        >>> from panmesh import simulate_topology
        >>> cut = {"round": 2, "do": "remove-edge", "edge": ("a", "b")}
        >>> plan = {"rounds": 2, "method": "dpsgd"}
        >>> result = simulate_topology(nx.cycle_graph("abc"), plan, events=[cut])
        >>> [row["neighbours"] for row in result.rows if row["node"] == "a"]
        [('b', 'c'), ('c',)]
    """
    known = [*inspect.signature(simulate_topology).parameters, *DATA_OPTIONS]
    with python_call(known), plain_torch(), ExitStack() as stack:
        if unknown := sorted(options.keys() - DATA_OPTIONS):
            near = get_close_matches(unknown[0], known, n=1, cutoff=0.8)
            hint = f"did you mean {near[0]}?" if near else "keys of the plan go into plan={...}"
            raise UserError(f"there is no argument {unknown[0]}", hint)
        rounds = arguments.rounds_of(plan)
        app = simulated_app(flower, run_config, node_config)
        if app is not None and "rounds" not in arguments.keys_of(plan):
            rounds = OpenApp(app, Plan(n=2, model=FLOWER)).server.rounds or rounds
        named = named_graphs(graphs, rounds)
        scripts = arguments.events_by_graph(events, named)
        variants = _variants(methods, seeds, len(named))
        changes = measure_keys(metric, direction) | ({} if data is None else {"data": OWN})
        if callable(data) and not takes(data, 0):
            nodes = named[0].nodes
            data = dict(zip(nodes, by_site(data, len(nodes)).values(), strict=True))
        if isinstance(data, Mapping | list):
            by_node = dict(enumerate(data)) if isinstance(data, list) else data
            data = arguments.sites_by_index(by_node, named)
            changes |= {"partition.kind": "sites", "partition.names": [*data]}
        if isinstance(model, str) and model in MODELS:
            changes["model"] = model
            model = None
        sources = sources_of(data, options, model=model, task=task, step=train, evaluate=evaluate)
        if sources.texts.model is not None:
            changes["model"] = planned_model(sources.texts.model) or CUSTOM
        if app is not None:
            sources = sources.with_flower(app)
            stated = {"data": OWN, **arguments.keys_of(plan)}
            stated |= {"n": len(named[0].nodes), "rounds": rounds}
            changes |= app_changes(app, stated, method="each method")
        compute = ComputeOptions.of(sources, device=device if app else checked_device(device))
        compute, changes = _measuring(compute, plan, named[0], changes, variants[0])
        root = _root(out, stack)
        runs = []
        for (graph, stem), variant in itertools.product(
            zip(named, _stems(named), strict=True), variants
        ):
            chosen = arguments.plan_of(plan, graph, changes | variant)
            if task is not None and chosen.task.kind == "classification":  # as it is by default
                chosen = changed(chosen, {"task.kind": task_kind(task)})
            tables = {"events": scripts[graph.name], "churn": churn, "links": links, "peers": peers}
            scenario = arguments.scenario_of(graph, chosen, tables)
            folder = root / f"{stem}-{chosen.method}-seed{chosen.seed}"
            check_virtual(scenario, compute)
            check_out(folder, overwrite=overwrite)
            runs.append(_Run(graph, scenario, folder))
        result = TopologyResult(_trials(runs, compute, is_kept=out is not None))
        if out is not None:
            _write(result, root)
        return result


def _measuring(
    compute: ComputeOptions,
    plan: Any,
    graph: arguments.NamedGraph,
    changes: dict[str, Any],
    variant: dict[str, Any],
) -> tuple[ComputeOptions, dict[str, Any]]:
    """Return the options and the plan's `changes` with the measure that the user's code implies."""
    first = arguments.plan_of(plan, graph, changes | variant)
    compute = compute.with_measure(first)
    return compute, changes | compute.measure_changes(first)


def _variants(methods: Any, seeds: Any, graphs: int) -> list[dict[str, Any]]:
    """Return the changes to the plan of each run on a graph. Raises UserError."""
    varied: dict[str, Sequence[Any]] = {}
    if methods is not None:
        names = arguments.listed(methods)
        try:
            check_methods(names)
        except UserError as error:
            raise UserError(error.message, error.hint, option="methods") from None
        varied["method"] = [*dict.fromkeys(names)]
    if seeds is not None:
        numbers = [*seeds] if isinstance(seeds, Iterable) else []
        if not numbers or not all(isinstance(s, Integral) and int(s) >= 0 for s in numbers):
            raise UserError("seeds must list whole numbers from 0", "give seeds=range(3), say")
        varied["seed"] = [*dict.fromkeys(map(int, numbers))]
    check_count(graphs * math.prod(map(len, varied.values())))
    return [
        dict(zip(varied, values, strict=True)) for values in itertools.product(*varied.values())
    ]


def _root(out: Any, stack: ExitStack) -> Path:
    """Return the folder of the run directories; without `out`, one that ends with the `stack`."""
    if out is None:
        return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="panmesh-")))
    if not isinstance(out, str | os.PathLike) or Path(out).expanduser().is_file():
        raise UserError(f"out: {out} is no folder", "give the path of a folder")
    root = Path(out).expanduser()
    check_collection(root)
    return root


def _stems(graphs: Sequence[arguments.NamedGraph]) -> list[str]:
    """Return different names for the graphs that any file system takes."""
    stems = [re.sub(r"\W+", "-", graph.name.lower()).strip("-")[:40] for graph in graphs]
    if all(stems) and len(set(stems)) == len(stems):
        return stems
    return [f"{place}-{stem}" for place, stem in enumerate(stems)]


def _trials(runs: Sequence[_Run], compute: ComputeOptions, *, is_kept: bool) -> list[Trial]:
    """Make the runs. No other process would know the classes of a notebook's cells."""
    total = sum(run.scenario.plan.n * run.scenario.plan.rounds for run in runs)
    done = itertools.count(1)
    trials = []
    with call_progress("simulate_topology") as update, plain_torch(), ExitStack() as stack:
        if compute.flower is None or "torch" in sys.modules:
            import torch

            stack.callback(torch.set_num_threads, torch.get_num_threads())
            torch.set_num_threads(1)  # as in the commands, so that sums are rounded alike
        for graph, scenario, folder in runs:
            summary = run_scenario(
                _storable(scenario, folder) if is_kept else scenario,
                folder,
                compute=compute,
                workers=0,
                progress=lambda _: update(next(done), total),
                models=None if is_kept else False,
                overwrite=True,  # all folders were checked before the first run
            )
            note_attributes(folder)
            metrics = read_metrics(folder)
            choices = read_topology(folder)
            trials.append(Trial(graph.name, graph.nodes, scenario, metrics, choices, summary))
    return trials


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


def _write(result: TopologyResult, root: Path) -> None:
    from simulations.reports.figures.style import save

    for name, rows in (("rows", result.rows), ("summary", result.summary)):
        empty = dict.fromkeys(key for row in rows for key in row)
        if rows:
            write_rows([empty | row for row in rows], root / f"{name}.csv")
    for name, figure in result.figures.items():
        save(figure, root / name)
