"""The fit of the common models in a simulation, where one program has the rows of all members.

Its requests are then the totals already. Masks would cancel exactly, so none are drawn.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from operator import methodcaller
from typing import TYPE_CHECKING, Any

from peer.learning.blend.access import at_finishing, common_of
from peer.learning.learner import Learner
from peer.learning.training.budget import SharedBudget
from peer.masking.requests import in_one_place
from peer.plan import Plan
from peer.plan.tables.common import LEAST_MEMBERS
from peer.tables.common.rows import Site
from peer.tables.common.site.summed import common_program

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
    sites = [at_learner(i, at_finishing, methodcaller("site")) for i in range(plan.n)]
    if any(site is None for site in sites):
        return
    liars = () if threat is None else threat.attackers(plan)
    budgets = budgets_of(plan)
    common = in_one_place(
        common_program(plan, as_told(sites, liars), budgets, tuple(range(plan.n)), 1)
    )
    for i, site in enumerate(sites):
        spent = budgets[i].epsilon if budgets else 0.0
        at_learner(i, at_finishing, methodcaller("take", common, site.secret, spent))


def budgets_of(plan: Plan) -> dict[int, SharedBudget]:
    """Return every peer's unspent budget; none without `epsilon`."""
    return {i: SharedBudget(plan, i) for i in range(plan.n)} if plan.epsilon else {}


def as_told(sites: list[Site], liars: Collection[int]) -> list[Site]:
    """Return the rows that the sums are of. A liar's are false, but look plausible: its numbers are
    negated and tripled, or each class is taken for the next."""
    return [
        own._replace(y=-3 * own.y if own.classes == 1 else (own.y + 1) % own.classes)
        if own.member in liars
        else own
        for own in sites
    ]
