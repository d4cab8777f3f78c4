"""Finds that a site's model is at chance, where only the user's own code sees its answers.

The rule is that of `peer.learning.blend.chance`, with an untrained network for the constant answer.
Such networks are the same at all sites, so their scores also show equal test samples.
"""

from __future__ import annotations

import math
from typing import Final

from peer.base.rng import Purpose, generator
from peer.errors import UserError
from peer.learning.ending.lead import Spread
from peer.learning.ending.network import Network
from peer.learning.selection.scored import Scored
from peer.metrics.difference import LEAST_UNITS, MAX_SCORE
from peer.metrics.verdict import Verdict

SOME_LEAD: Final = 0.3
"""[choice] A model is not at chance if it leads by so many standard deviations of single samples.
In an accuracy, that is about 20 points."""


def with_chance(verdict: Verdict, scored: Scored, network: Network, seed: int) -> Verdict:
    """Return the verdict, marked if its `network` is at chance."""
    if verdict.measured_by == "nothing" or verdict.flaw is not None:
        return verdict
    try:
        lead, samples = scored.lead_over_chance(network, _untrained(scored, network, seed))
    except UserError:  # the user's code need not work with such weights
        return verdict
    if lead.spread is not None and is_next_to_nothing(lead.size, lead.spread, samples):
        return verdict.at_chance("it scores no better than an untrained network")
    return verdict


def with_probes(verdict: Verdict, scored: Scored, network: Network, seed: int) -> Verdict:
    """Return the verdict with the scores of w_0 and of an untrained network as its `probes`.

    Two networks that score alike may give a constant answer, which scores alike on any even
    classes. Those of few samples would tell of them.
    """
    if verdict.difference is None or 0 < verdict.rows < LEAST_UNITS:
        return verdict
    probed = network._replace(vector=scored.initial()), _untrained(scored, network, seed)
    try:
        first, second = map(scored.test_score, probed)
    except UserError:  # the user's code need not work with such weights
        return verdict
    is_telling = first != second and abs(first) + abs(second) <= MAX_SCORE
    return verdict.model_copy(update={"probes": (first, second)}) if is_telling else verdict


def is_next_to_nothing(lead: float, spread: Spread, samples: int | None) -> bool:
    """Tell whether so many samples show no lead, and rule out `SOME_LEAD`."""
    deviation = spread.error * math.sqrt(max(spread.units, samples or 0))
    return lead <= spread.margin and lead + spread.margin < SOME_LEAD * deviation


def _untrained(scored: Scored, network: Network, seed: int) -> Network:
    """Return w_0 with the values of each trained tensor shuffled, since w_0 may be pretrained."""
    vector = scored.initial().copy()
    tensors = scored.manifest.unflatten(vector)
    rng = generator(seed, Purpose.VERDICT)
    for entry in scored.manifest.entries:
        if entry.trainable:
            rng.shuffle(tensors[entry.name].reshape(-1))
    return Network(vector, network.local)
