"""Four real devices of `bootstrap init --model custom`, and what each of their rounds costs.

The figures are those of the kernel and of the devices' own rows. They need Linux.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import psutil

from peer.errors import FederationError
from peer.system.memory import peak_memory
from simulations.experiments.bench.harness import announce
from simulations.running.launcher import free_port

DEVICES: Final = 4
RESTING_ROUNDS: Final = 2
PACE: Final = "15s"


class Spent(NamedTuple):
    """What a device has needed until the end of a round: its `peak` memory, the bytes `written` and
    `sent`, all its `cpu` seconds, and those of them in which the user's code has `computed`."""

    peak: int
    written: int
    sent: int
    cpu: float
    computed: float


class Fleet:
    """The files of a federation in a `folder`, whose devices are started with the `flags`."""

    def __init__(self, folder: Path, flags: Sequence[str], rounds: int) -> None:
        self._folder = folder
        self._flags = [*flags]
        self._rounds = rounds
        address = f"127.0.0.1:{free_port()}"
        where = ["--listen", address, "--advertise", address]
        self.run("bootstrap", "init", "fleet", "--model", "custom", *where)
        plan = folder / "fleet" / "plan.toml"
        text = plan.read_text(encoding="utf-8")
        for key, value in {"pace": f'"{PACE}"', "rounds": rounds, "min_peers": DEVICES}.items():
            text = re.sub(rf"(?m)^{key} = \S+", f"{key} = {value}", text)
        plan.write_text(text, encoding="utf-8")
        ticket = ["--uses", str(DEVICES + 1), "--out", "device.ticket", "--state", "fleet"]
        self.run("bootstrap", "invite", "device", *ticket)

    def run(self, *command: str) -> str:
        """Return what a module's command prints in the folder. Raises FederationError."""
        done = subprocess.run(
            [sys.executable, "-m", *command],
            cwd=self._folder, capture_output=True, encoding="utf-8", check=False,
        )  # fmt: skip
        if done.returncode:
            raise FederationError(f"{command[0]} failed:\n{(done.stdout + done.stderr)[-2000:]}")
        return done.stdout

    @contextmanager
    def _running(self, log: str, *command: str, site: int = 0) -> Iterator[psutil.Popen]:
        with (self._folder / log).open("wb") as file:
            process = psutil.Popen(
                [sys.executable, "-m", *command],
                cwd=self._folder, env=os.environ | {"SITE": str(site)}, stdout=file, stderr=file,
            )  # fmt: skip
        try:
            yield process
        finally:
            if process.poll() is None:
                process.kill()
            process.wait()

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Let the bootstrap node listen during a block. Raises FederationError if it ends first."""
        with self._running("node.log", "bootstrap", "--state", "fleet") as node:
            while node.poll() is None:
                if any(own.status == psutil.CONN_LISTEN for own in node.net_connections()):
                    yield
                    return
                time.sleep(0.1)
        log = (self._folder / "node.log").read_text(encoding="utf-8")
        raise FederationError(f"the bootstrap node has ended:\n{log[-2000:]}")

    def doctor_flags(self) -> list[str]:
        """Return the flags of `peer doctor` for a device that has not joined."""
        return ["--bootstrap", "device.ticket", "--state", "state-new", *self._flags]

    def _device_flags(self, site: int) -> list[str]:
        own = ["--state", f"state-{site}", "--name", f"device-{site}", "--listen", "127.0.0.1:0"]
        return ["--bootstrap", "device.ticket", *own, *self._flags]

    def measured(self) -> list[list[Spent]]:
        """Return what each device has spent after each round. Raises FederationError."""
        last = self._rounds + RESTING_ROUNDS
        spent: list[list[Spent]] = [[] for _ in range(DEVICES)]
        with ExitStack() as stack:
            devices = [
                stack.enter_context(
                    self._running(
                        f"device-{site}.log", "peer", *self._device_flags(site), site=site
                    )
                )
                for site in range(DEVICES)
            ]
            while min(map(len, spent)) < last:
                time.sleep(0.05)
                for site, (device, own) in enumerate(zip(devices, spent, strict=True)):
                    if len(own) < last and (found := self._after(site, device, len(own) + 1)):
                        own.append(found)
                        if site == 0:
                            announce(f"round {len(own)} of {last}")
        return spent

    def _after(self, site: int, device: psutil.Popen, t: int) -> Spent | None:
        """Return what a device has spent, once the checkpoint of its t-th round is written."""
        if device.poll() is not None:
            log = (self._folder / f"device-{site}.log").read_text(encoding="utf-8")
            raise FederationError(f"a device has ended:\n{log[-2000:]}")
        state = self._folder / f"state-{site}"
        checkpoint = state / f"checkpoint-{t % 2}.safetensors"
        if not checkpoint.exists():
            return None
        lines = (state / "metrics.jsonl").read_text(encoding="utf-8").split("\n")[:-1]
        row = json.loads(lines[t - 1]) if len(lines) >= t else None
        # The clock of files is some milliseconds behind.
        if row is None or checkpoint.stat().st_mtime < row["time"] - 0.02:
            return None
        if row["t"] != t or row["missing"]:
            raise FederationError(f"round {t} has lacked models; is the machine busy?")
        return Spent(
            peak=peak_memory(device.pid),
            written=device.io_counters().write_bytes,
            sent=row["wire_sent"],
            cpu=sum(device.cpu_times()[:2]),
            computed=float(
                (self._folder / f"clock-{site}").read_text(encoding="ascii").split()[-1]
            ),
        )
