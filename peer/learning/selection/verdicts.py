"""Makes a verdict of two scores of the user's own."""

from __future__ import annotations

import math
from collections.abc import Sequence

from peer.learning.ending.lead import Lead
from peer.metrics.difference import MAX_SCORE, student
from peer.metrics.verdict import Verdict


def luck_of_training(alone: float, of_last_round: Sequence[float], rounds: int) -> float:
    """Return how far the score of a model `alone` might have been from what it is, by those of its
    last network and of its running mean, after so many `rounds`.

    [choice] It is what the better of these would have added, and at least half of what averaging
    does. A mean that is worse lags by about a fifth of the rounds, and half a round's progress
    counts.
    """
    last, mean = of_last_round[0], of_last_round[-1]
    of_one_round = (last - mean) / max(1, rounds / 5)
    return max(last - alone, mean - alone, (mean - last) / 2, of_one_round / 2)


def with_lead(verdict: Verdict, lead: Lead, luck: float, to_shown: float) -> Verdict:
    """Return a verdict with the figures of the final network's `lead` over the model alone.

    The `luck_of_training` widens the interval. The factor `to_shown` turns a score into the user's
    number.
    """
    interval = None
    if lead.spread is not None and abs(lead.size) + lead.spread.margin <= MAX_SCORE:
        luck = luck if luck <= MAX_SCORE else 0.0
        margin = abs(to_shown) * math.hypot(lead.spread.margin, student(0) * luck)
        interval = to_shown * lead.size - margin, to_shown * lead.size + margin
    ours, theirs = _shown(to_shown * lead.ours), _shown(to_shown * lead.theirs)
    return verdict.model_copy(update={"federated": ours, "alone": theirs, "interval": interval})


def _shown(number: float) -> float | None:
    return number if abs(number) <= MAX_SCORE else None
