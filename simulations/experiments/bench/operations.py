"""Where the engine's training of a model spends its time, by torch's profiler."""

from __future__ import annotations

import os
from collections import Counter

import torch
from torch.profiler import ProfilerActivity, profile

from simulations.engine.pool import Engine
from simulations.experiments.bench.engine_speed import bench_plan

KINDS = {
    "convolutions": ("conv",),
    "pooling": ("max_pool", "fill_"),  # its backward pass fills the gradient with zeros
    "products": ("mm", "linear"),
}
"""Kinds of operations, by parts of their names."""
PEERS, ROUNDS = 12, 3


def shares_of(model: str) -> dict[str, float]:
    """Return the share of each of `KINDS`, and of the `rest`, in the time of torch's operations.

    Each operation counts with its best round. Raises UserError when the data are not there.
    """
    torch.set_num_threads(1)
    os.environ.setdefault("KINETO_LOG_LEVEL", "6")  # else the profiler logs each start and stop
    best: dict[str, float] = {}
    with Engine(bench_plan(model, PEERS), workers=0) as engine:
        for _ in range(ROUNDS):
            with profile(activities=[ProfilerActivity.CPU]) as seen:
                engine.train(1)
            for own in seen.key_averages():
                best[own.key] = min(own.self_cpu_time_total, best.get(own.key, float("inf")))
    times: Counter[str] = Counter(dict.fromkeys([*KINDS, "rest"], 0))
    for name, spent in best.items():
        kinds = (kind for kind, parts in KINDS.items() if any(part in name for part in parts))
        times[next(kinds, "rest")] += round(spent)
    return {kind: spent / times.total() for kind, spent in times.items()}


def shares_text(found: dict[str, dict[str, float]]) -> str:
    """Return the shares of each model as a line."""
    return "\n".join(
        f"{model}: " + ", ".join(f"{kind} {100 * own:.0f} %" for kind, own in shares.items())
        for model, shares in found.items()
    )
