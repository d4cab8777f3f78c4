"""How a site tunes a network for its blend: how long, at which rate, and with which statistics."""

from __future__ import annotations

import math
from typing import Any, Final

from peer.base.rng import Purpose, generator
from peer.learning.blend.networks import Networks
from peer.learning.ending.network import Network, only_step
from peer.learning.learner import local_state
from peer.learning.training.schedule import samples_per_round
from peer.plan import Plan

TUNING_RATE: Final = 0.3
"""[choice] The learning rate of a candidate's tuning, as a share of that of round 1."""
HEAVY_RATE: Final = 0.4
HEAVY_STEPS: Final = 72
HEAVY_ROUNDS: Final = range(2, 11)
"""[choice] A user's module is tuned heavily for about so many steps, in whole rounds. Its rate
begins at this share of that of round 1, and falls evenly."""
_STATISTICS_SAMPLES: Final = 400
"""[choice] Training samples on which BatchNorm's statistics are measured."""


def tuned(networks: Networks, network: Network, plan: Plan, times: int) -> Network:
    """Return a network after one round that is so many `times` as long as those of the `plan`."""
    plan = networks.plan_in_use(plan)
    steps = plan.training.steps
    longer = {"epochs": times * plan.training.epochs, "steps": steps and times * steps}
    return networks.trained(network, _at_rate(plan, TUNING_RATE, **longer), range(1, 2))


def tuned_by_step(networks: Networks, network: Network, plan: Plan, t: int) -> Network:
    """Return the federated network after round t of a user's step, whose optimiser and schedule go
    on as they are. Only the step can lower its rate, and a new optimiser would undo that."""
    of_step = only_step(local_state(networks.learner))
    if 0 < plan.validated_until < t:  # this round must leave the validation samples out, too
        plan = plan.model_copy(update={"rounds": 2 * t})
    return networks.trained(Network(network.vector, of_step | network.local), plan, range(t, t + 1))


def tuned_heavily(networks: Networks, network: Network, plan: Plan) -> Network:
    """Return a user's network after some rounds at a falling rate. A user's step sees them as the
    first rounds of a new training."""
    plan = networks.plan_in_use(plan)
    samples = samples_per_round(plan, networks.learner.samples)
    steps = plan.training.steps or math.ceil(samples / plan.training.batch)
    rounds = heavy_rounds(plan, steps)
    for done in range(rounds):
        slowed = _at_rate(plan, HEAVY_RATE * (1 - done / rounds))
        network = networks.trained(network, slowed, range(done + 1, done + 2))
    return network


def heavy_rounds(plan: Plan, steps: int) -> int:
    """Return the rounds of `tuned_heavily`, each of which has so many `steps`."""
    rounds = min(max(HEAVY_STEPS // steps, HEAVY_ROUNDS[0]), HEAVY_ROUNDS[-1])
    # A short run stays short, and these rounds end before those that train on validation samples.
    return min(rounds, math.ceil(plan.rounds / 3))


def with_own_statistics(networks: Networks, network: Network, plan: Plan, index: int) -> Network:
    """Return a network with the BatchNorm statistics of peer `index`, where these help."""
    rng = generator(plan.seed, Purpose.LOSS_SAMPLES, index=index)
    samples = rng.permutation(networks.learner.samples)[:_STATISTICS_SAMPLES]
    return networks.with_own_statistics(network, samples)


def _at_rate(plan: Plan, share: float, **keys: Any) -> Plan:
    update = {"lr": share * plan.training.lr, "lr_decay": 1.0, "cosine": False, **keys}
    return plan.model_copy(update={"training": plan.training.model_copy(update=update)})
