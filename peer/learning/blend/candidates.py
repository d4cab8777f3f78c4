"""The table of the models that a blend can be made of.

Weighing, checkpoints, prediction, exports, summaries and verdicts all follow `CANDIDATES`. To add a
model that a site fits alone, write an `Estimator` and the function that fits it, and append an
`EstimatorCandidate` to the table.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from peer.data.dataset.partition import PeerData
from peer.learning.blend.estimator import Estimator
from peer.plan import Plan
from peer.tables.models.estimators import (
    Boosted,
    Forest,
    Linear,
    fit_forest,
    fit_linear,
    fit_mean,
    try_forest,
)


@dataclass(frozen=True, kw_only=True)
class _Candidate:
    """`is_own`: the site makes it without the federation. `is_default`: the weights lean towards
    it where the candidates hardly differ. `applies(plan, is_table)`: whether a site has it."""

    is_own: bool = False
    is_default: bool = False
    applies: Callable[[Plan, bool], bool] = lambda _plan, is_table: is_table


@dataclass(frozen=True, kw_only=True)
class NetworkCandidate(_Candidate):
    """The plan's network: the federated one, or the site's own, after `tuning` more rounds alone.
    The plan's learner scores it, and its manifest names the tensors."""

    tuning: int = 0


@dataclass(frozen=True, kw_only=True)
class EstimatorCandidate(_Candidate):
    """A model of a table. `fit(plan, index, data)` fits it to the training rows of peer `index`,
    and returns a `model`, whose class says how it is scored, stored and exported. An own one gets
    the rows by the site's own encoding. `trial` fits a quicker one, which is only weighed."""

    model: type[Estimator]
    fit: Callable[[Plan, int, PeerData], Estimator]
    trial: Callable[[Plan, int, PeerData], Estimator] | None = None


@dataclass(frozen=True, kw_only=True)
class SummedCandidate(_Candidate):
    """A `model` that the federation fits from sums; see `peer.tables.common.site.summed`."""

    model: type[Estimator]
    applies: Callable[[Plan, bool], bool] = lambda plan, is_table: is_table and plan.has_sums


def _always(_plan: Plan, _is_table: bool) -> bool:
    return True


def _tunes_heavily(plan: Plan, is_table: bool) -> bool:
    return is_table or plan.tailors_blend


def _with_groups(plan: Plan, is_table: bool) -> bool:
    return is_table and plan.finds_groups


FEDERATED = "federated"
NETWORK = "network"
MEAN = "mean"

CANDIDATES: dict[str, NetworkCandidate | EstimatorCandidate | SummedCandidate] = {
    FEDERATED: NetworkCandidate(is_default=True, applies=_always),
    "tuned-lightly": NetworkCandidate(tuning=1, is_default=True, applies=_always),
    NETWORK: NetworkCandidate(is_own=True, applies=_always),
    "tuned-heavily": NetworkCandidate(tuning=8, applies=_tunes_heavily),
    "linear": EstimatorCandidate(model=Linear, fit=fit_linear, is_own=True),
    "trees": EstimatorCandidate(model=Forest, fit=fit_forest, trial=try_forest, is_own=True),
    MEAN: EstimatorCandidate(model=Linear, fit=fit_mean, is_own=True),
    "common-linear": SummedCandidate(model=Linear),
    "personal-linear": SummedCandidate(model=Linear),
    "common-trees": SummedCandidate(model=Boosted),
    "personal-trees": SummedCandidate(model=Boosted),
    "group-linear": SummedCandidate(model=Linear, applies=_with_groups),
    "group-trees": SummedCandidate(model=Boosted, applies=_with_groups),
    "personal-group-trees": SummedCandidate(model=Boosted, applies=_with_groups),
}
"""By name, of up to 32 lower-case letters and hyphens. Names are stored and sent, so they never
change. New entries go at the end, because summaries list the first six by position. The lengths of
the tunings are a [choice]."""

FROM_SUMS = tuple(name for name, entry in CANDIDATES.items() if isinstance(entry, SummedCandidate))
OF_GROUPS = tuple(name for name, entry in CANDIDATES.items() if entry.applies is _with_groups)


def candidates_of(plan: Plan, *, is_table: bool) -> list[str]:
    """Return the names of the candidates that a site has under a plan, in the table's order."""
    return [name for name, entry in CANDIDATES.items() if entry.applies(plan, is_table)]


def summarised(plan: Plan, *, is_table: bool) -> list[str]:
    """Return the names in a site's summary of errors. Its own models are blended before they meet
    the federation's, and `NETWORK` stands for that blend."""
    names = candidates_of(plan, is_table=is_table)
    return [name for name in names if name == NETWORK or not CANDIDATES[name].is_own]


def own_estimators(plan: Plan) -> dict[str, EstimatorCandidate]:
    """Return the models other than the network that a site fits to its table alone, by name."""
    entries = {name: CANDIDATES[name] for name in candidates_of(plan, is_table=True)}
    return {n: e for n, e in entries.items() if isinstance(e, EstimatorCandidate) and e.is_own}
