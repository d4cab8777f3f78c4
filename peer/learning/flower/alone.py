"""The model that a peer's app trains alone, with a `context.state` of its own."""

from __future__ import annotations

from typing import Final

import numpy as np

from peer.base.files.shelf import set_aside
from peer.base.norms import model_norm
from peer.learning.blend.blend import under, within
from peer.learning.learner import Learner, LocalState, after_mean, local_state, restore
from peer.plan import Plan

_STATE: Final = "state/"


class AppAlone:
    """An unused second `learner` of the app, whose `model` [e] has been trained until round `t`."""

    def __init__(self, learner: Learner, plan: Plan) -> None:
        self.learner = learner
        self._plan = plan
        self._unused = local_state(learner)
        self.model = learner.initial()
        self.t = 0

    def train(self, t: int) -> None:
        """Bring it up to round t. Raises UserError if the app fails; the finished rounds stay.

        [choice] It goes on for as long as the rounds do, or further epochs and new data would count
        as a gain of the federation. In rounds without end, it makes up only the first T.
        """
        made_up = min(t, self._plan.rounds) if self._plan.rolls else t
        for now in range(self.t + 1, made_up + 1):
            self._round(now)
        if self.t < t:
            self._round(t)

    def _round(self, t: int) -> None:
        trained = self.learner.fit(self.model, t)
        if model_norm(trained, self.learner.manifest.trainable) <= self._plan.network.norm_limit:
            if t <= self._plan.last:  # it is a mean of one, so a server optimiser steps
                trained = after_mean(self.learner, trained, t)
            self.model = set_aside(trained)
        self.t = t

    def tensors(self) -> LocalState:
        """Return all of it as arrays by name; nothing before its first round."""
        if not self.t:
            return {}
        own = {"model": self.model, "round": np.array([self.t])}
        return own | under(_STATE, local_state(self.learner))

    def restore(self, tensors: LocalState) -> None:
        """Take over `tensors`. Without any, it begins anew."""
        self.t = int(tensors["round"].item()) if tensors else 0
        self.model = tensors["model"] if tensors else self.learner.initial()
        restore(self.learner, within(_STATE, tensors) or self._unused)
