"""What each site reaches without a federation. Its models have the class weights of the peers."""

from __future__ import annotations

import numpy as np

from peer.data.dataset.dataset import Array, Dataset
from peer.learning.blend.access import finishing_in
from peer.learning.blend.candidates import CANDIDATES, MEAN, NETWORK
from peer.learning.build import prepare
from peer.learning.training.tasks import unscaled
from peer.plan import Plan
from simulations.running.maker import ComputeOptions

BEST = "best-alone"
OWN_ESTIMATORS = [
    name for name, entry in CANDIDATES.items() if entry.is_own and name not in (NETWORK, MEAN)
]


def alone(
    plan: Plan, dataset: Dataset, index: int, others: Array, compute: ComputeOptions
) -> tuple[dict[str, Array], str]:
    """Return the scores of a site's own estimators by name, and under `BEST` those of its blend
    alone, with that blend's kind. They are of its test rows, and then of the inputs `others`."""
    learner = prepare(
        plan, index, dealt=True, dataset=dataset, sources=compute.sources, device=compute.device
    )[0]
    finishing = finishing_in(learner)
    assert finishing is not None
    own, found = finishing.alone, {}
    if NETWORK in own.shares:
        own.train(plan.last + plan.training.fine_tune)
    kinds = {kind: {kind: 1.0} for kind in OWN_ESTIMATORS if kind in own.estimators}
    for name, shares in (kinds | {BEST: own.shares}).items():
        blend = own.blend(shares)
        scores = np.concatenate([own.scores(blend, x) for x in (own.tests(), own.behind(others))])
        found[name] = scores if dataset.target is None else unscaled(scores[:, 0], dataset.target)
    return found, own.kind
