"""Finds that a site's model is at chance, as with a broken sensor or with labels that are mixed up.

A small site cannot show that its model beats a constant answer, however good that model is. So the
samples must also show the opposite: that the model does not beat it by much.
"""

from __future__ import annotations

import math
from typing import Final

import numpy as np

from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.learning.blend.comparison import errors_of
from peer.learning.blend.constant import constant_answer
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import CLASSIFICATION
from peer.metrics.difference import LEAST_UNITS, of_site, student
from peer.metrics.verdict import Verdict

SOME_SKILL: Final = 0.1
"""[choice] A model that saves this share of the constant answer's error is not at chance."""


def with_chance(verdict: Verdict, scorer: Scorer, data: PeerData, outputs: Array) -> Verdict:
    """Return the verdict, marked if the outputs [m, k] of the test samples are at chance."""
    applies = scorer.plan.tailored and verdict.is_by_task
    if applies and _is_at_chance(scorer, data, outputs):
        return verdict.at_chance("its answers do not follow the labels")
    return verdict


def _is_at_chance(scorer: Scorer, data: PeerData, outputs: Array) -> bool:
    if (constant := constant_answer(scorer, data)) is None:
        return False
    errors = errors_of(scorer, data, outputs, np.broadcast_to(constant, outputs.shape))
    if errors is None or (margin := of_site(errors).margin) is None:
        return False
    labels = data.test_y
    # Only the samples beside the most frequent label can show that a model tells labels apart.
    others = len(labels) - np.unique(labels, return_counts=True)[1].max()
    if others * errors.units < LEAST_UNITS * len(labels):
        return False
    saves_little = errors.alone - errors.federated + margin < SOME_SKILL * errors.alone
    return saves_little and not _follows_labels(scorer, outputs, labels, errors.units)


def _follows_labels(scorer: Scorer, outputs: Array, labels: Array, units: int) -> bool:
    """Tell whether outputs [m, k] suit their labels [m] better than shuffled ones, beyond chance.

    The errors cannot tell that. A sound model may be too sure of itself, and a blind one may beat
    the constant answer by another constant.
    """
    if scorer.task is CLASSIFICATION:
        answers = CLASSIFICATION.scores(outputs)
        answers = answers - answers.mean(axis=0, dtype=np.float64)
        shares = np.bincount(labels, minlength=answers.shape[1]) / len(labels)
        agreement = answers[np.arange(len(labels)), labels].mean()
        variance = (np.square(answers) @ shares - np.square(answers @ shares)).mean()
    else:
        answers = outputs[:, 0] - outputs.mean(dtype=np.float64)
        agreement = (answers * (labels - labels.mean())).mean()
        variance = answers.var() * labels.var()
    return bool(variance > 0 and agreement > student(0) * math.sqrt(variance / (units - 1)))
