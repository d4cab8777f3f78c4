"""Trains a network without the other sites. Every model alone and every tuned form is made here.

A model alone is a federation of one: it has the rounds, the outer momentum and the server optimiser
of the federated network. The method `local` has none of these, since it is the user's own loop.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from peer.base.blocks import blocks
from peer.base.files.shelf import is_idle_on_disk, release, set_aside
from peer.base.logs import warn_once
from peer.base.norms import model_norm
from peer.errors import StepError
from peer.learning.ending.network import Network
from peer.learning.learner import STEP, Learner, LocalState, Manifest, Vector, after_mean
from peer.learning.outer_momentum import against_drift, momentum_step, works_against_drift
from peer.plan import Plan

TURN: Final = 4
"""[choice] Large networks alone catch up in every fourth round, since each of their states is
written to disk."""
_MOMENTUM: Final = f"{STEP}outer/"
_PREVIOUS: Final = f"{_MOMENTUM}previous"
_TRAINED: Final = f"{_MOMENTUM}trained"
"""Beside a network w^t alone, these are w^{t-1} and w^{t-1/2}, as far as the next round needs
them."""


def is_turn_alone(manifest: Manifest, t: int) -> bool:
    """Tell whether the networks alone catch up in round t."""
    return t % TURN == 0 or not is_idle_on_disk(4 * manifest.size)


def last_round_alone(plan: Plan) -> int:
    """Return the round with which a model alone ends, by the founding values of a plan.

    A rolling model holds T rounds of learning, so its rival gets T rounds, too.
    """
    plan = plan.founding
    return (plan.rounds if plan.rolls else plan.last) + plan.training.fine_tune


def trained_alone(
    learner: Learner, network: Network, rounds: Iterable[int], plan: Plan
) -> tuple[Vector, LocalState]:
    """Return the vector [e] of a model alone after some rounds of a federation's `plan`, and the
    state of its outer momentum. Raises UserError if the user's code fails.

    The `learner` must have the network's state `without_momentum`. A round that diverges is lost.
    """
    trainable = learner.manifest.trainable
    model = network.vector
    momentum = {name: own for name, own in network.local.items() if name.startswith(_MOMENTUM)}
    works_on_drift = bool(plan.outer_momentum) and works_against_drift(plan, learner)
    for t in rounds:
        start = model
        if works_on_drift and _TRAINED in momentum:
            start = against_drift(plan, t, model, momentum.pop(_TRAINED), trainable)
        trained = learner.fit(start, t)
        del start  # it may be large
        if not _is_sound(trained, learner.manifest, plan):
            momentum = {}
            continue
        if t <= plan.last:  # later rounds only tune
            trained = after_mean(learner, trained, t)
        own = {_TRAINED: trained.copy()} if works_on_drift and t + 1 < plan.rounds else {}
        model, momentum = with_momentum(Network(model, momentum), trained, t, plan, trainable)
        momentum |= own
    return model, {name: set_aside(vector) for name, vector in momentum.items()}


def with_momentum(before: Network, trained: Vector, t: int, plan: Plan, trainable: int) -> Network:
    """Return the model alone after round t, which has `trained` [e] the one `before`. That vector
    is changed. The result has nothing beside it but the state of its outer momentum."""
    beta = plan.outer_momentum_in(t) if t <= plan.last else 0.0
    if beta and (previous := before.local.get(_PREVIOUS)) is not None:
        for block in blocks(trainable):
            trained[block] += momentum_step(beta, before.vector[block], previous[block])
        release()
    is_needed = t < plan.last and plan.outer_momentum_in(t + 1)
    return Network(trained, {_PREVIOUS: before.vector} if is_needed else {})


def without_momentum(state: LocalState) -> LocalState:
    """Return the part of a network's state that a learner takes."""
    return {name: tensor for name, tensor in state.items() if not name.startswith(_MOMENTUM)}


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
