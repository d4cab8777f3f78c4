"""A model that one peer has trained alone, without a federation."""

from peer.export.learned import model_of_tensors
from peer.learning.build import prepare
from peer.learning.learner import tensors_of


def trained(plan, data, model=None):
    """Return the `LearnedModel` of peer 0 after the plan's rounds, and its scores."""
    learner, card = prepare(plan, 0, data=data, model=model)
    vector = learner.initial()
    for t in range(1, plan.rounds + 1):
        vector = learner.fit(vector, t)
    learned = model_of_tensors(card, tensors_of(learner, vector), plan.digest, plan.rounds)
    return learned, learner.evaluate(vector)
