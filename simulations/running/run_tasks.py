"""A run of a study as a job, which this process, a worker or a node of Ray can make."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from threadpoolctl import threadpool_limits

from peer.base.sources import Sources
from peer.compute.surroundings import plain_torch
from peer.plan import Plan
from peer.storage.run_directory import METRICS, SUMMARY
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.reuse import Wanted
from simulations.running.run import run_population

EVALUATE_EVERY = "evaluate_every"
"""The name under which a run's inputs record the rounds between two tests."""

Show = Callable[[int, str], None]
"""Takes the number of rows that the unfinished runs have written, and what is running."""


@dataclass(frozen=True)
class RunTask:
    """A run to be made: its plan, its directory, and what computes it.

    Peers are evaluated in every `evaluate_every`-th round (by default a twentieth of all) and in
    the last. `models` and `inputs` are as in `run_population`. `label` is the name of its line in
    a study, where several lines may have one method.
    """

    plan: Plan
    folder: Path
    compute: ComputeOptions
    evaluate_every: int | None = None
    models: bool | None = False
    inputs: str | None = field(default=None, kw_only=True)
    label: str | None = field(default=None, kw_only=True)

    @property
    def name(self) -> str:
        """What progress calls it."""
        return f"{self.label or self.plan.method}, seed {self.plan.seed}"

    @property
    def rows(self) -> int:
        """How many rows, peers times rounds, it will have."""
        return self.plan.rounds * self.plan.n

    @property
    def wanted(self) -> Wanted:
        """What a finished run must be made of to stand for it."""
        return Wanted(self.plan, {EVALUATE_EVERY: str(self.evaluated_every)})

    @property
    def evaluated_every(self) -> int:
        """The rounds between two tests of the peers."""
        return self.evaluate_every or max(1, self.plan.rounds // 20)

    def written(self) -> int:
        """Return how many rows another process has written, while the run is unfinished."""
        if (self.folder / SUMMARY).exists():  # it may be that of a run that is to be overwritten
            return 0
        try:
            return (self.folder / METRICS).read_bytes().count(b"\n")
        except OSError:
            return 0

    def run(self, maker: PopulationMaker, on_rows: Callable[[int], None] = lambda _: None) -> None:
        """Make the run, whatever run its folder holds; `on_rows` gets the number of rows so far."""
        plan = self.plan
        run_population(
            plan,
            self.folder,
            maker=maker,
            evaluate_every=self.evaluated_every,
            progress=lambda _method, t: on_rows(t * plan.n),
            models=self.models,
            overwrite=True,
            inputs=self.inputs,
        )


@contextmanager
def one_thread(sources: Sources) -> Iterator[None]:
    """Compute as the commands and the workers do, so that sums are rounded alike."""
    with plain_torch(), ExitStack() as stack:
        if sources.flower is None or "torch" in sys.modules:
            import torch

            stack.callback(torch.set_num_threads, torch.get_num_threads())
            torch.set_num_threads(1)
        stack.enter_context(threadpool_limits(1))
        yield
