"""One federation on slow links, run by panmesh or by Flower, and what each round has cost."""

from __future__ import annotations

import json
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import fmean
from typing import Final, NamedTuple

import numpy as np
from safetensors.numpy import save_file

from peer.data.loading.loading import load_dataset
from peer.errors import FederationError
from peer.storage.run_directory import METRICS
from peer.system.children import python_command
from peer.system.linux.network import bytes_moved, has_tcp_port
from simulations.engine import children
from simulations.experiments.bench.harness import announce, timed_command
from simulations.experiments.bench.links.wires import Wire
from simulations.scenarios.real.namespaces import Namespaces, taps_of
from simulations.scenarios.spec.devices import Nat

DEVICES: Final = 4
SERVER: Final = DEVICES
"""The number of the host that runs the bootstrap node, or Flower's server."""
TRAINING, TEST = 1000, 1000
"""Images of each site."""
PORT: Final = 7700
PATIENCE: Final = 900.0
"""Seconds after which a round counts as stuck."""
_LOOK: Final = 0.05


class Link(NamedTuple):
    """Each device's link: `megabits` a second each way, the `milliseconds` of a round trip between
    any two hosts, and the `percent` of packets that it loses. The server's has no limit or loss."""

    megabits: float
    milliseconds: float
    percent: float

    @property
    def rate(self) -> float:
        """Bytes a second."""
        return self.megabits * 1e6 / 8

    def wires(self) -> list[Wire]:
        """Return the wire of each host."""
        delay = self.milliseconds / 1000 / 4
        return [Wire(self.rate, delay, self.percent / 100)] * DEVICES + [Wire(delay=delay)]


class Reached(NamedTuple):
    """The end of a round at the last device: the `seconds` since the devices were started, the
    bytes that have `moved` on a device's link in both directions, and the sites' mean `accuracy`.
    Our devices also tell the bytes of the messages that they have `sent` and `received`, and the
    seconds that they have `computed` in this round. All are means of the devices."""

    seconds: float
    moved: float
    accuracy: float
    sent: float = 0.0
    received: float = 0.0
    computed: float = 0.0


Scores = Callable[[], Sequence[tuple[float, ...]]]
"""Returns for each finished round the fields of `Reached` from `accuracy` on."""


class Hosts:
    """The processes of one run, whose files are in a `folder`."""

    def __init__(self, folder: Path, namespaces: Namespaces, stack: ExitStack) -> None:
        self.folder = folder
        self.server = f"{namespaces.addresses[SERVER]}:{PORT}"
        self.variables = children.environment() | children.ONE_THREAD | {"SAMPLES": str(folder)}
        self._namespaces, self._stack = namespaces, stack
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, host: int | None, command: Sequence[str]) -> None:
        """Start a process on a host, or with None at the bridge. It ends with the run."""
        with (self.folder / f"{name}.log").open("wb") as log:
            self._processes[name] = process = subprocess.Popen(
                self._namespaces.command(host, command),
                cwd=self.folder, env=self.variables, stdout=log, stderr=log,
            )  # fmt: skip
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    def run(self, *command: str) -> None:
        """Run a command on the server to its end. Raises FederationError."""
        inside = self._namespaces.command(SERVER, command)
        timed_command(" ".join(command), inside, cwd=self.folder, env=self.variables)

    def await_server(self) -> None:
        """Return once the server listens. Raises FederationError."""
        self._await(lambda: has_tcp_port(self._processes["server"].pid, PORT))

    def watched(self, what: str, rounds: int, scores: Scores) -> list[Reached]:
        """Return what each round has reached from now on. Raises FederationError."""
        began = time.monotonic()
        reached: list[Reached] = []
        while len(reached) < rounds:
            self._await(lambda: len(scores()) > len(reached))
            seconds = time.monotonic() - began
            reached.append(Reached(seconds, self._moved(), *scores()[len(reached)]))
            announce(f"{what}: round {len(reached)} of {rounds} after {seconds:.0f} s")
        return reached

    def _await(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            for name, process in self._processes.items():
                if process.poll():
                    log = (self.folder / f"{name}.log").read_text("utf-8", errors="replace")
                    raise FederationError(f"{name} has failed:\n{log[-2000:]}")
            if condition():
                return
            time.sleep(_LOOK)
        raise FederationError(f"nothing has happened for {PATIENCE:g} s")

    def _moved(self) -> float:
        by_device = bytes_moved(self._processes["wires"].pid)
        return fmean(by_device[taps_of(i)[0]] for i in range(DEVICES))


@contextmanager
def _hosts(link: Link, nat: Nat) -> Iterator[Hosts]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="panmesh-")))
        _write_samples(folder)
        namespaces = stack.enter_context(Namespaces(DEVICES + 1, [nat] * DEVICES))
        for host in range(DEVICES + 1):
            namespaces.cut_open(host)
        hosts = Hosts(folder, namespaces, stack)
        carrier = [*python_command(f"{__package__}.wires"), json.dumps(link.wires())]
        hosts.start("wires", None, carrier)
        yield hosts


def _write_samples(folder: Path) -> None:
    """Give each site its share of Fashion-MNIST. Raises UserError if that is not there."""
    data = load_dataset("fashion-mnist", seed=0)
    for site in range(DEVICES):
        training, test = (slice(site * size, (site + 1) * size) for size in (TRAINING, TEST))
        arrays = {
            "train_x": (data.train_x[training] * data.scale).astype(np.float32),
            "train_y": data.train_y[training],
            "test_x": (data.test_x[test] * data.scale).astype(np.float32),
            "test_y": data.test_y[test],
        }
        save_file(arrays, folder / f"site-{site}.safetensors")


def by_panmesh(method: str, link: Link, rounds: int, *, is_relayed: bool) -> list[Reached]:
    """Run the plan of `bootstrap init --model custom`. If it `is_relayed`, each device is behind a
    router. Raises UserError, and FederationError when a process fails."""
    with _hosts(link, "symmetric" if is_relayed else "none") as hosts:
        shutil.copy(Path(__file__).with_name("workload.py"), hosts.folder)
        bootstrap = python_command("bootstrap")
        plan = [f"--method={method}", f"--rounds={rounds}", f"--min-peers={DEVICES}"]
        hosts.run(*bootstrap, "init", "fleet", "--model=custom", f"--listen={hosts.server}", *plan)
        hosts.run(*bootstrap, "invite", "all", f"--uses={DEVICES}", "--out=ticket", "--state=fleet")
        hosts.start("server", SERVER, [*bootstrap, "--state=fleet"])
        hosts.await_server()
        states = [hosts.folder / f"device-{site}" for site in range(DEVICES)]
        for site, state in enumerate(states):
            code = ["--model=workload:network", "--train=workload:step"]
            own = [f"--data=workload:loaders({site})", f"--state={state}", f"--name={state.name}"]
            peer = [*python_command("peer"), "--bootstrap=ticket", *code, *own]
            hosts.start(state.name, site, peer)
        return hosts.watched(method, rounds, lambda: _scores_in(states))


def _scores_in(states: Sequence[Path]) -> list[tuple[float, ...]]:
    scores = []
    for lines in zip(*(_lines_of(state / METRICS) for state in states), strict=False):
        rows = [*map(json.loads, lines)]
        if any(row["missing"] for row in rows):
            raise FederationError(f"round {rows[0]['t']} has lacked models; is the machine busy?")
        told = (
            fmean(row[key] for row in rows) for key in ("accuracy", "wire_sent", "wire_received")
        )
        scores.append((*told, fmean(row["seconds"]["train"] for row in rows)))
    return scores


def _lines_of(file: Path) -> list[str]:
    """Return the whole lines of a file that is being written."""
    return file.read_text(encoding="utf-8").split("\n")[:-1] if file.exists() else []


def by_flower(link: Link, rounds: int) -> list[Reached]:
    """Run Flower's server and clients, without TLS. Raises like `by_panmesh`."""
    with _hosts(link, "none") as hosts:
        flower, scores = python_command(f"{__package__}.by_flower"), hosts.folder / "scores"
        hosts.variables |= {"FLWR_TELEMETRY_ENABLED": "0", "FLWR_HOME": str(hosts.folder)}
        serving = [hosts.server, str(DEVICES), str(rounds), str(scores)]
        hosts.start("server", SERVER, [*flower, "server", *serving])
        hosts.await_server()
        for site in range(DEVICES):
            hosts.start(f"client-{site}", site, [*flower, "client", hosts.server, str(site)])
        return hosts.watched(
            "Flower", rounds, lambda: [(float(line),) for line in _lines_of(scores)]
        )
