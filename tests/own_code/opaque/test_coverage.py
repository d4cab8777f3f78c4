"""The intervals of verdicts by `evaluate` cover the true difference, whatever form it has."""

import numpy as np
import pytest
import torch
from torch import nn

from peer.learning.ending.network import Network
from peer.learning.measured.judge import Judge
from peer.learning.measured.measure import Measure
from peer.learning.modules.weights import manifest_of
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_figures import federation_verdict
from tests.own_code.opaque.programs import plan_for

FEDERATIONS, SITES, BATCHES, SIZE = 40, 3, 12, 10
OURS, THEIRS = 0.75, 0.65
"""A sample is a uniform number, and a model is right if that is near enough to its own end."""


class Loader:
    """Batches that cost less than a DataLoader's."""

    def __init__(self, rng):
        self.dataset = rng.random(BATCHES * SIZE)

    def __len__(self):
        return BATCHES

    def __iter__(self):
        return iter(self.dataset.reshape(BATCHES, SIZE))


def right(module, loader):
    share = module.weight.item()
    return [(batch if share > 0 else 1 - batch) < abs(share) for batch in loader]


def mean_of_batches(module, loader):
    return np.mean([batch.mean() for batch in right(module, loader)])


def over_the_dataset(module, loader):
    return np.sum(right(module, loader)) / len(loader.dataset)


def of_samples(module, loader):
    return np.concatenate(right(module, loader))


def make():
    return nn.Linear(1, 1, bias=False)


@pytest.mark.ci("over_the_dataset", "of_samples")
@pytest.mark.parametrize("evaluate", [mean_of_batches, over_the_dataset, of_samples])
def test_the_intervals_cover_the_truth_and_are_of_use(evaluate):
    judge = Judge(make, manifest_of(make()), Measure(evaluate, plan_for(SITES)))
    ours, theirs = (Network(torch.tensor([share]).numpy(), {}) for share in (OURS, -THEIRS))
    rng = np.random.default_rng(0)

    def verdict():
        lead = judge.lead(ours, theirs, Loader(rng))
        return Verdict(
            rows=BATCHES * SIZE, federated=lead.ours, alone=lead.theirs,
            interval=(lead.size - lead.spread.margin, lead.size + lead.spread.margin),
            alone_model="network", measured_by="evaluate",
        )  # fmt: skip

    federations = [[verdict() for _ in range(SITES)] for _ in range(FEDERATIONS)]
    truth = OURS - THEIRS
    error = np.sqrt((2 - OURS - THEIRS - truth**2) / (BATCHES * SIZE))
    for intervals, exact in (
        ([own.interval for sites in federations for own in sites], error),
        ([federation_verdict(sites)["interval"] for sites in federations], error / np.sqrt(SITES)),
    ):
        low, high = np.array(intervals).T
        covered = np.mean((low <= truth) & (truth <= high))
        widened = np.mean(high - low) / (2 * 1.96 * exact)
        print(f"{evaluate.__name__}: covers {covered:.0%}, {widened:.2f} times the exact width")
        assert covered >= 0.9
        assert widened < 1.5
