"""Compares a renewed network with the one in use, by the user's own score."""

from __future__ import annotations

import math

from peer.base.files.shelf import kept
from peer.learning.blend.candidates import FEDERATED
from peer.learning.ending.network import Network
from peer.learning.ending.renewals import Standing, model_in, standing_in, stored_model
from peer.learning.learner import LocalState
from peer.learning.selection.scored import Scored
from peer.plan import Plan


class InUse:
    """The `network` in use and its `standing`; both are None before the first."""

    def __init__(self, scored: Scored, plan: Plan) -> None:
        self._scored = scored
        self._plan = plan
        self.network: Network | None = None
        self.standing: Standing | None = None

    def renew(self, network: Network, candidate: str, t: int) -> tuple[Network, str]:
        """Take the network of round t into use unless it is clearly worse. Return the network
        that is in use then, and the name of its candidate."""
        new = Standing(t=t, parts={candidate: 1.0})
        before = self.standing
        if self.network and before and before.may_stay(self._plan, self._scored, t):
            judged = self._judged(before, self.network, new, network)
            if judged is None:
                self.standing = before.kept()
                return self.network, next(iter(before.parts), FEDERATED)
            new = judged
        self.network = Network(kept(network.vector), network.local)
        self.standing = new
        return network, candidate

    def _judged(
        self, before: Standing, old: Network, new: Standing, network: Network
    ) -> Standing | None:
        """Return the standing of the `new` `network`; None if it is clearly worse."""
        scored = self._scored
        if not math.isfinite(theirs := scored.score(old)):
            return new
        if not math.isfinite(ours := scored.score(network)):
            return None

        def chance() -> float | None:
            spread = scored.lead(network, old).spread
            return None if spread is None else spread.margin

        return before.followed_by(new, theirs - ours, scored.unit_beside(theirs), chance)

    def tensors(self) -> LocalState:
        """Return all of it as a part of a learner's state."""
        if self.network is None or self.standing is None:
            return {}
        return self.standing.tensors() | stored_model(*self.network)

    def restore(self, state: LocalState) -> None:
        """Take over the `tensors` in a state. Raises ValueError for those of another model."""
        manifest = self._scored.manifest
        self.network = None
        self.standing = standing_in(state)
        if self.standing is not None:
            vector, local = model_in(state, manifest)
            self.network = Network(vector, self._scored.model_part(local))
