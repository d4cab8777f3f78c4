"""The verdicts that the live peers of a trial's plan would give, from the trial's scores."""

from __future__ import annotations

import numpy as np

from peer.data.dataset.dataset import Array
from peer.learning.blend.blend import LEAST_PROBABLE, shares_of
from peer.learning.blend.comparison import compare, with_parts
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import task_for
from peer.metrics.rows import MetricRow
from peer.storage.run_directory import read_topology
from simulations.experiments.sites.jobs import BEST, Trial
from simulations.reports.verdicts import VerdictTable, verdict_table


def verdicts_of(trial: Trial) -> VerdictTable | None:
    """Return the table of the plan's method; None where there is no best model alone."""
    plan, data = trial.plan, trial.dataset
    if BEST not in trial.scores:
        return None
    scorer, target = Scorer(plan, task_for(plan), data.classes, data.target), data.target

    def outputs(method: str, rows: Array) -> Array:
        scores = trial.scores[method][rows]
        if target is None:
            return np.asarray(np.log(scores.clip(LEAST_PROBABLE)))
        return np.asarray((scores[:, None] - target.centre) / target.scale)

    rows = []
    for index, kind in enumerate(trial.chosen):
        own = np.flatnonzero(data.test_group == index)
        pair = outputs(plan.method, own), outputs(BEST, own)
        verdict = compare(scorer, index, data.test_y[own], *pair, kind=kind)
        verdict = with_parts(verdict, shares_of(trial.tensors(plan.method, index)))
        rows.append(MetricRow(t=plan.rounds, index=index, verdict=verdict))
    return verdict_table(plan, rows, read_topology(trial.folder(plan.method)))
