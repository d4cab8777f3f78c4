"""A whole run against a whole loop: training, averaging with one random peer, evaluation, rows.

The loop is that of `engine_speed`, with what a round needs beside training: it is on one thread,
the laboratory on all cores.
"""

from __future__ import annotations

import math
import tempfile
import time
from functools import partial
from pathlib import Path

import numpy as np
import torch
from torch import nn

from peer.data.dataset.partition import deal
from peer.data.loading.loading import load_dataset
from peer.plan import Plan
from simulations.experiments.bench.engine_speed import (
    Setting,
    bench_data,
    naive_module,
    train_naively,
)
from simulations.experiments.bench.harness import Row, busy_core, timed
from simulations.running.maker import PopulationMaker
from simulations.running.run import run_population

ROUNDS = 5
"""Rounds of a run of the laboratory, for one of the loop."""


def whole_plan(n: int = 100) -> Plan:
    """Return what is run: the mlp, 500 training and 100 test images, one epoch, k = 1."""
    return Plan.model_validate(
        {
            "n": n,
            "rounds": ROUNDS,
            "method": "random",
            "model": "mlp",
            "data": bench_data(),
            "matching": {"l": 1, "k": 1, "t1": 1},
            "partition": {
                "kind": "rotation",
                "clusters": 4,
                "train_per_peer": 500,
                "test_per_peer": 100,
            },
            "training": {"epochs": 1},
        }
    )


def run_end_to_end(plan: Plan | None = None, *, repeats: int = 3) -> Row:
    """Return client_rounds_per_s and loop_client_rounds_per_s, each the best of `repeats` turns,
    and their ratio; and busy_ratio, how many times as long the run takes beside a program that
    keeps a core busy. Raises UserError when the data are not there."""
    plan = whole_plan() if plan is None else plan
    torch.set_num_threads(1)
    here = beside = loop = math.inf
    with PopulationMaker() as maker, tempfile.TemporaryDirectory() as folder:
        run = partial(run_population, plan, Path(folder), maker=maker, models=False, overwrite=True)
        run()  # starts the engine
        for _ in range(repeats):
            here, loop = min(here, timed(run) / plan.rounds), min(loop, loop_seconds(plan))
            with busy_core():
                beside = min(beside, timed(run) / plan.rounds)
    speeds = {"client_rounds_per_s": plan.n / here, "loop_client_rounds_per_s": plan.n / loop}
    return {"n": plan.n, **speeds, "ratio": loop / here, "busy_ratio": beside / here}


def loop_seconds(plan: Plan) -> float:
    """Return the seconds of a round of the loop: train all, average each with another, evaluate."""
    dataset = load_dataset(plan.data, seed=plan.seed)
    clients = [deal(dataset, plan, i, own=False) for i in range(plan.n)]
    setting = Setting(plan.model, plan)
    modules = [naive_module(setting, dataset) for _ in clients]
    rng = np.random.default_rng(plan.seed)
    start = time.perf_counter()
    for module, own in zip(modules, clients, strict=True):
        train_naively(module, own, plan.training)
    states = [{k: v.clone() for k, v in module.state_dict().items()} for module in modules]
    for i, module in enumerate(modules):
        other = states[(i + int(rng.integers(1, plan.n))) % plan.n]
        module.load_state_dict({k: (v + other[k]) / 2 for k, v in states[i].items()})
    for module, own in zip(modules, clients, strict=True):
        _evaluate(module, torch.from_numpy(own.test_x), torch.from_numpy(own.test_y))
    return time.perf_counter() - start


def _evaluate(module: nn.Module, inputs: torch.Tensor, labels: torch.Tensor) -> tuple[float, float]:
    module.eval()
    with torch.no_grad():
        logits = module(inputs)
        loss = nn.functional.cross_entropy(logits, labels)
        return float((logits.argmax(dim=1) == labels).float().mean()), float(loss)


def end_to_end_line(row: Row) -> str:
    """Return the row as two sentences."""
    return (
        f"A whole run (random, k = 1, n = {row['n']}, mlp, one epoch of 500 images): "
        f"{row['client_rounds_per_s']:.0f} client-rounds/s, the PyTorch loop "
        f"{row['loop_client_rounds_per_s']:.0f}, ratio {row['ratio']:.2f}. "
        f"With a core kept busy it takes {row['busy_ratio']:.2f} times as long."
    )
