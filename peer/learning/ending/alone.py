"""Trains a network without the other sites. Every model alone and every tuned form is made here.

A model alone is a federation of one: it has the rounds, the fading and the server optimiser of the
federated network, and its outer momentum where that can help. In the blend of a user's module they
are those of `auto`, so that a site has one model alone under every method.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import numpy as np

from peer.base.blocks import blocks
from peer.base.files.shelf import is_idle_on_disk, unload_pages
from peer.base.logs import warn_once
from peer.base.norms import model_norm
from peer.errors import StepError
from peer.learning.ending.network import LAST_CHANGE, Network, only_momentum
from peer.learning.fading import model_to_train
from peer.learning.learner import Learner, Manifest, Vector, after_mean
from peer.learning.outer_momentum import with_momentum_alone
from peer.learning.relaxation import relaxation
from peer.plan import Plan
from peer.plan.methods import AUTO

TURN: Final = 8
"""[choice] Large networks alone catch up in every eighth round, since each of their states is
written to disk."""
_LARGEST_CHANGE: Final = float(np.finfo(np.float16).max)


def is_turn_alone(manifest: Manifest, t: int) -> bool:
    """Tell whether the networks alone catch up in round t."""
    return t % TURN == 0 or not is_idle_on_disk(4 * manifest.size)


def trained_alone(learner: Learner, network: Network, rounds: Iterable[int], plan: Plan) -> Network:
    """Return a model alone after some rounds of a federation's `plan`, with only its outer momentum
    beside it. Raises UserError if the user's code fails.

    The `learner` must have the network's state `without_momentum`. A round that diverges is lost.
    """
    if plan.tailors_blend:
        plan = plan.model_copy(update={"method": AUTO})
    plan = with_momentum_alone(plan, learner)
    network = Network(network.vector, only_momentum(network.local))
    for t in rounds:
        start = network.vector
        if t <= plan.last:  # later rounds only tune
            start = model_to_train(plan, t, learner, start, learner.initial())
        if share := relaxation(plan, t, learner):
            # Alone, the way from its own network is the outer step.
            start = _moved_on(start.copy(), network, share * plan.outer_momentum_in(t))
        trained = learner.fit(start, t)
        del start  # it may be large
        if not _is_sound(trained, learner.manifest, plan):
            network = Network(network.vector, {})
            continue
        if t <= plan.last:
            trained = after_mean(learner, trained, t)
        network = with_momentum(network, trained, t, plan, learner.manifest.trainable)
    return network


def with_momentum(before: Network, trained: Vector, t: int, plan: Plan, trainable: int) -> Network:
    """Return the model alone after round t, which has `trained` [e] the one `before`. That vector
    gets the step of `peer.rounds.rules.outer_step`. Only its `LAST_CHANGE` is beside the result."""
    if t <= plan.last:
        trained = _moved_on(trained, before, plan.outer_momentum_in(t))
    if not (t < plan.last and plan.outer_momentum_in(t + 1)):
        return Network(trained, {})
    change = np.empty(trainable, np.float16)
    for block in blocks(trainable):
        change[block] = (trained[block] - before.vector[block]).clip(
            -_LARGEST_CHANGE, _LARGEST_CHANGE
        )
    unload_pages()
    return Network(trained, {LAST_CHANGE: change})


def _moved_on(vector: Vector, network: Network, share: float) -> Vector:
    """Add a share of a network's last change to a `vector` [e], and return that."""
    if share and (change := network.local.get(LAST_CHANGE)) is not None:
        for block in blocks(change.size):
            vector[block] += np.float32(share) * change[block].astype(np.float32)
    return vector


def tuned(learner: Learner, model: Vector, rounds: Iterable[int], plan: Plan) -> Vector:
    """Return `model` [e] after some more rounds at its site, without those that diverge.

    A tuned form is only one of several candidates, so a failure of the step just ends its tuning.
    """
    for t in rounds:
        try:
            trained = learner.fit(model, t)
        except StepError as error:
            warn_once(f"a network is not tuned, since {error.message}")
            break
        if _is_sound(trained, learner.manifest, plan):
            model = trained
    return model


def _is_sound(model: Vector, manifest: Manifest, plan: Plan) -> bool:
    return model_norm(model, manifest.trainable) <= plan.network.norm_limit
