"""A federation of real processes on this machine: one `bootstrap` and n `peer` processes.

The end of the `with` block, also by an error or Ctrl-C, ends them all. Processes are numbered in
the order of their start; a peer's index is in its rows.
"""

from __future__ import annotations

import os
import random
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import psutil

from bootstrap.methods.cfl.tree_store import TREE
from peer.base.files.atomic import write_atomically
from peer.base.sources import Sources
from peer.cli.process import ERROR, HINT, USER_ERROR
from peer.errors import FederationError, UserError
from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.plan.catalog import ESTIMATORS, FLOWER
from peer.runtime.health.file_limit import allow_open_files
from peer.runtime.start.flower_handover import HANDOVER, hand_over
from peer.storage.run_directory import METRICS, PLAN, SUMMARY, find_runs, read_json
from peer.storage.runs.merging import merge
from peer.storage.runs.rows import RowReader, read_metrics
from peer.system.abilities import can_fork, has_linux_kernel
from peer.system.children import KILL, give_way, python_command, signal_group, start
from peer.system.fork_server import Fork, ForkServer
from peer.system.limits import cores
from peer.system.memory import memory_of_process
from simulations.engine import children
from simulations.running.plans import check_sources

POLL_SECONDS, POLL_SECONDS_A_PEER = 0.2, 0.004
"""The pause between two looks at the peers grows with their number, as a look's cost does."""
MEMORY_SECONDS, MEMORY_SHARE = 3.0, 0.02
"""Memory is sampled so often, with so much of a core at most: the kernel walks every page."""
PEERS_A_CORE = 8
"""[choice] More peers get a low priority, or they would starve their node and the terminal."""
TAIL_LINES = 15
_OF_APPS = ("peer.learning.flower.learner",)
"""What the peers of a Flower app may share. These imports start no thread."""
ARGUMENTS = ("data", "model", "task", "train", "evaluate")
"""What flags and messages call the `Texts` of sources."""

OnRow = Callable[[int, MetricRow], None]


@dataclass(frozen=True)
class ProcessInputs:
    """What processes get beside the plan: the user's `sources`, and `modules` to import, for
    methods of one's own."""

    sources: Sources = field(default_factory=Sources)
    modules: tuple[str, ...] = ()

    @property
    def peer_flags(self) -> list[str]:
        """The flags of every peer. None can name an object: only a scenario's processes get one."""
        if self.sources.has_objects:
            return self.bootstrap_flags
        flags = []
        for name, text in zip(ARGUMENTS, self.sources.texts, strict=True):
            if text is not None:
                flags += ["--data", text, "--dealt"] if name == "data" else [f"--{name}", text]
        if self.sources.flower is not None:
            flags += [*self.sources.flower.flags, "--dealt"]
        return [*flags, *self.bootstrap_flags]

    @property
    def bootstrap_flags(self) -> list[str]:
        """The flags of the bootstrap node."""
        return [flag for name in self.modules for flag in ("--import", name)]

    def dry_run(self, plan: Plan) -> Shown | None:
        """Return what the dry run of a Flower app shows, if there is an app. Raises UserError."""
        if self.sources.flower is None:
            return None
        from peer.learning.flower.build import OpenApp

        return OpenApp(self.sources.flower, plan, is_dry=True).shown

    def check(self, plan: Plan, *, peers: int | None = None, forked: bool = True) -> None:
        """Raise UserError when peers with these could not run the plan, or not fit into memory.

        `peers` run at the same time, by default all. They are `forked` where the system allows it.
        """
        from peer.data.dataset.partition import deal
        from peer.data.pretrained.base import uses_base
        from peer.learning.from_samples import load_data
        from peer.learning.kinds.kind import kind_of
        from simulations.running.process_memory import check_processes, held_by_peer

        sources, kind = self.sources, kind_of(self.sources)
        check_sources(plan, sources)
        kind.check_all_sites(plan)
        if kind.reads_samples and uses_base(plan, sources.texts.model):
            # Else every process would download the base, and compute the common test features.
            data = load_data(plan, sources, shared=True)
            for index in range(plan.n if plan.adapter is None else 0):
                deal(data, plan, index, own=False)
        held = held_by_peer(plan, sources) if kind.reads_samples else 0
        peers = plan.n if peers is None else peers
        check_processes(plan, peers, held, forked=forked and can_fork())


if TYPE_CHECKING:
    from peer.learning.flower.dry_app import Shown

NO_INPUTS = ProcessInputs()
"""Nothing beside the plan."""
UNSEEN = "127.0.0.2" if has_linux_kernel() else "[::1]"
"""Where a device on loopback listens that is to be as if behind NAT: others see it at 127.0.0.1,
and so cannot dial it."""


@dataclass
class Memory:
    """Peak memory of one process, bytes: its proportional share (PSS) and what is its own (USS)."""

    pss: int = 0
    uss: int = 0

    def sample(self, pid: int) -> int:
        """Look at a process and return its PSS now; 0 for one that is gone."""
        try:
            pss, uss = memory_of_process(pid)
        except psutil.Error:
            return 0
        self.uss = max(self.uss, uss)
        self.pss = max(self.pss, pss)
        return pss


@dataclass
class ManagedProcess:
    """One process of a federation, over all its restarts."""

    name: str
    command: list[str]
    directory: Path
    process: subprocess.Popen[bytes] | Fork | None = None
    killed: bool = False
    memory: Memory = field(default_factory=Memory)
    forks: ForkServer | None = None
    inherits: tuple[int, ...] = ()
    """The handles of files that stay open in it. A fork would not have them."""

    @property
    def log(self) -> Path:
        """Where its standard output and error go."""
        return self.directory.with_suffix(".log")

    @property
    def running(self) -> bool:
        """Whether the process lives."""
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self) -> int | None:
        """The id of the process whose memory counts, None where there is none."""
        return self.process.pid if self.process is not None else None

    @property
    def untrained(self) -> bool:
        """Whether it ended as a peer whose training diverged: by its exit code, with all files."""
        if self.process is None or self.process.poll() != USER_ERROR:
            return False
        files = [self.directory / SUMMARY, *self.directory.glob(f"*/{SUMMARY}")]
        told = [read_json(file) for file in files if file.exists()]
        return any(own.get("untrained_peers") and own.get("finished") for own in told)

    def start(self, line: tuple[int, int] | None = None) -> None:
        """Start or restart the process with its state. `line` has the descriptors of its standard
        input and output; without it there is no input, and the output goes to the log."""
        if self.running:
            raise FederationError(f"{self.name} is running already")
        variables = _variables()
        with self.log.open("ab") as log, Path(os.devnull).open("rb") as nothing:
            stdin, stdout = line or (nothing.fileno(), log.fileno())
            streams = stdin, stdout, log.fileno()
            fork = self.forks and self.forks.fork(self.name, self.command, streams, variables)
            self.process = fork or start(
                self.command,
                stdin=stdin,
                stdout=stdout,
                stderr=log,
                env=variables,
                handles=self.inherits,
                # A group of its own: Ctrl-C reaches the launcher only, which then ends all.
                own_group=True,
            )
        self.killed = False

    def send(self, number: int) -> None:
        """Send a signal to the process and what it has started, if it lives."""
        if self.process is not None and self.process.poll() is None:
            signal_group(self.process.pid, number)

    def kill(self) -> None:
        """End the process at once, as a crash does, and wait until it is gone."""
        self.send(KILL)
        if self.process is not None:
            self.process.wait()
        self.killed = True

    def tail(self) -> str:
        """Return the last lines of its log."""
        if not self.log.exists():
            return ""
        lines = self.log.read_text(encoding="utf-8", errors="replace").splitlines()
        return "\n".join(lines[-TAIL_LINES:])

    def mistake(self) -> UserError | None:
        """Return the person's mistake for which the process has ended, as it told it itself."""
        if self.process is None or self.process.poll() != USER_ERROR:
            return None
        lines = self.tail().splitlines()
        places = [i for i, line in enumerate(lines) if line.startswith(ERROR)]
        if not places:
            return None
        error, *rest = lines[places[-1] :]
        hint = next((line for line in rest if line.startswith(HINT)), HINT)
        return UserError(error.removeprefix(ERROR), hint.removeprefix(HINT))


class FederationProcesses:
    """Runs a plan as one bootstrap process and n peer processes under `directory`.

    Use as a context manager: entering starts all, leaving ends all.

        with FederationProcesses(plan, Path("runs/mine")) as federation:
            federation.wait(timeout=120, on_row=lambda number, row: print(row))
            summary = federation.collect(Path("runs/mine"))

    Args:
        plan: what to run.
        directory: where logs and state go: `bootstrap/`, `peer-0/`, ... and a .log beside each.
        peers: number of peer processes, the plan's n if not given.
        peer_flags: more flags of every peer.
        one_peer_flags: more flags of single peers, by process number.
        bootstrap_flags: more flags of the bootstrap node.
        module: what is run as a peer.
        host: where the bootstrap node listens.
        forks: the plan's `started_forks`, if the caller has them already.
        shown: the `dry_run` of a Flower app, which the peers then need not repeat.

    Peers of a plan that permutes get a secret, made for this run.

    Raises UserError when `directory` holds the state of another run.
    """

    def __init__(
        self,
        plan: Plan,
        directory: Path,
        *,
        peers: int | None = None,
        peer_flags: Sequence[str] = (),
        one_peer_flags: Mapping[int, Sequence[str]] | None = None,
        bootstrap_flags: Sequence[str] = (),
        module: str = "peer",
        host: str = "127.0.0.1",
        forks: ForkServer | None = None,
        shown: Shown | None = None,
    ) -> None:
        self.plan = plan
        self.directory = directory
        self.address = f"{host}:{free_port()}"
        if (directory / PLAN).exists():
            raise UserError(f"{directory} holds an earlier federation", "name another directory")
        allow_open_files()  # there is a socket for every peer
        directory.mkdir(parents=True, exist_ok=True)
        plan_file = directory / PLAN
        plan_file.write_text(plan.to_toml(), encoding="utf-8")
        if shown is not None:
            hand_over(shown, plan, directory)
        # Other modules measure or emulate a device, and start as on one.
        self.forks = forks or ForkServer("peer", preloaded(plan), directory)
        self.bootstrap = self._worker(
            "bootstrap",
            ["bootstrap", "--plan", str(plan_file), "--listen", self.address, *bootstrap_flags],
        )
        common = [module, "--bootstrap", self.address]
        if plan.permutes:
            secret = directory / "secret.txt"
            write_atomically(secret, secrets.token_hex(32), mode=0o600)
            common += ["--secret-file", str(secret)]
        single = one_peer_flags or {}
        self.peers = [
            self._worker(f"peer-{number}", [*common, *peer_flags, *single.get(number, ())])
            for number in range(plan.n if peers is None else peers)
        ]
        self._readers = [RowReader(worker.directory / METRICS, MetricRow) for worker in self.peers]
        self._started = self._ended = self._next_memory = 0.0
        self.peak_memory = 0
        """The most bytes (PSS) that all processes were seen to hold together."""
        self.on_present: Callable[[int], None] = lambda _: None
        """It is told again and again how many peers have joined, and have their data and model."""
        self._unready = [reader.path for reader in self._readers]

    def _worker(self, name: str, module: list[str]) -> ManagedProcess:
        state = self.directory / name
        command = [*python_command(module[0]), *module[1:], "--state", str(state)]
        return ManagedProcess(name=name, command=command, directory=state, forks=self.forks)

    @property
    def wall_s(self) -> float:
        """Seconds from the start of the first process until `wait` returned, or until now."""
        return (self._ended or time.monotonic()) - self._started

    def start(self) -> None:
        """Start the bootstrap node and every peer."""
        self._started, self._ended = time.monotonic(), 0.0
        self.bootstrap.start()
        for worker in self.peers:
            worker.start()
            if len(self.peers) > PEERS_A_CORE * cores() and worker.process is not None:
                give_way(worker.process.pid)
            self._tell_present()  # on busy cores, starting them all takes a while

    def _tell_present(self) -> None:
        # A peer opens its file of metrics when it is ready for the first round.
        self._unready = [file for file in self._unready if not file.exists()]
        self.on_present(len(self.peers) - len(self._unready))

    def poll(self, on_row: OnRow | None = None) -> None:
        """Read new rows, sample memory, and check the processes.

        When one has failed, raises its UserError, or FederationError with the tail of its log.
        """
        for number, reader in enumerate(self._readers):
            for row in reader.poll():
                if (number, row.t) == (0, 1):  # the peers have their data and models by now
                    self._next_memory = 0.0
                if on_row is not None:
                    on_row(number, row)
        self._tell_present()
        if time.monotonic() >= self._next_memory:
            spent = time.thread_time()
            self._sample_memory()
            spent = time.thread_time() - spent
            self._next_memory = time.monotonic() + max(MEMORY_SECONDS, spent / MEMORY_SHARE)
        for worker in (self.bootstrap, *self.peers):
            code = worker.process.poll() if worker.process is not None else None
            if code not in (None, 0) and not worker.killed and not worker.untrained:
                if (mistake := worker.mistake()) is not None:
                    raise mistake
                how = f"was killed by signal {-code}" if code and code < 0 else f"ended with {code}"
                raise FederationError(
                    f"{worker.name} {how}; the end of {worker.log}:\n{worker.tail()}"
                )

    def wait(self, timeout: float, on_row: OnRow | None = None) -> None:
        """Wait until every peer process that was not killed has ended well.

        Raises like `poll`, and FederationError when `timeout` seconds pass.
        """
        self.wait_for(lambda: self.over, timeout, on_row)
        self.poll(on_row)
        self._ended = time.monotonic()

    @property
    def over(self) -> bool:
        """Whether no peer process runs any more."""
        return not any(worker.running for worker in self.peers)

    def rest(self, seconds: float) -> None:
        """Let time pass until the processes are looked at again."""
        time.sleep(seconds)

    def wait_for(
        self, condition: Callable[[], bool], timeout: float, on_row: OnRow | None = None
    ) -> None:
        """Poll until `condition()` holds. Raises FederationError as `wait` does."""
        deadline = time.monotonic() + timeout
        while True:
            self.poll(on_row)
            if condition():
                return
            if time.monotonic() > deadline:
                raise FederationError(f"not done after {timeout:.0f} s\n{self._unfinished()}")
            self.rest(max(POLL_SECONDS, POLL_SECONDS_A_PEER * len(self.peers)))

    def collect(self, target: Path, *, extra: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Merge the peers' state into the run directory `target` and return the summary.

        Adds `extra`, `memory_pss_mb` and `memory_uss_mb` (each peer's peak, in order of start),
        `memory_total_mb` (peak of all processes' PSS together), and a coordinator's tree and split
        attempts. Raises FederationError when no peer has finished a round.
        """
        written = [own.directory for own in self.peers if any(own.directory.rglob(METRICS))]
        runs = [run for directory in written for run in find_runs(directory)]
        if not runs:
            raise FederationError("no peer has finished a round")
        memory = {
            "memory_total_mb": round(self.peak_memory / 1e6, 1),
            "memory_pss_mb": [round(worker.memory.pss / 1e6, 1) for worker in self.peers],
            "memory_uss_mb": [round(worker.memory.uss / 1e6, 1) for worker in self.peers],
        }
        summary = merge(
            runs,
            target,
            wall_s=self.wall_s,
            extra={**memory, **self.told(), **(extra or {})},
            attempts=self._attempts(),
            revise=self.revise,
        )
        tree = self.bootstrap.directory / TREE
        if tree.exists():
            shutil.copytree(tree, target / TREE, dirs_exist_ok=True)
        return summary

    def told(self) -> dict[str, Any]:
        """Return what a kind of federation adds to the summary."""
        return {}

    def revise(self, row: MetricRow, choice: TopologyRow) -> tuple[MetricRow, TopologyRow]:
        """Return the rows of a round as the federation knows better than the peer did."""
        return row, choice

    def _attempts(self) -> list[dict[str, Any]]:
        """Return what a coordinator wrote of its attempts to split clusters."""
        if not (self.bootstrap.directory / METRICS).exists():
            return []
        told = read_metrics(self.bootstrap.directory)
        return [row.notes["attempt"] for row in told if "attempt" in row.notes]

    def terminate(self, grace: float = 12.0) -> None:
        """End every process: SIGTERM, then SIGKILL to those still there after `grace` seconds."""
        workers = [self.bootstrap, *self.peers]
        for worker in workers:
            if worker.running:
                worker.killed = True
                worker.send(signal.SIGTERM)
        deadline = time.monotonic() + grace
        for worker in workers:
            if worker.process is not None:
                with suppress(subprocess.TimeoutExpired):
                    worker.process.wait(max(0.0, deadline - time.monotonic()))
        self._kill_all()

    def kill_processes(self) -> None:
        """End the node and every peer at once, and wait until they are gone."""
        living = [worker for worker in (self.bootstrap, *self.peers) if worker.running]
        # All get the signal first: even dying takes long while the others hold the cores.
        for worker in living:
            worker.send(KILL)
        for worker in living:
            worker.kill()

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self._kill_all()
            raise
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        try:
            # After an error nobody needs the peers to say goodbye.
            self.terminate(grace=12.0 if error is None else 2.0)
        finally:
            self._kill_all()

    def _kill_all(self) -> None:
        self.kill_processes()
        self.forks.close()
        (self.directory / HANDOVER).unlink(missing_ok=True)

    def _sample_memory(self) -> None:
        server = self.forks.pid
        total = Memory().sample(server) if server else 0
        total += sum(
            worker.memory.sample(pid)
            for worker in (self.bootstrap, *self.peers)
            if worker.running and (pid := worker.pid) is not None
        )
        self.peak_memory = max(self.peak_memory, total)

    def _unfinished(self) -> str:
        waiting = [worker for worker in self.peers if worker.running]
        names = ", ".join(worker.name for worker in waiting)
        tail = f"; the end of {waiting[0].log}:\n{waiting[0].tail()}" if waiting else ""
        return f"still running: {names}{tail}"


def _variables() -> dict[str, str]:
    return children.environment() | children.ONE_THREAD | {"PYTHONUNBUFFERED": "1"}


def started_forks(
    plan: Plan, directory: Path, data: str | None, shown: Shown | None = None
) -> ForkServer:
    """Return the fork server of a federation, which imports while the caller goes on. Close it."""
    modules = preloaded(plan, data)
    if shown is not None and shown.uses_torch:
        # Its optimisers import the latter at their first use, for seconds.
        modules += ["torch", "torch._dynamo"]
    forks = ForkServer("peer", modules, directory)
    forks.start(_variables())
    return forks


def preloaded(plan: Plan, data: str | None = None) -> list[str]:
    """Return the modules that every peer of a plan with these `data` imports, sooner or later."""
    modules = ["peer.cli.main", "peer.cli.last_lines", "peer.runtime.runner", "peer.learning.build"]
    modules += ["peer.views.tracking.tracker", "numpy.ma", "numpy.random", "zmq.utils.garbage"]
    modules += ["peer.data.loading.loading", "simulations.running.warm_peer"]
    if plan.table.label or "label=" in (data or "").partition("#")[2]:
        modules += ["peer.tables.loading.kind", "peer.tables.models.candidates"]
        if plan.has_sums:
            modules += ["peer.tables.common.live.service"]
    if plan.traits.matcher:
        modules += [f"peer.matching.{plan.traits.matcher}"]
    if plan.model == FLOWER:
        # The launcher has imported Flower by now, if it is installed, and without its telemetry.
        modules += [name for name in _OF_APPS if name in sys.modules]
    elif plan.model in ESTIMATORS:
        modules += ["scipy.stats"]  # scikit-learn itself may import pyarrow, which starts a thread
    else:
        modules += ["peer.learning.training.torch_learner", "peer.learning.modules.models"]
    if plan.blends or plan.has_verdict or plan.privacy.enabled:
        modules += ["scipy.special", "scipy.optimize"]
    return modules


_PORT_DRAWS = 10_000
"""[choice] So many draws all but surely find a port, even if only one in 500 is free."""
_given_out: set[int] = set()
"""Ports that this process was told are free: whoever asked may not have bound them yet."""


def free_port() -> int:
    """Return a TCP port of the loopback interface that is free now, as is the one after it.

    A node listens on two: control, and data on the next. Both lie below the ports that the system
    gives to outgoing connections: such a connection could take one before the node binds it. No
    port is returned twice.

    Raises OSError if no socket can be opened, and FederationError if no port can be bound.
    """
    entropy = random.SystemRandom()
    for _ in range(_PORT_DRAWS):
        port = entropy.randrange(12_000, 32_000, 2)
        if port in _given_out:
            continue
        with socket.socket() as first, socket.socket() as second, suppress(OSError):
            first.bind(("127.0.0.1", port))
            second.bind(("127.0.0.1", port + 1))
            _given_out.add(port)
            return port
    raise FederationError("no two ports from 12000 to 31999 can be bound on 127.0.0.1")
