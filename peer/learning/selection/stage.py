"""Ends a period with one network and a verdict, where outputs are not known and so cannot be mixed.

Only a validation loader can show that tuning or training alone is better. Without one, a site
takes the federated network.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

import numpy as np

from peer.base.files.shelf import kept
from peer.learning.blend.blend import under, within
from peer.learning.blend.candidates import FEDERATED, NETWORK
from peer.learning.blend.networks import Network, is_turn_alone
from peer.learning.blend.taking_turns import with_federated_attributes
from peer.learning.ending.renewals import renewal_warnings
from peer.learning.learner import (
    MAKING,
    THAWED,
    Learner,
    LocalState,
    Scores,
    Vector,
    Wrapper,
    local_state,
    restore,
    step_failure,
)
from peer.learning.measured.learner import Measured
from peer.learning.modules.weights import model_part
from peer.learning.opaque.loaders import samples_in
from peer.learning.selection.chance import with_chance
from peer.learning.selection.in_use import InUse
from peer.learning.selection.model_alone import Alone, BestRound, tuned_forms
from peer.metrics.difference import MAX_SCORE, student
from peer.metrics.headline import headline_of
from peer.metrics.verdict import Flaw, Verdict
from peer.plan import Plan
from peer.plan.catalog import OWN

STOPPED_EARLY: Final = "stopped-early"
_VERDICT: Final = "verdict"
_FEDERATED_PART: Final = "federated/"
"""While a chosen network is exported, the state has the federated one's attributes under this."""


class SelectionStage(Wrapper):
    """A `Learner` around a `Measured` one. `make` returns an unused learner of the same module.

    Once `conclude` has chosen a network, `evaluate` and the state are that network's.
    """

    whole: Measured

    def __init__(self, whole: Measured, make: Callable[[], Learner], plan: Plan) -> None:
        self.whole = whole
        self._make = make
        self._plan = plan
        self._shares_frozen = False
        self._chooses = plan.blends and whole.validates
        self._trains_alone = whole.measure is not None and (plan.has_verdict or self._chooses)
        self.alone = Alone(self._unused, whole, plan)
        self._best = BestRound()
        self._in_use = InUse(whole, plan)
        self._chosen: LocalState | None = None  # the `model_part` of the exported network
        self.verdict: Verdict | None = None
        self.step_failure = ""

    def _unused(self) -> Learner:
        learner = self._make()
        if self._shares_frozen:
            learner.share_frozen()  # type: ignore[attr-defined]
        return learner

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t, and keep up what goes beside it."""
        plan = self._plan
        is_rolling = plan.rolls and t > plan.rounds
        if self._chooses and t > 1 and not is_rolling:
            network = self.whole.network(model)
            self._best.offer(network, self.whole.merit_of(network))
        trained = self.whole.fit(model, t)
        if t <= plan.last:  # later rounds only tune
            self.step_failure = step_failure(self.whole)
        # The next renewal catches up.
        if self._trains_alone and not is_rolling and is_turn_alone(self.manifest, t):
            self.alone.train(t)
        return trained

    def conclude(self, model: Vector, _advice: object, t: int | None = None) -> Vector:
        """Choose a network and make the verdict, as far as the plan asks for them, of the federated
        `model` [e] of round t (T if not given). Return the vector [e] to export."""
        plan = self._plan
        t = t or plan.rounds
        if self._trains_alone:
            self.alone.train(t + plan.founding.training.fine_tune)
        name = FEDERATED
        network = self.whole.network(kept(model))
        if self._chooses:
            name, network = self._best_candidate(network, t)
        if plan.rolls:  # later renewals are compared with the model in use
            self._best = BestRound()
        if plan.until is not None:
            network, name = self._in_use.renew(network, name, t)
        self._chosen = network.local
        if plan.has_verdict:
            warnings = renewal_warnings(self.kept_from, self.step_failure)
            verdict = self._verdict(name, network, warnings)
            self.verdict = with_chance(verdict, self.whole, network, plan.seed)
        return kept(network.vector)

    @property
    def kept_from(self) -> int | None:
        """The round of the model in use, if that has stayed at the last renewal."""
        standing = self._in_use.standing
        return None if standing is None else standing.kept_from

    @property
    def validates(self) -> bool:
        """Whether the site has a validation loader, and a measure for it."""
        return self.whole.validates

    def reopen(self) -> None:
        """Evaluate the federated model again."""
        self._chosen = self.verdict = None

    def _best_candidate(self, federated: Network, t: int) -> tuple[str, Network]:
        """Return the best network on the validation loader, with its name.

        [choice] Of several candidates one leads by chance, so it must beat the federated network by
        a standard error.
        """
        measured = self.whole
        name, best = FEDERATED, federated
        most = measured.merit_of(federated)
        if measured.ignored.argument:
            return name, best
        measured.rest()
        for other, network in self._candidates(federated, t):
            merit = measured.merit_of(network)
            if merit > most or (math.isnan(most) and math.isfinite(merit)):
                name, best, most = other, network.set_aside(), merit
            measured.rest()
            del network  # or it would stay in memory while the next one is trained
        if best is not federated:
            lead = measured.judge.lead(best, federated, measured.for_choices)
            if lead.spread is not None and lead.size <= lead.spread.error:
                return FEDERATED, federated
        return name, best

    def _candidates(self, federated: Network, t: int) -> Iterator[tuple[str, Network]]:
        if self._best.network is not None:
            yield STOPPED_EARLY, self._best.network
        state = local_state(self.whole.whole)
        yield from tuned_forms(self._unused, federated, state, t, self._plan)
        yield NETWORK, self.alone.network()

    def _verdict(self, name: str, network: Network, warnings: dict[str, str]) -> Verdict:
        headline = headline_of(self._plan)
        loader = self.whole.loaders.test
        ours = theirs = interval = None
        flaw: Flaw | None = None
        if self.whole.measure is not None and loader is not None:
            lead = self.whole.judge.lead(network, self.alone.network(), loader)
            to_score = self.whole.measure.to_score
            ours, theirs = (_score(to_score * own.merit) for own in (lead.ours, lead.theirs))
            if lead.spread is None or not lead.size:
                self.whole.check_arguments(lead.ours, network, loader)
            if ignored := self.whole.ignored.argument:
                flaw = "ignores-module" if ignored == "module" else "ignores-loader"
            elif math.isnan(lead.size):
                flaw = "not-finite"
            elif lead.spread is not None and abs(lead.size) + lead.spread.margin <= MAX_SCORE:
                luck = self._luck(lead.theirs.merit) if lead.size else 0.0
                margin = abs(to_score) * math.hypot(lead.spread.margin, student(0) * luck)
                interval = to_score * lead.size - margin, to_score * lead.size + margin
        has_common_tests = self._plan.data != OWN and self._plan.partition.kind != "sites"
        return Verdict(
            rows=samples_in(loader) or 0,
            federated=ours,
            alone=theirs,
            alone_model=NETWORK,
            interval=interval,
            maximise=headline.maximise,
            parts={name: 1.0} if self._plan.blends else {},
            warnings=warnings,
            measured_by="nothing" if self.whole.measure is None else "evaluate",
            shared=has_common_tests or None,
            flaw=flaw,
        )

    def _luck(self, merit: float) -> float:
        """Return how far the model alone, which has this `merit` on the test loader, is from its
        runner-up there; 0 without one."""
        if (other := self.alone.runner_up) is None:
            return 0.0
        distance = abs(self.whole.judge.result(other, self.whole.loaders.test).merit - merit)
        return distance if distance <= MAX_SCORE else 0.0

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the test loader, and the verdict if there is one."""
        measured = self.whole
        network = measured.network(model) if self._chosen is None else Network(model, self._chosen)
        scores = measured.scores_of(network, measured.loaders.test)
        return Scores(*scores, scores.named, self.verdict)

    def frozen_tensors(self) -> LocalState:
        """Return the values of the exported network's frozen tensors."""
        return self.whole.frozen_tensors() | within(THAWED, self._chosen or {})

    def local_state(self) -> LocalState:
        """Return the state of `whole`, and under `MAKING` the rest."""
        state = local_state(self.whole)
        making = self.alone.tensors() | under("best/", self._best.tensors(self.manifest))
        if self._chosen is not None:
            federated = model_part(state, self.manifest)
            making |= under(_FEDERATED_PART, federated) | {"chosen": np.ones(1, np.uint8)}
            state = {n: own for n, own in state.items() if n not in federated} | self._chosen
        if self.verdict is not None:
            making[_VERDICT] = np.frombuffer(self.verdict.model_dump_json().encode(), np.uint8)
        return state | under(MAKING, making) | self._in_use.tensors()

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        state = with_federated_attributes(state)  # a blend may have written it, before `evaluate`
        making = within(MAKING, state)
        self._chosen = model_part(state, self.manifest) if "chosen" in making else None
        if self._chosen is not None:
            state = {name: own for name, own in state.items() if name not in self._chosen}
            state |= within(_FEDERATED_PART, making)
        restore(self.whole, state)
        self.alone.restore(making)
        self._best.restore(within("best/", making), self.manifest)
        self._in_use.restore(state)
        text = making.get(_VERDICT)
        self.verdict = None if text is None else Verdict.model_validate_json(text.tobytes())

    def groups(self) -> Mapping[str, Sequence[str]]:
        """Return the tensors that each word of training.personal stands for."""
        return self.whole.groups()

    def share_frozen(self) -> None:
        """See `peer.storage.checkpoint.follow_layout`."""
        self._shares_frozen = True
        self.whole.share_frozen()


def _score(value: float) -> float | None:
    return value if abs(value) <= MAX_SCORE else None
