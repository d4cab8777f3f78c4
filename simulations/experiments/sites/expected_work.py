"""How many rounds a site will train for a line, for its model alone and in the race.

Only the forecast reads these numbers. Where a site's samples decide, they are the usual ones.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from peer.learning.blend.tuning import heavy_rounds
from peer.learning.selection.site_alone import TUNING_ROUNDS
from peer.learning.training.schedule import samples_per_round
from peer.learning.training.tailoring import Sizes, tailored
from peer.plan import Plan
from peer.plan.recipes import ladders, rounds_of_comparison

FORWARD_PASS: Final = 1 / 3
"""The work of scoring a sample, beside that of training on it: the backward pass costs two."""
_OTHER_RATES: Final = 2.3
"""A model alone tries a higher and a lower rate, and sometimes one more."""


class SiteWork(NamedTuple):
    """What decides the work of a site: its `sizes`, its test samples, whether it has a validation
    loader, and whether it `is_measured` by the user's `evaluate`."""

    sizes: Sizes
    tests: int
    has_validation_loader: bool
    is_measured: bool

    def of_round(self, plan: Plan) -> float:
        """Return the samples that it trains on in a round."""
        return samples_per_round(tailored(plan, self.sizes), self.sizes.samples)

    def rounds_of_line(self, plan: Plan) -> float:
        """Return the rounds of the federated network, and of its tuned forms."""
        return plan.rounds + plan.training.fine_tune + self._tuning(plan)

    def _tuning(self, plan: Plan) -> float:
        if self.is_measured:
            return (1 + TUNING_ROUNDS) * (plan.blends and self.has_validation_loader)
        if not plan.tailors_blend or (self.sizes.has_step and not self.has_validation_loader):
            return 0
        steps = math.ceil(self.of_round(plan) / tailored(plan, self.sizes).training.batch)
        return 2 * heavy_rounds(plan, steps)  # to be weighed, and at the end

    def rounds_held_out(self, plan: Plan) -> float:
        """Return the rounds by which its model alone chooses a rate and a round."""
        if not plan.tailored:
            return 0
        rounds = 0.0 if self.sizes.has_step else _OTHER_RATES * rounds_of_comparison(plan)[-1]
        if self.has_validation_loader:
            return rounds
        is_whole = self.is_measured or self.sizes.has_step
        return rounds + (plan.rounds if is_whole else plan.validated_until)


def rounds_of_race(plan: Plan) -> int:
    """Return the rounds that each juror trains in all heats."""
    last = rounds_of_comparison(plan)[-1]
    of_final = 2 * last if len(rounds_of_comparison(plan)) > 1 else 0
    return sum(len(ladder) - bool(of_final) + of_final for ladder in ladders(plan))
