"""Finds that a site's model is at chance, where only the user's `evaluate` sees its answers.

The rule is that of `peer.learning.blend.chance`, with an untrained network for the constant answer.
"""

from __future__ import annotations

import math
from typing import Final

from peer.base.rng import Purpose, generator
from peer.errors import UserError
from peer.learning.blend.networks import Network
from peer.learning.measured.judge import Spread
from peer.learning.measured.learner import Measured
from peer.learning.opaque.loaders import samples_in
from peer.metrics.verdict import Verdict

SOME_LEAD: Final = 0.3
"""[choice] A model is not at chance if it leads by so many standard deviations of single samples.
In an accuracy, that is about 20 points."""


def with_chance(verdict: Verdict, measured: Measured, network: Network, seed: int) -> Verdict:
    """Return the verdict, marked if its `network` is at chance on the test loader, or else on the
    validation loader."""
    _, validation, test = measured.loaders
    loader = validation if test is None else test
    if measured.measure is None or loader is None or verdict.flaw is not None:
        return verdict
    *_, last = measured.judge.module_of(network).parameters()
    if not last.requires_grad:  # as under LoRA: a frozen model may do well without any training
        return verdict
    try:
        lead = measured.judge.lead(network, _untrained(measured, network, seed), loader)
    except UserError:  # evaluate need not work with such weights
        return verdict
    if lead.spread is not None and is_next_to_nothing(lead.size, lead.spread, samples_in(loader)):
        return verdict.at_chance("it scores no better than an untrained network")
    return verdict


def is_next_to_nothing(lead: float, spread: Spread, samples: int | None) -> bool:
    """Tell whether so many samples show no lead, and rule out `SOME_LEAD`."""
    deviation = spread.error * math.sqrt(max(spread.units, samples or 0))
    return lead <= spread.margin and lead + spread.margin < SOME_LEAD * deviation


def _untrained(measured: Measured, network: Network, seed: int) -> Network:
    """Return w_0 with the values of each trained tensor shuffled, since w_0 may be pretrained."""
    vector = measured.initial().copy()
    tensors = measured.manifest.unflatten(vector)
    rng = generator(seed, Purpose.VERDICT)
    for entry in measured.manifest.entries:
        if entry.trainable:
            rng.shuffle(tensors[entry.name].reshape(-1))
    return Network(vector, network.local)
