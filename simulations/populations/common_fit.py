"""The fit of the common models in a simulation, where one program has the rows of all members.

Its requests are then the totals already. Masks would cancel exactly, so none are drawn.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

from peer.learning.learner import Learner
from peer.learning.training.budget import SharedBudget
from peer.masking.requests import in_one_place
from peer.plan import Plan
from peer.tables.common.common import Common
from peer.tables.common.rows import Site
from peer.tables.common.site.candidates import summed_in
from peer.tables.common.site.summed import common_program


def site_at(learner: Learner) -> Site | None:
    """Return the rows that a learner's peer gives to the sums, if any."""
    candidates = summed_in(learner)
    return None if candidates is None else candidates.site()


def give_common(learner: Learner, common: Common, checksum: int, spent: float) -> None:
    """Give common models to a learner whose peer gives rows: see `SummedCandidates.take`."""
    candidates = summed_in(learner)
    assert candidates is not None
    candidates.take(common, checksum, spent)


def fit_common(plan: Plan, at_learner: Callable[..., Any], liars: Collection[int]) -> None:
    """Give all peers their common models, if all give rows. `at_learner` is as in `renew_sums`."""
    sites = [at_learner(i, site_at) for i in range(plan.n)]
    if any(site is None for site in sites):
        return
    budgets = budgets_of(plan)
    common = in_one_place(
        common_program(plan, as_told(sites, liars), budgets, tuple(range(plan.n)), 1)
    )
    for i, site in enumerate(sites):
        spent = budgets[i].epsilon if budgets else 0.0
        at_learner(i, give_common, common, site.secret, spent)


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
