"""Runs on a Ray cluster: each is a task that asks for cores, and its directory comes back whole.

Nodes need panmesh of the same version, and no shared disk: plans, data sets and the user's project
are sent, each once a node. A run whose node dies is repeated by Ray, `RETRIES` times at most. Ray's
own messages are pickles: a cluster must be trusted.
"""

from __future__ import annotations

import hashlib
import sys
import tempfile
import time
import uuid
from collections.abc import Generator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, Self

import numpy as np

from peer.base.files.atomic import write_atomically
from peer.base.logs import warn_once
from peer.base.sources import Sources
from peer.base.user_code import user_code_errors
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.lazy_rows import unread
from peer.data.loading.loading import data_key
from peer.errors import FederationError, UserError, install
from peer.learning.from_samples import load_data
from peer.learning.kinds.kind import kind_of
from peer.learning.training.tasks import task_for
from peer.plan import Plan
from peer.storage.run_directory import SUMMARY
from peer.system.abilities import is_unix
from simulations.running.ray_node import CANNOT_TRAVEL, TRAVEL_HINT, Needs, make_run, versions
from simulations.running.ray_project import project_folders, runtime_environment
from simulations.running.ray_start import connected
from simulations.running.run import clear_run
from simulations.running.run_tasks import RunTask, Show

RETRIES = 3
"""How often a run is repeated whose node or process died."""
POLL_SECONDS = 0.5


@dataclass(frozen=True)
class RayOptions:
    """Which cluster, and what a run takes of it.

    `address`: of a cluster, HOST:PORT or ray://HOST:PORT; "auto" takes the one of RAY_ADDRESS or of
    this machine, else starts one here. `cores`: of a run. `gpus`: of a run. `modules`: to import
    before a run, for methods and metrics of one's own. `nodes`: the ids of those to use, in turn;
    any if not given. `wait`: seconds for which the cluster may grow until it has room.
    """

    address: str = "auto"
    cores: int = 1
    gpus: int = 0
    modules: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    wait: float = 0.0

    @property
    def workers(self) -> int:
        """Processes of a run's engine: with one core, or a GPU, the run's own."""
        return 0 if self.cores == 1 or self.gpus else self.cores


class RayCluster:
    """A connection to a Ray cluster, for runs of some `sources`; a context manager.

    Raises UserError without Ray, when no cluster admits it, or when the project cannot be sent.
    """

    def __init__(self, options: RayOptions, sources: Sources | None = None) -> None:
        if not is_unix():
            raise UserError("--ray needs Linux or macOS", "on Windows, run it in WSL")
        try:
            import ray
        except ImportError:
            raise UserError("--ray needs Ray, which is not installed", install("ray")) from None
        self.ray: Any = ray
        self.options = options
        self._sent: dict[str, Any] = {}
        self._sources = sources or Sources()
        self._folders = project_folders(options.modules, self._sources)
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        with tempfile.TemporaryDirectory(prefix="panmesh-project-") as scratch:
            environment = runtime_environment(self._folders, self._sources, Path(scratch))
            self._stack.enter_context(connected(self.ray, self.options.address, environment))
        return self

    def __exit__(self, *_: object) -> None:
        self._sent.clear()
        self._stack.close()

    def finish(self, runs: Sequence[RunTask], show: Show) -> Generator[RunTask]:
        """Make all runs, and yield each when its directory is complete on this machine.

        `show` is called about twice a second with the rows of the runs under way. Raises
        UserError for a person's mistake, FederationError for a run that failed; other runs end
        then, and when the iterator is closed.
        """
        ray = self.ray
        self.check_resources()
        counter = ray.remote(_Counter).options(num_cpus=0, max_restarts=-1).remote()
        options = {
            "num_cpus": self.options.cores,
            "num_gpus": self.options.gpus,
            "max_retries": RETRIES,
        }
        waiting = {
            self._submit(run, counter, options | self.place(number)): run
            for number, run in enumerate(runs)
        }
        try:
            while waiting:
                ready, _ = ray.wait([*waiting], num_returns=1, timeout=POLL_SECONDS)
                for task in ready:
                    run = waiting.pop(task)
                    self._keep(run, task)
                    yield run
                self._show(counter, {run.folder for run in waiting.values()}, show)
        finally:
            for task in waiting:
                with suppress(ray.exceptions.RayError):
                    ray.cancel(task)

    def check_resources(self, shards: int = 1) -> None:
        """Raise UserError unless a run, or so many shards at once, fit into the cluster's nodes.

        Ray would wait for room for ever; this waits for `options.wait` seconds.
        """
        if self.options.wait and self._room() < shards:
            self._let_grow(shards)
        if (room := self._room()) >= shards:
            return
        cores, gpus = self.options.cores, self.options.gpus
        asked = f"{cores} cores" + (f" and {gpus} GPUs" if gpus else "")
        able = [own for own in self._resources().values() if own.get("GPU", 0) >= gpus]
        most = max((int(own.get("CPU", 0)) for own in able), default=0)
        problem = f"no node of the cluster has {asked}"
        if room:
            problem = f"the cluster has room for {room} of {shards} shards, each with {asked}"
            remedy = f"give --ray-shards {room} or fewer"
        elif gpus and not able:
            problem, remedy = f"no node of the cluster has {gpus} GPUs", "leave out --device cuda"
        else:
            remedy = f"give --ray-cores {most} or fewer" if most else "add a node with cores"
        raise UserError(problem, f"{remedy}; --ray-wait SECONDS waits for a cluster that scales up")

    def nodes(self) -> list[str]:
        """Return the ids of the live nodes that have room for a run; a head often has no cores."""
        return [node for node, own in self._resources().items() if self._fitting(own)]

    def _resources(self) -> dict[str, dict[str, float]]:
        return {node["NodeID"]: node["Resources"] for node in self.ray.nodes() if node["Alive"]}

    @property
    def _asked(self) -> dict[str, int]:
        """What a run or a shard takes, by Ray's names."""
        asked = {"CPU": self.options.cores, "GPU": self.options.gpus}
        return {name: amount for name, amount in asked.items() if amount}

    def _fitting(self, resources: Mapping[str, float]) -> int:
        """Return how many runs fit into a node at once."""
        counts = (int(resources.get(name, 0) // amount) for name, amount in self._asked.items())
        return min(counts, default=sys.maxsize)

    def _room(self) -> int:
        return sum(map(self._fitting, self._resources().values()))

    def _let_grow(self, shards: int) -> None:
        """Wait for room. An autoscaler adds nodes only for a demand: a pending placement group."""
        demand = self.ray.util.placement_group([self._asked] * shards)
        deadline = time.monotonic() + self.options.wait
        try:
            while self._room() < shards and time.monotonic() < deadline:
                time.sleep(POLL_SECONDS)
        finally:
            self.ray.util.remove_placement_group(demand)

    def place(self, number: int) -> dict[str, Any]:
        """Return on which node a run must be made."""
        if not self.options.nodes:
            return {}
        from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

        node = self.options.nodes[number % len(self.options.nodes)]
        return {"scheduling_strategy": NodeAffinitySchedulingStrategy(node, soft=False)}

    def _submit(self, run: RunTask, counter: Any, options: Mapping[str, Any]) -> Any:
        with user_code_errors(CANNOT_TRAVEL, TRAVEL_HINT):
            sent = self.ray.put(run)
        # The user's code gets a new process, or its global variables would be an earlier run's.
        remote = self.ray.remote(max_calls=1 if self._folders else 0)(make_run).options(**options)
        needs = self.needs(run.plan, run.compute.sources)
        return remote.remote([sent], needs, counter, self.options.workers)

    def needs(self, plan: Plan, sources: Sources) -> Needs:
        """Return what a node needs for a run, and send its data set. Raises UserError."""
        needs = Needs(versions(), bool(self._folders), self.options.modules)
        if not kind_of(sources).reads_samples:
            return needs  # the user's code loads the data on the node
        key = data_key(sources, plan, task_for(plan, sources.task).targets)
        if repr(key) not in self._sent:
            self._sent[repr(key)] = self._send(load_data(plan, sources, shared=True))
        return replace(needs, key=key, dataset=self._sent[repr(key)])

    def _send(self, dataset: Dataset) -> Any:
        """Put a data set into the cluster's store, equal ones once; None if nodes must load it."""
        if (rows := unread(dataset.train_x)) and rows.source.draws:
            if self._folders:
                return None
            raise UserError("inputs that change at random cannot be sent", "leave out --ray")
        dataset = dataset.in_memory()
        # What a user's loader has yet to read cannot be compared.
        digest = uuid.uuid4().hex if unread(dataset.train_x) else _digest(dataset)
        if digest not in self._sent:
            with user_code_errors(CANNOT_TRAVEL, TRAVEL_HINT):
                self._sent[digest] = self.ray.put(dataset)
        return self._sent[digest]

    def _keep(self, run: RunTask, task: Any) -> None:
        """Write the directory of a finished run; its summary last, which makes it finished."""
        try:
            files, notes = self.ray.get(task)
        except self.ray.exceptions.RayError as error:
            raise failure_of(error, f"the run {run.folder.name} failed on the cluster") from error
        for note in notes:
            warn_once(note)
        clear_run(run.folder, overwrite=True)
        for name in sorted(files, key=lambda name: name == SUMMARY):
            file = run.folder / name
            file.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(file, [files[name]])

    def _show(self, counter: Any, folders: set[Path], show: Show) -> None:
        """Show the progress, unless the counter's node has just died."""
        with suppress(self.ray.exceptions.RayError):
            rows = self.ray.get(counter.rows.remote(), timeout=POLL_SECONDS)
            under_way = [done for folder, done in rows.items() if folder in folders]
            show(sum(under_way), f"{len(under_way)} under way")


def failure_of(error: Exception, what: str) -> UserError | FederationError:
    """Return the person's mistake within an error of Ray's, or else say `what` has happened."""
    if isinstance(cause := getattr(error, "cause", None), UserError):
        return cause
    return FederationError(f"{what}: {str(error).strip().splitlines()[-1]}")


class _Counter:
    """An actor: the rows of all runs so far, by their directories."""

    def __init__(self) -> None:
        self._rows: dict[Path, int] = {}

    def report(self, folder: Path, rows: int) -> None:
        self._rows[folder] = rows

    def rows(self) -> dict[Path, int]:
        return self._rows


def _digest(dataset: Dataset) -> str:
    """Return the digest of a data set: many seeds may have the same one."""
    digest = hashlib.sha256()
    for field in fields(dataset):
        value = getattr(dataset, field.name)
        digest.update(field.name.encode())
        is_array = isinstance(value, np.ndarray)
        digest.update(np.ascontiguousarray(value).tobytes() if is_array else repr(value).encode())
    return digest.hexdigest()
