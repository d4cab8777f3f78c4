"""The names of the models that a blend can be made of, and what every peer knows of each.

Weighing, checkpoints, prediction, exports, summaries and verdicts all follow `CANDIDATES`. Only the
networks are made here. `peer.learning.blend.registry` finds the code that makes the others.
"""

from __future__ import annotations

from dataclasses import dataclass

from peer.plan import Plan
from peer.plan.catalog import CUSTOM


@dataclass(frozen=True, kw_only=True)
class _Candidate:
    """`is_own`: the site makes it without the federation. `is_default`: the weights lean towards
    it where the candidates hardly differ."""

    is_own: bool = False
    is_default: bool = False


@dataclass(frozen=True, kw_only=True)
class NetworkCandidate(_Candidate):
    """The plan's network: the federated one, or the site's own, after `tuning` more rounds alone.
    Its head is multiplied by `softening`. The plan's learner scores it, and its manifest names the
    tensors."""

    tuning: int = 0
    softening: float = 1.0


@dataclass(frozen=True, kw_only=True)
class EstimatorCandidate(_Candidate):
    """An `Estimator` that a site fits to its rows. An own one gets them by the site's own
    encoding."""


@dataclass(frozen=True, kw_only=True)
class SummedCandidate(_Candidate):
    """An `Estimator` that is fitted from the sums of all sites, or from those `of_group`."""

    of_group: bool = False


FEDERATED = "federated"
NETWORK = "network"
SECOND_NETWORK = "second-network"
TUNED_LIGHTLY = "tuned-lightly"
TUNED_HEAVILY = "tuned-heavily"
MEAN = "mean"
INITIAL = "initial"
STOPPED_EARLY = "stopped-early"
UNSPOILED = (INITIAL, STOPPED_EARLY)
"""The networks from before a training could do harm: w_0, and the federated one of an early
round."""

CANDIDATES: dict[str, NetworkCandidate | EstimatorCandidate | SummedCandidate] = {
    FEDERATED: NetworkCandidate(is_default=True),
    TUNED_LIGHTLY: NetworkCandidate(tuning=1, is_default=True),
    NETWORK: NetworkCandidate(is_own=True),
    TUNED_HEAVILY: NetworkCandidate(tuning=8),
    "linear": EstimatorCandidate(is_own=True),
    "trees": EstimatorCandidate(is_own=True),
    MEAN: EstimatorCandidate(is_own=True),
    "common-linear": SummedCandidate(),
    "personal-linear": SummedCandidate(),
    "common-trees": SummedCandidate(),
    "personal-trees": SummedCandidate(),
    "group-linear": SummedCandidate(of_group=True),
    "group-trees": SummedCandidate(of_group=True),
    "personal-group-trees": SummedCandidate(of_group=True),
    INITIAL: NetworkCandidate(),
    STOPPED_EARLY: NetworkCandidate(),
    "softened": NetworkCandidate(tuning=1, softening=0.5),
    "softened-twice": NetworkCandidate(tuning=1, softening=0.25),
    SECOND_NETWORK: NetworkCandidate(is_own=True),
}
"""By name, of up to 32 lower-case letters and hyphens. Names are stored and sent, so they never
change. New entries go at the end, because summaries are compared by their `BASIC` candidates. The
lengths of the tunings are a [choice]."""

SOFTENED = tuple(
    name
    for name, entry in CANDIDATES.items()
    if isinstance(entry, NetworkCandidate) and entry.softening != 1
)
"""A federation of few samples learns them by heart, and is then far too sure of its answers."""
FROM_SUMS = tuple(name for name, entry in CANDIDATES.items() if isinstance(entry, SummedCandidate))
OF_GROUPS = tuple(
    name
    for name, entry in CANDIDATES.items()
    if isinstance(entry, SummedCandidate) and entry.of_group
)


def is_own_estimator(name: str) -> bool:
    """Tell whether a candidate is no network, and is made without the federation."""
    return CANDIDATES[name].is_own and isinstance(CANDIDATES[name], EstimatorCandidate)


def may_know_task(plan: Plan) -> bool:
    """Tell whether w_0 is the user's, and not a random draw of a built-in model."""
    return plan.model == CUSTOM or plan.start is not None


def summarised(plan: Plan) -> list[str]:
    """Return the names that a summary of errors can have under a plan, in their order. A site's own
    models are blended before they meet the federation's, and `NETWORK` stands for that blend."""
    absent: tuple[str, ...] = ()
    if not plan.finds_groups:
        absent = OF_GROUPS if plan.has_sums else FROM_SUMS
    if not may_know_task(plan):
        absent += (INITIAL,)
    if not plan.tailors_blend:
        absent += (STOPPED_EARLY,)
    if not (plan.tailors_blend and plan.task.kind == "classification"):
        absent += SOFTENED
    names = [name for name in CANDIDATES if name not in absent]
    return [name for name in names if name == NETWORK or not CANDIDATES[name].is_own]
