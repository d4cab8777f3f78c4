"""Tells when the peers of a simulation fit their common models, and loads that code only then."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from peer.learning.blend.access import common_of, gives_rows
from peer.learning.learner import Learner
from peer.plan import Plan
from peer.plan.tables.common import LEAST_MEMBERS

if TYPE_CHECKING:
    from simulations.populations.attacks import Threat

AtLearner = Callable[..., Any]
"""Returns `function(learner, *arguments)` of peer i, given i, the function and the arguments."""


def among(learners: Sequence[Learner]) -> AtLearner:
    """Return the way to some learners that are at hand."""
    return lambda i, function, *arguments: function(learners[i], *arguments)


def renew_sums(plan: Plan, t: int, at_learner: AtLearner, threat: Threat | None = None) -> None:
    """Give all peers of a population their common models, if these are due in round t. Members and
    rows never change there, so one fit is enough."""
    if not plan.renews_sums(t - 1, t) or plan.n < LEAST_MEMBERS or at_learner(0, common_of):
        return
    if at_learner(0, gives_rows):
        from simulations.populations.common_fit import fit_common

        fit_common(plan, at_learner, () if threat is None else threat.attackers(plan))
