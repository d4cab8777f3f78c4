"""What each site reaches without a federation. Its models have the class weights of the peers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from peer.base.user_code import user_code_errors
from peer.data.dataset.dataset import Array, Dataset
from peer.learning.blend.alone.own_models import OwnModels
from peer.learning.blend.candidates import CANDIDATES, MEAN, NETWORK, is_own_estimator
from peer.learning.ending.network import Network
from peer.learning.ending.training import OWN, TRIAL
from peer.learning.training.tasks import CLASSIFICATION, Task, unscaled
from peer.plan import Plan
from peer.plan.catalog import CUSTOM

BEST = "best-alone"
OWN_ESTIMATORS = [name for name in CANDIDATES if is_own_estimator(name) and name != MEAN]


class Scored(NamedTuple):
    """A model's `scores` of its site's test rows, and then of those of the sites without a peer.

    A custom task's verdict needs the raw `outputs` of its own rows, which its scores may not tell.
    A user's module alone has its `trainings`: the raw outputs that a device's verdict goes by, and
    then those after other trainings. A blend alone has the `kind` of model that it is, and
    the site's `Verdict.probes`.
    """

    scores: Array
    outputs: Array | None = None
    trainings: Sequence[Array] = ()
    kind: str = ""
    probes: tuple[float, ...] | None = None


def alone(
    own: OwnModels, plan: Plan, task: Task, dataset: Dataset, others: Array
) -> dict[str, Scored]:
    """Return the scores of a site's `own` estimators by line, and under `BEST` those of its blend
    alone. They are of its test rows, and then of the inputs `others`."""
    last = plan.last + plan.training.fine_tune
    own.train(last, TRIAL)
    if NETWORK in own.shares:
        own.train(last, OWN)
    trainings = [own.tested(), *own.tested_otherwise()] if plan.tailored else []
    best, kind = own.blend(own.shares), own.kind
    if trainings and (plain := own.better_plain_one(trainings[0])) is not None:  # as in the verdict
        best, kind, trainings = plain, next(iter(plain.parts)), [own.tested(plain)]
    if plan.task.kind == CUSTOM or dataset.is_tallied:  # such scores cannot be blended
        networks, (network,) = own.networks(None), best.parts.values()
        assert isinstance(network, Network)
        outputs = [networks.outputs(network, x) for x in (own.tests().shared, others)]
        with user_code_errors("the task's scores failed"):
            scores = task.scores(
                np.concatenate(outputs if len(others) else outputs[:1]), dataset.target
            )
        return {BEST: Scored(scores, outputs[0], trainings, kind, own.probes())}
    found = {}
    constant = own.better_constant(trainings[0]) if trainings else None
    estimators = [name for name in OWN_ESTIMATORS if name in own.estimators]
    blends = {f"local-{name}": own.blend({name: 1.0}) for name in estimators}
    for name, blend in (blends | {BEST: best}).items():
        scores = np.concatenate([own.scores(blend, x) for x in (own.tests(), own.behind(others))])
        if name == BEST and constant is not None:  # as in the verdict
            scores[:] = task.scores(constant[None]) if task is CLASSIFICATION else constant
        if dataset.target is not None:
            scores = unscaled(scores[:, 0], dataset.target)
        found[name] = Scored(scores)
    kind = kind if constant is None else MEAN
    return found | {BEST: found[BEST]._replace(trainings=trainings, kind=kind, probes=own.probes())}
