"""One population on a Ray cluster: its shards are actors, one a node unless told otherwise.

A shard that is lost takes its peers' models with it: the run fails, and what it had written stays.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from typing import Any

import numpy as np

from peer.errors import UserError
from peer.plan import Plan
from simulations.engine.shard import Shard
from simulations.engine.sharded import ShardedEngine, check
from simulations.running.maker import ComputeOptions
from simulations.running.ray_cluster import RayCluster, failure_of
from simulations.running.ray_node import Needs, explaining


def sharded_engine(
    cluster: RayCluster, plan: Plan, compute: ComputeOptions, shards: int | None = None
) -> ShardedEngine:
    """Start the shards of a population of `plan`, one a node that has room if not given.

    Raises UserError for a plan or options that shards do not run, and for more shards than fit,
    before anything starts.
    """
    check(plan)
    if compute.reference or compute.threat_to(plan) is not None:
        raise UserError(
            "several nodes share a population in the laboratory, without attackers",
            "leave out --attack and --backend one-process",
        )
    cluster.check_resources()
    count = min(shards or len(cluster.nodes()), plan.n)
    calls = RayShards(cluster, plan, count, compute)
    try:
        return ShardedEngine(plan, calls, exact=compute.exact)
    except BaseException:
        calls.close()
        raise


class RayShards:
    """Actors that have a `Shard` each; see `Calls`."""

    def __init__(
        self, cluster: RayCluster, plan: Plan, count: int, compute: ComputeOptions
    ) -> None:
        """Start them. Raises UserError when a node cannot run its shard."""
        self.count = count
        self._ray, options = cluster.ray, cluster.options
        cluster.check_resources(count)
        needs = cluster.needs(plan, compute.sources)
        engine = {
            "sources": compute.sources,
            "workers": options.workers,
            "exact": compute.exact,
            "device": compute.device,
            "precision": compute.precision,
        }
        cuts = np.linspace(0, plan.n, count + 1).round().astype(int).tolist()
        self._actors = [
            self._ray.remote(_Actor)
            .options(
                num_cpus=options.cores,
                num_gpus=options.gpus,
                **(cluster.place(number) or {"scheduling_strategy": "SPREAD"}),
            )
            .remote()
            for number in range(count)
        ]
        started = [
            actor.start.remote(plan, range(*cuts[shard : shard + 2]), engine, needs)
            for shard, actor in enumerate(self._actors)
        ]
        try:
            self.results(started)
        except UserError:
            self.close()
            raise

    def submit(self, shard: int, name: str, *arguments: Any) -> Any:
        """Call a method of a shard."""
        return self._actors[shard].call.remote(name, *arguments)

    def results(self, submitted: Sequence[Any]) -> list[Any]:
        """Return what the calls return. Raises UserError, or FederationError for a lost shard."""
        try:
            results: list[Any] = self._ray.get(list(submitted))
        except self._ray.exceptions.RayError as error:
            raise failure_of(error, "a shard of the population is lost") from error
        return results

    def close(self) -> None:
        """End the actors."""
        for actor in self._actors:
            self._ray.kill(actor)


class _Actor:
    """A node's shard."""

    def start(self, plan: Plan, peers: range, options: Mapping[str, Any], needs: Needs) -> None:
        self._stack = ExitStack()  # open as long as the process lives
        with explaining():
            needs.meet(self._stack)
            self._shard = Shard(plan, peers, options)

    def call(self, name: str, *arguments: Any) -> Any:
        with explaining():
            return getattr(self._shard, name)(*arguments)
