"""Many real peers on one machine: whether they finish, whom they take for dead, what they cost."""

from __future__ import annotations

import math
import os
import random
import re
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from statistics import fmean

import psutil

from peer.errors import UserError
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.system.limits import open_files
from simulations.experiments.bench.harness import Row, announce, busy_core, markdown_table
from simulations.running.launcher import NO_INPUTS, FederationProcesses
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import time_allowed

ROUNDS, CLUSTERS = 10, 4
ALARMS = {
    "false_deaths": rb"\bpeer (?P<index>\d+) (?:dead|lost)\b",
    "false_unreachable": rb"\bpeer (?P<index>\d+) is alive, but nobody answers at",
    "node_lost": rb"bootstrap node .*\blost\b",
}
"""The lines of the logs that are counted, unless they are about a peer that was killed before."""
SAMPLE_SECONDS = 1.0


def crowd_plan(n: int) -> Plan:
    """Return the plan of n peers. They have so little to learn that all other costs show."""
    shares = {"train_per_peer": 50, "test_per_peer": 50}
    return Plan.model_validate(
        {
            "n": n,
            "rounds": ROUNDS,
            "method": "panm-grad",
            "data": "digits",
            "matching": {"l": 10, "k": 3},
            "partition": {"kind": "rotation", "clusters": CLUSTERS, **shares},
            "training": {"batch": 10},
        }
    )


def run_crowds(sizes: Sequence[int], *, busy: bool = False, kill: int = 0) -> Iterator[Row]:
    """Yield the row of `run_crowd` for each size, with `cpu_ratio`: its `cpu_s` over the first's.

    Raises UserError before anything is measured, and FederationError when a process fails.
    """
    if min(sizes) - kill < CLUSTERS:
        raise UserError(
            f"a crowd needs {CLUSTERS} peers that are not killed",
            "give larger --sizes, or a smaller --kill",
        )
    NO_INPUTS.check(crowd_plan(max(sizes)))
    costs = []
    for n in sizes:
        announce(f"{n} real peers")
        with tempfile.TemporaryDirectory(prefix="panmesh-bench-") as folder:
            row = run_crowd(n, Path(folder), busy=busy, kill=kill)
        costs.append(row["cpu_s"])
        yield row | {"cpu_ratio": costs[-1] / costs[0] if costs[0] and costs[-1] else None}


def run_crowd(
    n: int, folder: Path, *, busy: bool = False, kill: int = 0, timeout: float | None = None
) -> Row:
    """Run n real peers, whose logs stay in `folder`, and return what was measured.

    With `busy`, another program keeps a core busy. `kill` peers get SIGKILL in the first half of
    the rounds. After `timeout` seconds the run is stopped, and reported as far as it came.

    The row has `n`, `killed`, the counts of `ALARMS`, and these figures, which are None if unknown:
        rounds, rounds_due: the rounds that the survivors have finished, and should have.
        precision: the survivors' mean in their last round.
        start_s, wall_s: the seconds until the last peer began round 1, and in all.
        cpu_s: the CPU seconds of the peers' whole lives, for each round that one finished.
        node_s: the CPU seconds of the node. Its imports would flatter the `cpu_s` of a large n.
        memory_mb: the peak PSS of the peers, the node and the fork server together.
        connections: the most TCP connections that a peer was seen to have.
        same: whether the final losses equal the exact laboratory's. Kills leave it unknown.

    Raises FederationError when a process fails.
    """
    plan = crowd_plan(n)
    federation = FederationProcesses(plan, folder)
    watch, began = Watch(federation, kill), time.time()
    allowed = time_allowed(plan) if timeout is None else timeout

    def is_over() -> bool:
        watch.count_connections()
        return federation.over or federation.wall_s > allowed

    spent = _cpu_of_ended(os.getpid())
    with busy_core() if busy else nullcontext(), federation:
        federation.wait_for(is_over, math.inf, watch.take)
        federation.poll(watch.take)
        wall_s, alarms = federation.wall_s, watch.false_alarms()
        node_s = sum(psutil.Process(federation.bootstrap.pid).cpu_times()[:2])
        federation.kill_processes()
        # The fork server and the busy program still run, so their own time is not counted.
        spent = _cpu_of_ended(os.getpid()) - spent - node_s
        spent += _cpu_of_ended(server) if (server := federation.forks.pid) else 0
    rows = watch.rows.values()
    survivors = [row for row in rows if row.index not in watch.killed]
    last = {row.index: row for row in survivors}
    precisions = [row.precision for row in last.values() if row.precision is not None]
    starts = [row.time - row.seconds.round - began for row in rows if row.t == 1]
    return {
        "n": n,
        "killed": len(watch.killed),
        "rounds": len(survivors),
        "rounds_due": (n - len(watch.killed)) * ROUNDS,
        "precision": fmean(precisions) if precisions else None,
        **alarms,
        "start_s": max(starts, default=None),
        "wall_s": wall_s,
        "cpu_s": spent / len(rows) if rows else None,
        "node_s": node_s,
        "memory_mb": federation.peak_memory / 1e6,
        "connections": watch.connections,
        "same": None if kill else {i: row.loss for i, row in last.items()} == _exact_losses(plan),
    }


class Watch:
    """Follows a running federation, and kills `kill` peers, which are drawn from its seed."""

    def __init__(self, federation: FederationProcesses, kill: int) -> None:
        self._peers = federation.peers
        self._logs = [own.log for own in (federation.bootstrap, *federation.peers)]
        draws = random.Random(federation.plan.seed)
        victims = draws.sample(range(federation.plan.n), kill)
        self._last_round = {index: draws.randint(1, ROUNDS // 2) for index in victims}
        self._next_sample = 0.0
        self._most_files = self.connections = 0
        self.rows: dict[tuple[int, int], MetricRow] = {}
        """The rows by index and round. A peer may write a round's row more than once."""
        self.killed: dict[int, dict[Path, int]] = {}
        """For the index of each killed peer, how long every log was at its death."""

    def take(self, number: int, row: MetricRow) -> None:
        """Keep a row of a process, and kill that process if its time has come."""
        self.rows[row.index, row.t] = row
        if row.t == self._last_round.get(row.index) and self._peers[number].running:
            self.killed[row.index] = {log: log.stat().st_size for log in self._logs}
            self._peers[number].kill()

    def count_connections(self) -> None:
        """Count the connections of the peer with the most open files, if these are a new record.

        Files are cheap to count, whereas connections take a walk through all of the machine's.
        """
        if time.monotonic() < self._next_sample:
            return
        self._next_sample = time.monotonic() + SAMPLE_SECONDS
        with suppress(psutil.Error):  # a peer has just ended
            living = [psutil.Process(own.pid) for own in self._peers if own.running]
            fullest = max(living, key=open_files, default=None)
            if fullest and (files := open_files(fullest)) > self._most_files:
                name = "net_connections" if psutil.version_info >= (6,) else "connections"
                connected = sum(bool(own.raddr) for own in getattr(fullest, name)("tcp"))
                self._most_files, self.connections = files, max(self.connections, connected)

    def false_alarms(self) -> dict[str, int]:
        """Return how often the logs raise each of the `ALARMS` about somebody who was alive."""
        counts = dict.fromkeys(ALARMS, 0)
        for log in self._logs:
            text = log.read_bytes()
            for name, pattern in ALARMS.items():
                for line in re.finditer(pattern, text):
                    death = self.killed.get(int(line["index"])) if line.groups() else None
                    counts[name] += death is None or line.start() < death[log]
        return counts


def _cpu_of_ended(parent: int) -> float:
    """Return the CPU seconds of the children whose end a process has awaited."""
    # On macOS, which has no fork server, psutil knows nothing of children.
    times = os.times() if parent == os.getpid() else psutil.Process(parent).cpu_times()
    return float(times.children_user + times.children_system)


def _exact_losses(plan: Plan) -> dict[int, float]:
    with PopulationMaker(ComputeOptions(exact=True)) as maker:
        *_, last = maker.make(plan).run()
    return {row["index"]: row["loss"] for row in last}


_FIGURES = {
    "killed": ("peers killed", "d"),
    "rounds": ("rounds finished by the survivors", ",d"),
    "rounds_due": ("rounds due", ",d"),
    "precision": ("precision", ".3f"),
    "false_deaths": ("living peers declared dead", ",d"),
    "false_unreachable": ("living peers declared unreachable", ",d"),
    "node_lost": ("bootstrap node declared lost", ",d"),
    "start_s": ("seconds until round 1", ".1f"),
    "wall_s": ("seconds in all", ".1f"),
    "cpu_s": ("CPU seconds per peer and round", ".3f"),
    "cpu_ratio": ("their ratio to the first size", ".2f"),
    "node_s": ("CPU seconds of the bootstrap node", ".1f"),
    "memory_mb": ("memory of all, MB (PSS)", ",.0f"),
    "connections": ("most TCP connections of a peer", "d"),
    "same": ("losses equal the exact laboratory's", ""),
}


def crowd_table(found: Iterable[Row]) -> str:
    """Return the rows of `run_crowds` as a Markdown table with a column for each size."""
    sizes = list(found)
    lines = [
        {"title": title, "cells": " | ".join(_cell(size[key], form) for size in sizes)}
        for key, (title, form) in _FIGURES.items()
    ]
    head = "| peers | " + " | ".join(str(size["n"]) for size in sizes) + " |"
    return markdown_table(head, "| {title} | {cells} |", lines)


def _cell(value: object, form: str) -> str:
    if isinstance(value, bool):
        return "yes" if value else "NO"
    return "-" if value is None else format(value, form)
