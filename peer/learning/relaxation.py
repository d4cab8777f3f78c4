"""When `auto` begins to train a user's module beyond the mean, and by how much.

Each round pulls a network towards the same few samples. From such a start, that path passes the
mean instead of leaving it, so its steps are those that the mean needs. It is the relaxed
initialisation of Y. Sun, L. Shen and D. Tao, "Understanding how consistency works in federated
learning via stage-wise relaxed initialization", 2023.
"""

from __future__ import annotations

from peer.learning.learner import Learner, has_own_step
from peer.plan import Plan
from peer.plan.module_settings import share_of_small_site

RELAXATION = 0.4
MOST_MOMENTUM = 0.5
"""[choice] The share of the way from a peer's own network to the mean that is added, and the most
outer momentum that goes with it. The two add up, and training is unstable with a share of 0.9, or
with a momentum of 0.7."""


def relaxation(plan: Plan, t: int, learner: Learner) -> float:
    """Return by which share a learner's round t begins beyond the mean. A user's step gets the mean
    itself. A large site gets less: its long round forgets where it began, so such a start only
    adds to its drift.

    [choice] Like outer momentum, it has no part in the rounds that merge. The round that weighs a
    blend must get the mean itself. It ends with round T, after which a resting device does not
    store its own model.
    """
    weighs = t == plan.validated_until + 1
    is_stable = 0 < plan.outer_momentum_in(t) <= MOST_MOMENTUM
    is_due = is_stable and not weighs and t < plan.rounds
    if not (is_due and plan.tailors_rounds) or has_own_step(learner):
        return 0.0
    return RELAXATION * share_of_small_site(learner.samples)
