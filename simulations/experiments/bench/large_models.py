"""The needs of a peer with a large model: memory, stalls of its event loop, suspicions of others.

Real processes on this machine, by `simulations.experiments.bench.measured_peer`; the smallest plan
that pulls k models a round.
"""

from __future__ import annotations

import json
import re
import tempfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.storage.run_directory import read_metrics
from simulations.experiments.bench.measured_peer import MEASURED
from simulations.running.launcher import FederationProcesses, ManagedProcess

PeersRow = dict[str, Any]
"""What was seen of one peer, JSON-able: see `run_peers`."""

ROUNDS = 3


def large_plan(k: int, *, method: str = "panm-grad", rounds: int = ROUNDS) -> Plan:
    """Return the plan of k + 2 peers that average with k others, a few digits each.

    The plan's network is the default one but for the time in which a model must have arrived.
    """
    return Plan.model_validate(
        {
            "n": k + 2,
            "rounds": rounds,
            "method": method,
            "model": CUSTOM,
            "matching": {"l": k + 1, "k": k},
            "partition": {"train_per_peer": 100, "test_per_peer": 100},
            "training": {"epochs": 1},
            "network": {"request_timeout": 60.0},
        }
    )


def run_peers(
    megabytes: int,
    ks: Iterable[int],
    *,
    method: str = "panm-grad",
    rounds: int = ROUNDS,
    timeout: float = 3600.0,
    progress: Callable[[str], None] = print,
) -> Iterator[PeersRow]:
    """Yield a row for every peer of a federation with models of so many MB, for each k.

    Each row has `method`, `k`, `model_mb`, the number of the `peer`, its `peak_mb` (VmHWM, with
    libraries) and that as a `multiple` of the model, `stall_s` (the longest block of its event
    loop), `suspected` and `dead` (wrong beliefs: all live), and `round_s` (mean seconds a round).
    """
    for k in ks:
        plan = large_plan(k, method=method, rounds=rounds)
        progress(f"{method}, {megabytes} MB, n = {plan.n}, k = {k}")
        with tempfile.TemporaryDirectory(prefix="panmesh-bench-") as folder:
            federation = FederationProcesses(
                plan,
                Path(folder) / "run",
                module="simulations.experiments.bench.measured_peer",
                peer_flags=[
                    "--model",
                    f"simulations.experiments.bench.measured_peer:mlp_of_{megabytes}_mb",
                ],
            )
            with federation:
                federation.wait(timeout)
            for number, worker in enumerate(federation.peers):
                place = {"method": method, "k": k, "model_mb": megabytes, "peer": number}
                yield place | _seen(worker, megabytes * 1e6)


def _seen(worker: ManagedProcess, size: float) -> PeersRow:
    measured = json.loads((worker.directory / MEASURED).read_text(encoding="utf-8"))
    told = worker.log.read_text(encoding="utf-8")
    seconds = [row.seconds.round for row in read_metrics(worker.directory)]
    return {
        "peak_mb": measured["peak"] / 1e6,
        "multiple": measured["peak"] / size,
        "stall_s": measured["stall_s"],
        "suspected": len(re.findall(r"peer \d+ suspected", told)),
        "dead": len(re.findall(r"peer \d+ dead", told)),
        "round_s": sum(seconds) / len(seconds),
    }


def peers_table(rows: Iterable[PeersRow]) -> str:
    """Return the rows as a Markdown table."""
    head = (
        "method | model, MB | k | peer | peak, MB | of the model | longest stall, s "
        "| suspected | dead | round, s"
    )
    lines = [f"| {head} |", "|" + "---|" * (head.count("|") + 1)]
    lines += [
        f"| {row['method']} | {row['model_mb']} | {row['k']} | {row['peer']} "
        f"| {row['peak_mb']:.0f} | {row['multiple']:.2f} | {row['stall_s']:.2f} "
        f"| {row['suspected']} | {row['dead']} | {row['round_s']:.1f} |"
        for row in rows
    ]
    return "\n".join(lines)
