"""The fit of the common models in a simulation, where one program has the rows of all members.

Its requests are then the totals already. Masks would cancel exactly, so none are drawn.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from operator import methodcaller
from typing import TYPE_CHECKING, Any

from peer.learning.blend.access import at_finishing, common_of
from peer.learning.learner import Learner
from peer.learning.sums.common import LEAST_MEMBERS, Common, common_models
from peer.learning.sums.rows import Program, Site, Sum
from peer.plan import Plan
from peer.rounds.program import resume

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
    common = fitted(common_models(as_told(sites, liars), plan.seed, tuple(range(plan.n)), 1))
    for i, site in enumerate(sites):
        at_learner(i, at_finishing, methodcaller("take", common, site.secret))


def fitted(program: Program[Common]) -> Common:
    """Return the result of a program that has the rows of all members."""
    request: object = next(program)
    while isinstance(request, Sum):
        request = resume(program, request)
    assert isinstance(request, Common)
    return request


def as_told(sites: list[Site], liars: Collection[int]) -> list[Site]:
    """Return the rows that the sums are of. A liar's are false, but look plausible: its numbers are
    negated and tripled, or each class is taken for the next."""
    return [
        own._replace(y=-3 * own.y if own.classes == 1 else (own.y + 1) % own.classes)
        if own.member in liars
        else own
        for own in sites
    ]
