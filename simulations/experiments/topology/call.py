"""Topology experiments from Python: graphs, events and a plan go in, rows and figures come out."""

from __future__ import annotations

import inspect
import itertools
import os
import re
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from difflib import get_close_matches
from functools import partial
from numbers import Integral
from pathlib import Path
from typing import Any

from peer.base.dry.process import dry_runs_ended
from peer.base.flower_app import GivenConfig
from peer.base.logs import warn_once
from peer.base.sources import Sources
from peer.base.user_code import takes
from peer.compute.surroundings import plain_torch
from peer.data.pretrained.base import planned_model
from peer.errors import UserError
from peer.learning.flower.build import OpenApp, simulated_app
from peer.learning.flower.planning import app_changes
from peer.learning.task_check import measure_keys, task_kind
from peer.learning.training.tasks import Task
from peer.matching.registry import is_algorithm
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, FLOWER, MODELS, OWN
from peer.plan.methods import ALONE, METHODS
from peer.runtime.python.calls import python_call
from peer.runtime.python.objects import DATA_OPTIONS, by_site, checked_device, sources_of
from simulations.experiments.named_lines import lines_of, stem_of
from simulations.experiments.topology import arguments
from simulations.experiments.topology.graphs import Topology, named_graphs
from simulations.experiments.topology.lines import SHARED_KEYS, plan_of_line
from simulations.experiments.topology.result import TopologyResult
from simulations.experiments.topology.runs import GraphTask, Run, make_trials
from simulations.experiments.topology.trial import Trial, by_setting
from simulations.reports.tables import write_rows
from simulations.running.maker import ComputeOptions
from simulations.running.run import changed
from simulations.running.study import check_collection, check_count
from simulations.scenarios.applied_mixing import warn_of_planned_bias
from simulations.scenarios.backends import check_backend


def simulate_topology(
    graphs: Topology | Mapping[Any, Topology],
    plan: Plan | Mapping[str, Any] | str | os.PathLike[str] | None = None,
    *,
    events: Iterable[Mapping[str, Any]] | Mapping[Any, Any] = (),
    churn: float | Mapping[str, Any] = 0.0,
    methods: str | Iterable[str] | Mapping[str, Mapping[str, Any] | None] | None = None,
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
    backend: str = "virtual",
    evaluate_every: int = 1,
    workers: int | None = None,
    keep_models: bool = False,
    **options: Any,
) -> TopologyResult:
    """Run every method with every seed on each graph; by default in virtual time.

    Args:
        graphs: a topology, or a dict of topologies by name. A topology is a networkx graph, the
            path of a graph's file, a matrix [n, n] whose entry ij is what i takes from j, a list
            of graphs that the rounds have in turn, or a function graph(t) or graph(t, seed) of
            the round (1, 2, ...). A node is a peer, and may have a `cluster`. An edge may have
            `latency` (seconds), `bandwidth` (Mbit/s), `loss` (a share) and a mixing `weight` for
            dpsgd. Models travel along arrows.
        plan: a `Plan`, its file, or a dict of its keys, which needs no `n`.
        events: dicts as in a scenario's script, which name nodes; or such lists by graph.
        churn: the probability that a peer goes away in a round, or a scenario's `[churn]`.
        methods: names of methods, instead of the plan's; or a dict that gives each name its own
            keys of the plan, such as {"dpsgd": {"training.lr": 0.1}, "local": {}}. With the key
            "method", a line may have any name, by which results and figures then call it.
        seeds: seeds, instead of the plan's. A seed has the same churn on all graphs of one size.
        links: a scenario's `[links]`, for what the edges do not say.
        peers: a scenario's `[peers]`, such as their speed.
        data: a frame, loaders or a file to divide among the peers; a dict of each node's data; or
            a function that gives those of the peer 0, 1, ...
        model: a callable that returns a torch module, or the name of a built-in model.
        task: a `Task`, its class, or a name such as "regression". The plan then needs no task.kind.
        train: your own training step, which is called as train(module, loader, t) once a round.
        evaluate: your evaluation, evaluate(module, loader), which returns a number or numbers by
            name. With `train` and your own `model`, each node needs its own loaders in `data`.
        metric: the name of the number that decides, instead of the plan's task.metric.
        direction: "max" or "min", whether that number is better high or low.
        flower: the folder of a Flower app, a script, or a ClientApp, client_fn or NumPyClient
            class, in place of data, model, task, train and evaluate.
        run_config: a dict of values for that app's run config.
        node_config: every peer's node config, in whose texts {index} is the peer's number.
        device: where to train: cpu, cuda, mps or auto.
        out: a folder for the run directories, tables and figures. Without it, no file is left.
            Its finished runs are reused if their inputs are the same, and refused if not.
        overwrite: whether to replace finished runs in `out`.
        backend: "virtual" for virtual time, "laboratory" for synchronous rounds without time or a
            network, or "processes" for a real process for each peer.
        evaluate_every: the rounds between two tests of the peers. The last round always has one.
        workers: the processes that make runs at once; 1 keeps all in this process. By default a
            long study uses all cores, unless its first runs change your code's variables.
        keep_models: whether the result keeps every peer's last weights, as `runs[k].models`.
        **options: what describes a table in `data`, such as `label` and `omit`.

    Raises:
        UserError: an argument cannot be used. The message names it.
        FederationError: a peer's process or a worker has died.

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
    with python_call(known), plain_torch(), dry_runs_ended(), ExitStack() as stack:
        _check_names(options, known)
        evaluate_every = arguments.counted(evaluate_every, "evaluate_every")
        workers = None if workers is None else arguments.counted(workers, "workers")
        rounds = arguments.number_of(plan, "rounds")
        app = simulated_app(flower, run_config, node_config)
        if app is not None and "rounds" not in arguments.keys_of(plan):
            rounds = (
                OpenApp(app, Plan(n=2, model=FLOWER, method=ALONE), is_dry=True).server.rounds
                or rounds
            )
        graph_count = len(graphs) if isinstance(graphs, Mapping) else 1
        lines = [None] if methods is None else lines_of(methods, SHARED_KEYS)
        seedings = _seedings(seeds)
        check_count(graph_count * len(lines) * len(seedings))
        usual_seed = arguments.number_of(plan, "seed")
        drawn_for = [seeding.get("seed", usual_seed) for seeding in seedings]
        by_seed = named_graphs(graphs, rounds, drawn_for)
        named = by_seed[drawn_for[0]]
        scripts = arguments.events_by_graph(events, named)
        sources, implied = _sources(
            data, options, named, model=model, task=task, step=train, evaluate=evaluate
        )
        changes = measure_keys(metric, direction) | implied
        if app is not None:
            sources = sources.with_flower(app)
            stated = {"data": OWN, **arguments.keys_of(plan)}
            stated |= {"n": len(named[0].nodes), "rounds": rounds}
            changes |= app_changes(app, stated, method="each method")
        compute = ComputeOptions(sources=sources, device=device if app else checked_device(device))
        first = plan_of_line(plan, named[0], changes | seedings[0], lines[0])
        compute = compute.with_measure(first)
        changes |= compute.measure_changes(first)
        root = _root(out, stack)
        task_of = partial(
            GraphTask,
            compute=compute,
            evaluate_every=evaluate_every,
            models=None if out is not None and not keep_models else bool(keep_models),
            backend=backend,
            has_out=out is not None,
        )
        runs = []
        stems = _stems(named)
        for (place, stem), line, seeding in itertools.product(enumerate(stems), lines, seedings):
            graph = by_seed[seeding.get("seed", usual_seed)][place]
            chosen = plan_of_line(plan, graph, changes | seeding, line)
            if task is not None and chosen.task.kind == "classification":  # as it is by default
                chosen = changed(chosen, {"task.kind": task_kind(task)})
            tables = {"events": scripts[graph.name], "churn": churn, "links": links, "peers": peers}
            scenario = arguments.scenario_of(graph, chosen, tables)
            name = chosen.method if line is None else line.name
            folder = root / f"{stem}-{stem_of(name)}-seed{chosen.seed}"
            check_backend(scenario, compute, backend)
            runs.append(Run(task_of(scenario.plan, folder, scenario=scenario), graph, line))
        trials = make_trials(runs, workers, overwrite=overwrite)
        _warn_of_bias(trials)
        _warn_of_divergence(trials)
        result = TopologyResult(trials)
        if out is not None:
            _write(result, root)
        return result


def _check_names(options: Mapping[str, Any], known: Sequence[str]) -> None:
    if unknown := sorted(options.keys() - DATA_OPTIONS):
        near = get_close_matches(unknown[0], known, n=1, cutoff=0.8)
        hint = f"did you mean {near[0]}?" if near else "keys of the plan go into plan={...}"
        if unknown[0] == "directed":
            hint = "give nx.read_edgelist or nx.read_adjlist(FILE, create_using=nx.DiGraph)"
        raise UserError(f"there is no argument {unknown[0]}", hint)


def _sources(
    data: Any,
    options: dict[str, Any],
    graphs: Sequence[arguments.NamedGraph],
    *,
    model: Any,
    **code: Any,
) -> tuple[Sources, dict[str, Any]]:
    """Return the user's data and code, and the plan's keys that they imply. Raises UserError."""
    changes: dict[str, Any] = {} if data is None else {"data": OWN}
    if (by_node := _data_by_node(data, graphs[0])) is not None:
        data = arguments.sites_by_index(by_node, graphs)
        changes |= {"partition.kind": "sites", "partition.names": [*data]}
    if isinstance(model, str) and model in MODELS:
        changes["model"] = model
        model = None
    sources = sources_of(data, options, model=model, **code)
    if sources.texts.model is not None:
        changes["model"] = planned_model(sources.texts.model) or CUSTOM
    return sources, changes


def _data_by_node(data: Any, graph: arguments.NamedGraph) -> Mapping[Any, Any] | None:
    """Return each node's own data; None for data that are to be divided. Raises UserError."""
    if callable(data) and not takes(data, 0):
        return dict(zip(graph.nodes, by_site(data, len(graph.nodes)).values(), strict=True))
    if isinstance(data, list):
        return dict(enumerate(data))
    return data if isinstance(data, Mapping) else None


def _seedings(seeds: Any) -> list[dict[str, int]]:
    """Return the change to the plan for each seed; none for the plan's seed. Raises UserError."""
    if seeds is None:
        return [{}]
    numbers = [*seeds] if isinstance(seeds, Iterable) else []
    if not numbers or not all(isinstance(s, Integral) and int(s) >= 0 for s in numbers):
        raise UserError("seeds must list whole numbers from 0", "give seeds=range(3), say")
    return [{"seed": seed} for seed in dict.fromkeys(map(int, numbers))]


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


def _warn_of_bias(trials: Sequence[Trial]) -> None:
    """Warn once for each graph and own method that has not kept the mean."""
    for (graph, _), seeds in by_setting(trials).items():
        # A call that asks for no shares need not compute them.
        if seeds[0].scenario.plan.method in METHODS:
            continue
        if seeds[0].mixing.shares is None:
            warn_of_planned_bias(seeds[0].scenario, seeds[0].metrics)
        for trial in seeds:
            if trial.mixing.warn_of_bias("" if graph == arguments.UNNAMED else f" on {graph!r}"):
                break


def _warn_of_divergence(trials: Sequence[Trial]) -> None:
    """Warn of an algorithm's diverged rounds, of which real peers and reused runs say nothing."""
    for (graph, name), seeds in by_setting(trials).items():
        method = seeds[0].scenario.plan.method
        rows = [row for trial in seeds for row in trial.metrics]
        if is_algorithm(method) and (count := sum(row.diverged for row in rows)):
            where = "" if graph == arguments.UNNAMED else f" on {graph!r}"
            warn_once(
                f"{name} has diverged{where} in {count} of {len(rows)} rounds of its peers: a "
                "training, a message or a mix was not finite or too large, and was left out"
            )


def _write(result: TopologyResult, root: Path) -> None:
    from simulations.reports.figures.style import save

    for name, rows in (("rows", result.rows), ("summary", result.summary)):
        empty = dict.fromkeys(key for row in rows for key in row)
        if rows:
            write_rows([empty | row for row in rows], root / f"{name}.csv")
    for name, figure in result.figures.items():
        save(figure, root / name)
