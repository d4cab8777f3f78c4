"""Measures CFL's separation gap along runs of FedAvg, for weight updates and for gradients.

F. Sattler, K.-R. Müller, W. Samek, "Clustered federated learning", 2019. The gap g(alpha) is the
least cosine of two peers of one true cluster, less the largest cosine across the optimal cut. Where
it is positive, that cut divides no true cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from pydantic import TypeAdapter, ValidationError
from rich.console import Console

from bootstrap.methods.cfl.bipartition import bipartition, cosines, gram, separation_gap
from peer.base.files.atomic import write_atomically
from peer.errors import UserError
from peer.learning.learner import Learner, Vector
from peer.plan import Plan, TrainingPlan
from simulations.populations.central import CentralPopulation
from simulations.populations.reference import make_learners
from simulations.running.jobs import on_ctrl_c, progress_bar, resuming_in
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.study import cell_folder, check_collection

UPDATES = "updates"
GRADIENTS = "gradients"
_EARLY_ROUNDS = (1, 2, 5)
_EVERY = 10
"""[choice] The gap is measured in the early rounds, in every tenth round, and in the last."""


@dataclass(frozen=True)
class Gap:
    """One measurement, at the common model with which `round` begins.

    Attributes:
        samples: training samples of a peer.
        vectors: what was compared, UPDATES or GRADIENTS.
        gap: g(alpha), in [-2, 2].
        correct: whether the optimal cut divides no true cluster. A negative gap allows both.
    """

    samples: int
    seed: int
    round: int
    vectors: str
    gap: float
    correct: bool


_STORED = TypeAdapter(list[Gap])


def measure_gaps(
    plans: Sequence[Plan],
    out: Path,
    *,
    compute: ComputeOptions,
    console: Console,
    overwrite: bool = False,
) -> list[Gap]:
    """Return the gaps of plans of `fedavg`. Those of finished runs are kept in `out`, and are
    measured again only with `overwrite`. Raises UserError."""
    check_collection(out)
    for plan in plans:
        compute.check(plan)
        _check(plan)
    folder = out / "gaps"
    folder.mkdir(parents=True, exist_ok=True)
    rounds = sum(plan.rounds for plan in plans)
    gaps = []
    with (
        on_ctrl_c(lambda: resuming_in(out)),
        progress_bar(console, rounds, "rounds", what="separation gap") as update,
    ):
        for plan in plans:
            file = folder / f"{cell_folder(out, plan, compute).name}.json"
            if not overwrite and (of_run := _stored(file)):
                update(advance=plan.rounds)
            else:
                of_run = list(_along_run(plan, compute, lambda: update(advance=1)))
                write_atomically(file, _STORED.dump_json(of_run))
            gaps += of_run
    return gaps


def gradient_plan(plan: Plan, samples: int) -> Plan:
    """Return the plan whose update is minus the gradient, for peers of up to so many `samples`."""
    one_step = TrainingPlan(epochs=1, batch=samples, lr=1.0, lr_decay=1.0, momentum=0.0)
    return plan.model_copy(update={"training": one_step})


def judge_cut(vectors: Sequence[Vector], clusters: Sequence[int]) -> tuple[float, bool]:
    """Return the gap of n vectors [e] with true `clusters` [n], and whether their optimal cut is
    correct. Raises ValueError unless two peers share a cluster."""
    alpha = cosines(gram(vectors))
    cut = bipartition(alpha)
    gap = separation_gap(alpha, cut, clusters)
    if gap is None:
        raise ValueError("no two peers share a cluster")
    return gap, {clusters[i] for i in cut.first}.isdisjoint(clusters[i] for i in cut.second)


def _check(plan: Plan) -> None:
    if not 2 <= plan.partition.clusters < plan.n:
        raise UserError(
            "a separation gap needs at least two clusters, and more peers than clusters",
            "change n or partition.clusters",
        )
    if plan.by_sums or plan.has_noise or plan.training.personal or plan.blends or plan.prior:
        raise UserError(
            "a separation gap needs the plain gradients of one common model",
            "leave privacy, personal layers, the prior and the ensemble out of --set",
        )


def _stored(file: Path) -> list[Gap]:
    """Return the gaps of a finished run; none if its file is missing or damaged."""
    try:
        return _STORED.validate_json(file.read_bytes())
    except (FileNotFoundError, ValidationError):
        return []


def _along_run(plan: Plan, compute: ComputeOptions, on_round: Callable[[], None]) -> Iterator[Gap]:
    def learners_of(training: Plan) -> list[Learner]:
        return make_learners(training, sources=compute.sources)

    # The measurement has learners of its own, so that it cannot disturb the run.
    probes = {UPDATES: learners_of(plan)}
    most_samples = max(learner.samples for learner in probes[UPDATES])
    probes[GRADIENTS] = learners_of(gradient_plan(plan, most_samples))
    samples = plan.partition.train_per_peer or most_samples
    clusters = [plan.cluster_of(i) for i in range(plan.n)]
    # Worker processes would take longer to start than most of these runs last.
    with PopulationMaker(compute, workers=0) as maker:
        population = maker.make(plan)
        assert isinstance(population, CentralPopulation), "fedavg has a coordinator"
        for t in range(1, plan.rounds + 1):
            if t in (*_EARLY_ROUNDS, plan.rounds) or t % _EVERY == 0:
                for name, learners in probes.items():
                    gap, correct = judge_cut(_updates(learners, population.model(0), t), clusters)
                    yield Gap(samples, plan.seed, t, name, gap, correct)
            population.step(evaluate=False)
            on_round()


def _updates(learners: Sequence[Learner], model: Vector, t: int) -> list[Vector]:
    trainable = learners[0].manifest.trainable
    updates = [(learner.fit(model, t) - model)[:trainable] for learner in learners]
    if not all(np.isfinite(update).all() for update in updates):
        raise UserError(f"the training diverged in round {t}", "lower training.lr")
    return updates
