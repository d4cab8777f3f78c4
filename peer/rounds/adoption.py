"""Whose model a newcomer or a returning device goes on from, under the rules for a user's module.

No single device decides that. At least three models are compared, and where fewer arrive, the
device's own is among them; that of a newcomer is w_0. The least loss wins. Where losses cannot
tell, the model wins that is most like the others.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import numpy as np

from peer.base.norms import model_norm
from peer.learning.learner import Vector
from peer.matching.base import Losses
from peer.matching.selection import draw
from peer.plan import Plan

LEAST_COMPARED: Final = 3
"""So many models have a sound majority, if one device is faulty."""
_MOST_VOTERS: Final = 7
"""[choice] The models to which distances are measured. A bag may have hundreds."""


def compares_several(plan: Plan) -> bool:
    """Tell whether these rules hold. Under masked sums, all devices have the same model."""
    return plan.tailored and not plan.by_sums


def with_enough(sources: list[int], known: Sequence[int], rng: np.random.Generator) -> list[int]:
    """Return the `sources`, and further peers of `known` if they are too few to compare."""
    lacking = max(0, LEAST_COMPARED - len(sources))
    return sorted(sources + draw({*known} - {*sources}, lacking, rng))


def most_suitable(
    models: Mapping[int, Vector],
    index: int,
    bag: Collection[int],
    losses: Losses | None,
    apart: Collection[int] = (),
) -> int:
    """Return the peer of `models` [e] from whose model peer `index` goes on.

    Without `losses`, all count as equal. Of equal ones, those of its `bag` come first. The peer's
    own model is stale, so it comes only before those of the peers that it keeps `apart`.
    """
    found = [0.0] * len(models) if losses is None else losses([*models.values()])
    ranks = {
        j: (loss if math.isfinite(loss) else math.inf, j in apart, j == index, j not in bag)
        for j, loss in zip(models, found, strict=True)
    }
    best = min(ranks.values())
    tied = sorted(j for j in models if ranks[j] == best)
    if len(tied) == 1:
        return tied[0]
    peers = sorted(j for j in models if j != index)
    if len(peers) < LEAST_COMPARED:
        peers = sorted(models)
    voters = [models[j] for j in peers[:_MOST_VOTERS]]
    return min(tied, key=lambda j: sum(model_norm(models[j] - other) for other in voters))
