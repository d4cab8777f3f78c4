"""What a peer keeps towards its blend and its verdict, and how that is stored as tensors."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Protocol

import numpy as np

from peer.base.parts import part
from peer.data.dataset.dataset import Array
from peer.data.encoding.own import OwnEncoding
from peer.learning.blend.blend import Blend, NetworksOf, as_tensor, under, within
from peer.learning.blend.summary import ErrorSummary
from peer.learning.ending.network import Network
from peer.learning.ending.renewals import IN_USE
from peer.learning.ending.training import OWN, TRIAL, Training, tensors_of, trainings_in
from peer.learning.learner import MAKING, LocalState
from peer.metrics.groups import Place
from peer.metrics.verdict import Verdict
from peer.plan import FinalPlan, Plan, PrivacyPlan
from peer.plan.methods import ALONE

_EARLY = "early/"


def early_round(plan: Plan) -> int:
    """Return the round whose federated network is a candidate, for the case that later ones
    overfit. [choice] It ends the first sixth, and so has seen no validation sample."""
    return -(-plan.rounds // 6)


def plan_alone(plan: Plan) -> Plan:
    """Return the plan by which a peer trains the same network alone, on all its samples and
    without noise."""
    update = {"method": ALONE, "final": FinalPlan(blend=False), "privacy": PrivacyPlan()}
    return plan.model_copy(update=update)


def plan_of_track(plan: Plan, track: str) -> Plan:
    """Return the plan that trains alone on the samples of a track."""
    training = plan.training.model_copy(update={"prior": plan.prior})
    alone = plan_alone(plan).model_copy(update={"training": training})
    return alone.model_copy(update={"final": FinalPlan(blend=track == TRIAL)})


def without_own_networks(state: LocalState) -> LocalState:
    """Return a learner's local state without the tracks' networks, which it then trains anew,
    and without the model in use, which its next renewal then replaces."""
    of_tracks = (f"{MAKING}{OWN}", f"{MAKING}{TRIAL}", f"{MAKING}curve", MAKING + _EARLY, IN_USE)
    return {name: tensor for name, tensor in state.items() if not name.startswith(of_tracks)}


class CommonModels(Protocol):
    """The models that a federation has fitted from sums, as a checkpoint keeps them."""

    def tensors(self) -> LocalState:
        """Return all of it as arrays by name."""
        ...

    @classmethod
    def of(cls, tensors: LocalState, inputs: int, classes: int) -> CommonModels:
        """Return the models among `tensors`. Raises ValueError unless they are of this size."""
        ...


def _common_in(tensors: LocalState, inputs: int, k: int) -> CommonModels:
    kind: type[CommonModels] = part("common models")
    return kind.of(tensors, inputs, k)


@dataclass
class Progress:
    """The `trainings` alone by track, the `summary` of the candidates' errors, and after the last
    round `blend` and `verdict`. `common` has the models from sums, and `checksum` is that of the
    rows which the peer had when it got them. Of a regression, `validated` has the errors [m, 1]
    that the summary is of; they never leave. `place` is the site's among the groups, if the common
    models have looked for any. `in_use` has the tensors of
    `peer.learning.blend.in_use`. In a rolling plan, `weighed` has the candidates' residuals [m, k]
    until the end of the round that has measured them. `early` is the federated network after
    `early_round`, until round T ends."""

    trainings: dict[str, Training] = field(default_factory=dict)
    summary: ErrorSummary | None = None
    blend: Blend | None = None
    verdict: Verdict | None = None
    common: CommonModels | None = None
    checksum: int = 0
    validated: dict[str, Array] = field(default_factory=dict)
    place: Place | None = None
    in_use: LocalState = field(default_factory=dict)
    weighed: dict[str, Array] = field(default_factory=dict)
    early: Network | None = None

    @property
    def has_ended(self) -> bool:
        """Whether there is a blend or a verdict, which an evaluation must know of."""
        return self.blend is not None or self.verdict is not None

    def must_weigh(self, plan: Plan, t: int) -> bool:
        """Tell whether the candidates must be measured before the training of round t."""
        if plan.rolls:
            return plan.blends and plan.periods.ends(t)
        return plan.blends and self.summary is None and t > plan.validated_until

    def tensors(
        self, networks: NetworksOf, own: OwnEncoding | None, *, with_networks: bool = True
    ) -> LocalState:
        """Return the blend's tensors, and under `MAKING` the rest. The networks of the tracks take
        the inputs of the encoding `own`."""
        making = LocalState()
        if with_networks and self.trainings:
            making |= tensors_of(self.trainings, networks(own).learner.manifest)
        if making and own is not None:
            making["encoding"] = as_tensor(own)
        if self.early is not None:
            making |= under(_EARLY, self.early.tensors(networks(None).learner.manifest))
        if self.summary is not None:
            making["summary.rows"] = self.summary.values[:1]
            making |= under("summary/", self.summary.by_candidate())
            if self.summary.folds is not None:
                making["folds"] = self.summary.folds.values
        making |= under("validated/", self.validated)
        if self.common is not None:
            making |= under("common/", self.common.tensors())
            making["checksum"] = np.array([self.checksum])
        if self.place is not None:
            making["place"] = as_tensor(self.place)
        if self.verdict is not None:
            making["verdict"] = np.frombuffer(self.verdict.model_dump_json().encode(), np.uint8)
        blend = {} if self.blend is None else self.blend.tensors(networks)
        return under(MAKING, making) | self.in_use | blend

    def restore(
        self,
        state: LocalState,
        networks: NetworksOf,
        own: OwnEncoding | None,
        shape: tuple[int, ...],
        k: int,
    ) -> None:
        """Take over `tensors`. Networks of another encoding than `own`, as after a change of the
        rows, are left to be trained again. Raises ValueError as `Blend.of` does."""
        making = within(MAKING, state)
        fits = np.array_equal(making.get("encoding", ()), () if own is None else as_tensor(own))
        self.trainings.clear()
        if fits and making.keys() & {f"{OWN}.rounds", f"{TRIAL}.rounds"}:
            self.trainings |= trainings_in(making, networks(own).learner.manifest)
        early = within(_EARLY, making)
        self.early = Network.of(early, networks(None).learner.manifest) if early else None
        rows = making.get("summary.rows")
        errors = within("summary/", making)
        self.summary = None if rows is None else ErrorSummary.joined(rows.item(), errors)
        if self.summary is not None and "folds" in making:
            self.summary = self.summary.with_folds(making["folds"])
        self.validated = within("validated/", making)
        common = within("common/", making)
        self.common = _common_in(common, shape[0], k) if common else None
        self.checksum = int(making["checksum"].item()) if common else 0
        place = making.get("place")
        self.place = None if place is None else Place.model_validate_json(place.tobytes())
        text = making.get("verdict")
        self.verdict = None if text is None else Verdict.model_validate_json(text.tobytes())
        self.in_use = {name: own for name, own in state.items() if name.startswith(IN_USE)}
        self.blend = Blend.of(state, networks, shape, k)
