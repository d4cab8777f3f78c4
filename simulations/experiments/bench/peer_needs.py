"""What real peers need with a large model or many images: memory, stalls and wrong suspicions.

They are processes of `measured_peer` on this machine, with the smallest plan that shows it.
"""

from __future__ import annotations

import json
import re
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
from PIL import Image

from peer.base.rng import Purpose, generator
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, OWN
from peer.storage.runs.rows import read_metrics
from simulations.experiments.bench.harness import Row, announce, markdown_table
from simulations.experiments.bench.measured_peer import MEASURED
from simulations.running.launcher import FederationProcesses, ManagedProcess
from simulations.running.process_memory import COPIES, check_processes

ROUNDS = 3
SIDE = 224
_KINDS = 100
"""Different images; the others are links to them, and are decoded like any file."""
_PEER = "simulations.experiments.bench.measured_peer"


def large_plan(k: int, *, method: str = "panm-grad") -> Plan:
    """Return the plan of k + 2 peers that average with k others, a few digits each.

    The plan's network is the default one but for the time in which a model must have arrived.
    """
    return Plan.model_validate(
        {
            "n": k + 2,
            "rounds": ROUNDS,
            "method": method,
            "model": CUSTOM,
            "matching": {"l": k + 1, "k": k},
            "partition": {"train_per_peer": 100, "test_per_peer": 100},
            "training": {"epochs": 1},
            "network": {"request_timeout": 60.0},
        }
    )


def run_peers(
    megabytes: int, ks: Iterable[int], *, method: str = "panm-grad", timeout: float = 3600.0
) -> Iterator[Row]:
    """Yield a row for every peer of a federation with models of so many MB, for each k.

    Each row has `method`, `k`, `model_mb`, the number of the `peer`, its `peak_mb` (VmHWM, with
    libraries) and that as a `multiple` of the model, `stall_s` (the longest block of its event
    loop), `suspected` and `dead` (wrong beliefs: all live), and `round_s` (mean seconds a round).
    """
    for k in ks:
        plan = large_plan(k, method=method)
        check_processes(plan, plan.n, COPIES * megabytes * 10**6, forked=False)
        announce(f"{method}, {megabytes} MB, n = {plan.n}, k = {k}")
        flags = ["--model", f"{_PEER}:mlp_of_{megabytes}_mb"]
        for number, seen in enumerate(_measure(plan, flags, megabytes * 1e6, timeout)):
            yield {"method": method, "k": k, "model_mb": megabytes, "peer": number, **seen}


def _measure(plan: Plan, flags: list[str], size: float, timeout: float) -> list[Row]:
    """Run a plan, and return a row for each peer, whose peak is compared with `size` bytes."""
    with tempfile.TemporaryDirectory(prefix="panmesh-bench-") as folder:
        with FederationProcesses(plan, Path(folder), module=_PEER, peer_flags=flags) as federation:
            federation.wait(timeout)
        return [_seen(worker, size) for worker in federation.peers]


def _seen(worker: ManagedProcess, size: float) -> Row:
    measured = json.loads((worker.directory / MEASURED).read_text(encoding="utf-8"))
    log = worker.log.read_text(encoding="utf-8")
    seconds = [row.seconds.round for row in read_metrics(worker.directory)]
    return {
        "peak_mb": measured["peak"] / 1e6,
        "multiple": measured["peak"] / size,
        "stall_s": measured["stall_s"],
        "suspected": len(re.findall(r"peer \d+ suspected", log)),
        "dead": len(re.findall(r"peer \d+ dead", log)),
        "round_s": sum(seconds) / len(seconds),
    }


def peers_table(rows: Iterable[Row]) -> str:
    """Return the rows as a Markdown table."""
    return markdown_table(
        "| method | model, MB | k | peer | peak, MB | of the model | longest stall, s "
        "| suspected | dead | round, s |",
        "| {method} | {model_mb} | {k} | {peer} | {peak_mb:.0f} | {multiple:.2f} | {stall_s:.2f} "
        "| {suspected} | {dead} | {round_s:.1f} |",
        rows,
    )


def measure_images(count: int, models: list[str]) -> Iterator[Row]:
    """Yield a row for each built-in model, of two peers that each train a round on `count` images.

    A row has `model`, `images`, the larger `peak_mb` (VmHWM, with libraries), and that as a
    `multiple` of the pixels' bytes. Raises FederationError when a peer fails.
    """
    with tempfile.TemporaryDirectory(prefix="panmesh-bench-") as folder:
        _write_images(Path(folder, "images"), count)
        flags = ["--data", f"images:{folder}/images"]
        for model in models:
            keys = {"training": {"epochs": 1, "lr": 0.001}, "final": {"verdict": False}}
            plan = Plan.model_validate(
                {"n": 2, "rounds": 1, "method": "random", "data": OWN, "model": model, **keys}
            )
            seen = _measure(plan, flags, count * 3 * SIDE**2, timeout=600 + count)
            peak = {key: max(row[key] for row in seen) for key in ("peak_mb", "multiple")}
            yield {"model": model, "images": count, **peak}


def images_line(row: Row) -> str:
    """Return a row of `measure_images` as a line."""
    return (
        f"{row['model']}, {row['images']:,} images: {row['peak_mb']:,.0f} MB at the peak, "
        f"{row['multiple']:.2f} times the pixels' bytes"
    )


def _write_images(folder: Path, count: int) -> None:
    rng = generator(0, Purpose.PARTITION)
    for number in range(count):
        path = folder / "ab"[number % 2] / f"{number}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        if number < _KINDS:
            pixels = rng.integers(0, 255, (8, 8, 3), dtype=np.uint8)
            Image.fromarray(pixels).resize((SIDE, SIDE)).save(path)
        else:
            path.hardlink_to(path.with_name(f"{number % _KINDS}.jpg"))
