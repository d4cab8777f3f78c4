"""Runs on a Ray cluster: each is a task that asks for cores, and its directory comes back whole.

Nodes need panmesh of the same version, and no shared disk: plans and data sets are sent, each data
set once a node, and a finished run's directory is returned. A run whose node dies is repeated by
Ray, `RETRIES` times at most. Ray's own messages are pickles: a cluster must be trusted.
"""

from __future__ import annotations

import hashlib
import importlib.util
import logging
import os
import shutil
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields
from importlib.metadata import version
from pathlib import Path
from typing import Any, NamedTuple, Self

import numpy as np

from peer.base.files.atomic import write_atomically
from peer.base.sources import Sources
from peer.base.user_code import first_line, import_module
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.lazy_rows import unread
from peer.data.loading.loading import data_key
from peer.errors import FederationError, UserError, install
from peer.learning.build import load_data, provide, task_for
from peer.plan import Plan
from peer.storage.run_directory import SUMMARY
from simulations.engine.children import NAMES, hides_panmesh
from simulations.running.run import clear_run

RETRIES = 3
"""How often a run is repeated whose node or process died."""
POLL_SECONDS = 0.5
LOOK_SECONDS = 5.0

Told = Callable[[int], None]
"""Called with the number of rows that a run has so far."""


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


@dataclass(frozen=True)
class RemoteRun:
    """A run on a cluster.

    `name`: unique, for progress. `work` makes the run in a directory of a node; it must be
    importable there. `plan` and `sources` name the data set to send.
    """

    name: str
    folder: Path
    work: Callable[[Path, Told], None]
    plan: Plan
    sources: Sources = Sources()  # noqa: RUF009 - it is frozen


class Failure(NamedTuple):
    """A person's mistake that came to light on a node."""

    message: str
    hint: str


class RayCluster:
    """A connection to a Ray cluster; a context manager.

    Entering raises UserError without Ray, or when no cluster answers at the address.
    """

    def __init__(self, options: RayOptions) -> None:
        try:
            import ray
        except ImportError:
            raise UserError("--ray needs Ray, which is not installed", install("ray")) from None
        self.ray: Any = ray
        self.options = options
        self._sent: dict[str, Any] = {}

    def __enter__(self) -> Self:
        address = None if self.options.address == "auto" else self.options.address
        named = address or os.environ.get("RAY_ADDRESS", "")
        if named.startswith("ray://") and importlib.util.find_spec("grpc") is None:
            raise UserError(f"{named} needs Ray's client, which is not installed", install("ray"))
        try:
            if address is not None:
                _look(address)
            with tempfile.TemporaryDirectory(prefix="panmesh-modules-") as folder:
                self.ray.init(
                    address, include_dashboard=False if address is None else None,
                    log_to_driver=False, logging_level=logging.ERROR, configure_logging=False,
                    runtime_env=_environment(self.options.modules, Path(folder)),
                )  # fmt: skip
        except (OSError, ValueError, RuntimeError, self.ray.exceptions.RayError) as error:
            raise UserError(
                f"no Ray cluster answers at {self.options.address}: {first_line(error)}",
                "start one with `ray start --head`, or leave out the address",
            ) from None
        return self

    def __exit__(self, *_: object) -> None:
        self._sent.clear()
        self.ray.shutdown()

    def finish(
        self, runs: Sequence[RemoteRun], show: Callable[[Mapping[str, int]], None]
    ) -> Iterator[RemoteRun]:
        """Make all runs, and yield each when its directory is complete on this machine.

        `show` is called about twice a second with the rows of the runs under way, by name. Raises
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
                self._show(counter, {run.name for run in waiting.values()}, show)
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

    def _submit(self, run: RemoteRun, counter: Any, options: Mapping[str, Any]) -> Any:
        remote = self.ray.remote(_make).options(**options)
        dataset = self.send(run.plan, run.sources)
        return remote.remote(run, dataset, self.options.modules, versions(), counter)

    def send(self, plan: Plan, sources: Sources) -> Any:
        """Put the data set of a run into the cluster's store, equal ones once. Opaque sources have
        none: the user's function makes their loaders on the node."""
        if sources.is_opaque:
            return None
        key = repr(key_of(plan, sources))
        if key not in self._sent:
            dataset = load_data(plan, sources, shared=True)
            if (rows := unread(dataset.train_x)) and rows.source.draws:
                raise UserError("inputs that change at random cannot be sent", "leave out --ray")
            dataset = dataset.in_memory()
            digest = _digest(dataset)
            if digest not in self._sent:
                self._sent[digest] = self.ray.put(dataset)
            self._sent[key] = self._sent[digest]
        return self._sent[key]

    def _keep(self, run: RemoteRun, task: Any) -> None:
        """Write the directory of a finished run; its summary last, which makes it finished."""
        try:
            result = self.ray.get(task)
        except self.ray.exceptions.RayError as error:
            told = str(error).strip().splitlines()[-1]
            raise FederationError(
                f"the run {run.folder.name} failed on the cluster: {told}"
            ) from error
        if isinstance(result, Failure):
            raise UserError(*result)
        clear_run(run.folder, overwrite=True)
        for name in sorted(result, key=lambda name: name == SUMMARY):
            file = run.folder / name
            file.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(file, [result[name]])

    def _show(
        self, counter: Any, names: set[str], show: Callable[[Mapping[str, int]], None]
    ) -> None:
        """Show the progress, unless the counter's node has just died."""
        with suppress(self.ray.exceptions.RayError):
            rows = self.ray.get(counter.rows.remote(), timeout=POLL_SECONDS)
            show({name: done for name, done in rows.items() if name in names})


def _look(address: str) -> None:
    """Raise OSError or ValueError unless something listens there: Ray itself tries for minutes."""
    host, _, port = address.removeprefix("ray://").rpartition(":")
    socket.create_connection((host, int(port)), timeout=LOOK_SECONDS).close()


class _Counter:
    """An actor: the rows of all runs so far, by name."""

    def __init__(self) -> None:
        self._rows: dict[str, int] = {}

    def report(self, name: str, rows: int) -> None:
        self._rows[name] = rows

    def rows(self) -> dict[str, int]:
        return self._rows


def _make(
    run: RemoteRun,
    dataset: Dataset | None,
    modules: Sequence[str],
    expected: Mapping[str, str],
    counter: Any,
) -> dict[str, bytes] | Failure:
    """Make a run on a node, and return its files by their paths in the run directory."""
    try:
        prepare_node(run.plan, run.sources, dataset, modules, expected)
        with tempfile.TemporaryDirectory(prefix="panmesh-run-") as directory:
            folder = Path(directory) / "run"
            run.work(folder, lambda rows: counter.report.remote(run.name, rows))
            files = [path for path in folder.rglob("*") if path.is_file()]
            return {str(path.relative_to(folder)): path.read_bytes() for path in files}
    except UserError as error:
        return Failure(error.message, error.hint)


def prepare_node(
    plan: Plan,
    sources: Sources,
    dataset: Dataset | None,
    modules: Sequence[str],
    expected: Mapping[str, str],
) -> None:
    """Give this process of a node the modules and the data set of a run. Raises UserError when its
    versions are not those `expected`."""
    if (here := versions()) != expected:
        raise UserError(f"a node of the cluster has {here}, this machine {dict(expected)}")
    for module in modules:
        import_module(module, "--import")
    if dataset is not None:
        provide(key_of(plan, sources), dataset)


def key_of(plan: Plan, sources: Sources) -> tuple[Any, ...]:
    """Return the key of a plan's data set, or of that of the sources."""
    return data_key(sources, plan, task_for(plan, sources.task).targets)


def versions() -> dict[str, str]:
    """The releases on which the numbers of a run depend, without the build (+cpu, +cu128)."""
    return {name: version(name).partition("+")[0] for name in ("panmesh", "torch", "numpy")}


def _digest(dataset: Dataset) -> str:
    """Return the digest of a data set: many seeds may have the same one."""
    digest = hashlib.sha256()
    for field in fields(dataset):
        value = getattr(dataset, field.name)
        digest.update(field.name.encode())
        is_array = isinstance(value, np.ndarray)
        digest.update(np.ascontiguousarray(value).tobytes() if is_array else repr(value).encode())
    return digest.hexdigest()


def _environment(modules: Sequence[str], folder: Path) -> dict[str, Any]:
    """Return Ray's runtime environment, whose `folder` takes the user's modules to the nodes.

    These are all that this process has imported from the working directory, `modules` and what
    they import among them. Installed packages are not, even where an environment lies inside it.
    """
    for name in modules:
        import_module(name, "--import")
    here = Path.cwd()
    # Without a folder of its own, Ray puts these first on its workers' search path.
    first = (here, Path(sys.argv[0]).resolve().parent)
    if not modules and not any(hides_panmesh(str(place)) for place in first):
        return {}
    for name, module in [*sys.modules.items()]:
        top = name.partition(".")[0]
        # Not getattr: lazy modules of libraries answer it by importing.
        file = getattr(module, "__dict__", {}).get("__file__")
        if not isinstance(file, str) or top in (*NAMES, "__main__", "__mp_main__"):
            continue
        source = Path(file)
        if not source.is_relative_to(here) or _installed(source, here):
            continue
        package = source.stem == "__init__"
        # The folder of sys.path in which it was found: `here`, or such as here/src.
        place = Path(*source.parts[-(name.count(".") + 1 + package) :])
        if place.parts[0].partition(".")[0] != top or (folder / place).exists():
            continue
        (folder / place).parent.mkdir(parents=True, exist_ok=True)
        if package:  # whole, with its data files and the modules that it imports later
            shutil.copytree(source.parent, (folder / place).parent, dirs_exist_ok=True)
        else:
            shutil.copy(source, folder / place)
    (folder / "panmesh.txt").write_text("The user's modules.\n")  # Ray sends no empty folder
    return {"working_dir": str(folder)}


def _installed(file: Path, here: Path) -> bool:
    """Tell whether a file belongs to Python or to an environment, and not to the user."""
    homes = [Path(prefix) for prefix in (sys.prefix, sys.base_prefix)]
    return not {"site-packages", "dist-packages"}.isdisjoint(file.parts) or any(
        file.is_relative_to(home / "lib" if here.is_relative_to(home) else home) for home in homes
    )
