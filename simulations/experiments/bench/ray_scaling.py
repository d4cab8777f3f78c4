"""The speed of runs on a Ray cluster, by the number of nodes, beside the same runs without Ray.

Every row makes the same kind of runs, as many for each node. A first run on each node, which starts
a process and imports torch, is made before the clock starts. Without an address, the nodes are
Ray's own on this machine, with one core each: no network is between them.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import patch

from peer.plan import Plan
from peer.system.limits import cores
from simulations.experiments.bench.harness import Row, announce, markdown_table, timed
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.ray_cluster import RayCluster, RayOptions
from simulations.running.ray_start import quiet_variables
from simulations.running.run_tasks import RunTask

RUNS = 6
"""Runs for each node."""
STORE = 200_000_000
"""Bytes of the object store of each node of this machine."""

PLAN = Plan.model_validate(
    {
        "n": 20,
        "rounds": 200,
        "matching": {"l": 6, "k": 3},
        "partition": {"kind": "rotation", "clusters": 2, "train_per_peer": 60},
    }
)


def run_scaling(options: RayOptions) -> Iterator[Row]:
    """Yield a row without Ray, and one for 1, 2, ... nodes of the cluster.

    A row has `nodes` (0: without Ray), `runs`, `seconds`, `runs_per_minute` and `efficiency`, the
    share of nodes x the rate of one node. Raises UserError.
    """
    with ExitStack() as stack:
        RayCluster(options)  # without Ray this is where it is said
        if options.address == "auto":
            options = replace(options, address=stack.enter_context(_nodes_here()))
        with RayCluster(options) as cluster:
            cluster.check_resources()
            nodes = cluster.nodes()
        announce("without Ray")
        yield _row(0, RUNS, _seconds_here(options.cores), None)
        one = 0.0
        for count in range(1, len(nodes) + 1):
            announce(f"{count} of {len(nodes)} nodes")
            seconds = _seconds(count, replace(options, nodes=tuple(nodes[:count])))
            one = one or 60 * RUNS / seconds
            yield _row(count, RUNS * count, seconds, one)


def scaling_table(rows: Iterable[Row]) -> str:
    """Return the rows as a Markdown table."""
    lines = []
    for row in rows:
        share = "" if row["efficiency"] is None else f"{100 * row['efficiency']:.0f} %"
        lines.append({**row, "nodes": row["nodes"] or "without Ray", "efficiency": share})
    return markdown_table(
        "| nodes | runs | seconds | runs a minute | efficiency |",
        "| {nodes} | {runs} | {seconds:.1f} | {runs_per_minute:.1f} | {efficiency} |",
        lines,
    )


def _row(nodes: int, runs: int, seconds: float, one: float | None) -> Row:
    rate = 60 * runs / seconds
    return {
        "nodes": nodes,
        "runs": runs,
        "seconds": seconds,
        "runs_per_minute": rate,
        "efficiency": rate / (nodes * one) if one else None,
    }


def _seconds_here(cores: int) -> float:
    """Return the seconds of the runs in this process, after one that starts the engine."""
    with (
        tempfile.TemporaryDirectory() as folder,
        PopulationMaker(workers=0 if cores == 1 else cores) as maker,
    ):
        first, *tasks = _tasks(RUNS + 1, Path(folder))
        first.run(maker)
        return sum(timed(partial(task.run, maker)) for task in tasks)


def _seconds(nodes: int, options: RayOptions) -> float:
    """Return the seconds of the runs on some nodes, after one on each."""
    with tempfile.TemporaryDirectory() as folder, RayCluster(options) as cluster:
        runs = _tasks((RUNS + 1) * nodes, Path(folder))
        list(cluster.finish(runs[:nodes], lambda *_: None))
        return timed(lambda: list(cluster.finish(runs[nodes:], lambda *_: None)))


def _tasks(runs: int, folder: Path) -> list[RunTask]:
    plans = [PLAN.model_copy(update={"seed": seed}) for seed in range(runs)]
    return [RunTask(plan, folder / str(plan.seed), ComputeOptions()) for plan in plans]


@contextmanager
def _nodes_here() -> Iterator[str]:
    """Yield the address of a cluster of one-core nodes on this machine, one for each core."""
    from ray.cluster_utils import Cluster

    given = {"num_cpus": 1, "object_store_memory": STORE}
    with quiet_variables() as variables, patch.dict(os.environ, variables):
        cluster = Cluster(initialize_head=True, head_node_args=given)
        try:
            for _ in range(cores() - 1):
                cluster.add_node(**given)
            cluster.wait_for_nodes()
            yield cluster.address
        finally:
            cluster.shutdown()
