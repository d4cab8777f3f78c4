"""The `Finisher` that ends a period with a blend and a verdict, where the plan asks for them."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from functools import partial
from operator import attrgetter

import numpy as np

from peer.learning import insight
from peer.learning.blend import access
from peer.learning.blend.summary import ErrorSummary, pool
from peer.learning.blend.weighing.weights import Advice
from peer.learning.learner import Learner
from peer.metrics.difference import TERMS, Errors, Overall, terms_of
from peer.metrics.verdict_figures import counted_errors, with_partners
from peer.plan import Plan
from peer.plan.catalog import FLOWER
from peer.rounds import summary_messages
from peer.rounds.addends import Mean, Of, Part
from peer.rounds.finisher import Finisher, Step

_MOST_ROWS, _LARGEST_ERROR = 300, 10.0
"""[choice] No site's errors count for more rows, or are larger for a row: nobody can see in a sum
that a site is far off."""
_ERROR_SIZES = tuple(count**2 for count in range(2, 18))
"""The sizes that a summary can have in a sum: those of 2 to 17 candidates."""


class BlendFinisher(Finisher):
    """A peer's experience is the `ErrorSummary` of its blend's candidates."""

    plan_of = staticmethod(access.as_finished_by)
    train_alone = staticmethod(access.train_alone)
    reopen = staticmethod(access.reopen)
    validates = staticmethod(access.validates)
    head = staticmethod(insight.head_of)
    classes = staticmethod(insight.classes_of)
    profile = staticmethod(insight.profile_of)
    adopted = staticmethod(access.adopted)
    experience = staticmethod(access.summary_of)
    pool = staticmethod(pool)
    to_wire = staticmethod(summary_messages.to_wire)
    from_wire = staticmethod(summary_messages.from_wire)

    def steps(
        self, plan: Plan, t: int, pooled: ErrorSummary | None = None, *, own_only: bool = False
    ) -> list[Step]:
        """Return the steps that end round t. Blend and verdict come last."""
        steps = super().steps(plan, t)
        is_app_choosing = plan.model == FLOWER and plan.keeps_better
        if plan.periods.ends(t) and (plan.blends or plan.has_verdict or is_app_choosing):
            steps.append(partial(access.concluded, advice=Advice(pooled, own_only), t=t))
        return steps

    def part(self, learner: Learner, bag: Collection[int], of: Of) -> Part:
        """Return the errors of the peer's verdict, or those of its candidates."""
        if of is Of.VERDICTS:
            errors = _verdict_errors(learner, bag)
            return Part((TERMS,), None if errors is None else np.array(terms_of(errors)))
        own = access.summary_of(learner)
        summary = own and (own if of is Of.ERRORS else own.folds)
        return errors_part(summary)

    def borrowed(
        self, learner: Learner, errors: Mean | None, folds: Mean | None
    ) -> ErrorSummary | None:
        """Return the summary in these means, if it is of the learner's candidates."""
        own = access.at_blend_stage(learner, attrgetter("progress.summary"))
        pooled = pooled_errors(errors, own)
        return pooled and own and replace(pooled, folds=pooled_errors(folds, own.folds))

    def overall(self, learner: Learner, bag: Collection[int], mean: Mean | None) -> Overall | None:
        """Return the verdict over all sites; None if this peer has no verdict of its own."""
        if mean is None or (own := _verdict_errors(learner, bag)) is None:
            return None
        return Overall.of((mean.values * mean.givers).tolist(), mean.givers, own)


def _verdict_errors(learner: Learner, bag: Collection[int]) -> Errors | None:
    """Return the errors of a peer's verdict, as the verdict over all sites counts them."""
    verdict = access.verdict_of(learner)
    return None if verdict is None else counted_errors(with_partners(verdict, tuple(bag)))


def errors_part(summary: ErrorSummary | None) -> Part:
    """Return what a site gives of the summary of its candidates' errors."""
    if summary is None or not summary.is_possible():
        return Part(_ERROR_SIZES)
    g = summary.products
    # One factor for each candidate, so that it stays the product of some errors.
    factors = np.sqrt(_LARGEST_ERROR / g.diagonal().clip(_LARGEST_ERROR))
    weight = min(int(summary.rows), _MOST_ROWS)
    return Part(_ERROR_SIZES, (g * np.outer(factors, factors)).ravel(), weight)


def pooled_errors(mean: Mean | None, own: ErrorSummary | None) -> ErrorSummary | None:
    """Return the summary in a mean of `errors_part`, if it is possible and of the candidates of a
    site's `own` summary."""
    if mean is None or own is None or mean.values.size != own.products.size:
        return None
    g = mean.values.reshape(own.products.shape)
    found = ErrorSummary.of(own.names, mean.weight, (g + g.T) / 2)
    return found if found.is_possible() else None


BLENDING = BlendFinisher()
