"""A peer that applies the server optimiser of its Flower app, since no server does."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from peer.base.norms import model_norm
from peer.learning.flower.server_rules import Moments, Optimiser
from peer.learning.learner import STEP, Learner, LocalState, Vector, Wrapper, local_state, restore
from peer.plan import Plan

_PREFIX = f"{STEP}flower.optimiser."


def steps_after_mean(plan: Plan) -> bool:
    """Tell whether all peers get the same mean in each round, and so can step as one server would.

    Among neighbours, or where devices come and go, the mean also moves a model towards the others,
    and an adaptive optimiser would take that for a gradient.
    """
    traits = plan.traits
    has_one_model = traits.is_central and not (traits.sends_updates or traits.several_models)
    return has_one_model and plan.until is None


class _Progress(NamedTuple):
    """The last round with a step, the moments since then, and the `model` [e] that it has made."""

    t: int = 0
    moments: Moments | None = None
    model: Vector | None = None


class ServerOptimised(Wrapper):
    """A learner whose models move by the optimiser that `optimiser_in` gives for a round.

    Where the plan `steps_after_mean`, that is Flower's own arithmetic. Elsewhere, each peer applies
    the optimiser to its own update, and the results are averaged (adapt, then combine). For
    FedAvgM the two are equal, as long as the peers' weights in the mean stay.
    """

    def __init__(
        self, whole: Learner, optimiser_in: Callable[[int], Optimiser | None], plan: Plan
    ) -> None:
        self.whole = whole
        self._optimiser_in = optimiser_in
        self._plan = plan
        self._steps_after_mean = steps_after_mean(plan)
        self._now = self._before = self._first_progress()

    def _first_progress(self) -> _Progress:
        return _Progress(model=self.initial() if self._steps_after_mean else None)

    def fit(self, model: Vector, t: int) -> Vector:
        """Return the result [e] of round t, for a `model` [e] that has come of the last mean."""
        if not self._steps_after_mean:
            return self._stepped(model, self.whole.fit(model, t), t)
        is_due = self._now.t == t - 1 and t <= self._plan.last
        if is_due and self._now.model is not None:
            return self.whole.fit(self._now.model, t)
        if t <= self._plan.last:  # it has missed a round, and goes on from the mean itself
            self._now = self._now._replace(t=t - 1, model=model)
        return self.whole.fit(model, t)

    def after_mean(self, mean: Vector, t: int) -> Vector:
        """Return the model [e] that the app's server would make of the `mean` [e] of round t."""
        if not self._steps_after_mean:
            return mean
        last = self._before if self._now.t == t else self._now
        if last.t != t - 1 or last.model is None:
            self._now = last._replace(t=t, model=mean)
            return mean
        return self._stepped(last.model, mean, t)

    def _stepped(self, start: Vector, target: Vector, t: int) -> Vector:
        if self._now.t != t:
            self._before = self._now
        model, moments = target, self._before.moments
        is_usable = model_norm(target, self.manifest.trainable) <= self._plan.network.norm_limit
        if is_usable and (optimiser := self._optimiser_in(t)) is not None:
            model, moments = optimiser.step(start, target, moments)
            # A step beyond the mean could make a variance negative.
            model[self.manifest.trainable :] = target[self.manifest.trainable :]
        self._now = _Progress(t, moments, model if self._steps_after_mean else None)
        return model

    def local_state(self) -> LocalState:
        """Return the state of `whole`, and the optimiser's."""
        t, moments, model = self._now
        own = {"t": np.array([t])}
        if moments is not None:
            own |= {"number": np.array([moments.number]), "m": moments.m, "v": moments.v}
        if model is not None:
            own["model"] = model
        return local_state(self.whole) | {_PREFIX + name: array for name, array in own.items()}

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Without the optimiser's part, that begins anew."""
        restore(self.whole, {n: own for n, own in state.items() if not n.startswith(_PREFIX)})
        own = {n.removeprefix(_PREFIX): state[n] for n in state if n.startswith(_PREFIX)}
        moments = Moments(int(own["number"][0]), own["m"], own["v"]) if "m" in own else None
        t = int(own["t"][0]) if own else 0
        self._now = self._before = _Progress(t, moments, own.get("model"))
