"""Ends a period with one network and a verdict, where outputs are not known and so cannot be mixed.

Only samples that no network was trained on can show that early stopping, tuning or training alone
is better. Without them, a site takes the federated network unless the others clearly harm it.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import numpy as np

from peer.base.files.shelf import kept
from peer.errors import UserError
from peer.learning.blend.blend import under, within
from peer.learning.blend.candidates import FEDERATED, INITIAL, NETWORK, STOPPED_EARLY
from peer.learning.blend.taking_turns import with_federated_attributes
from peer.learning.ending.alone import is_turn_alone
from peer.learning.ending.model_alone import ModelAlone
from peer.learning.ending.network import Network
from peer.learning.ending.renewals import Standing
from peer.learning.ending.stage import FinalStage
from peer.learning.ending.training import OWN, Training, tensors_of, trainings_in
from peer.learning.learner import (
    FEDERATED_PART,
    MAKING,
    THAWED,
    Learner,
    LocalState,
    Scores,
    Vector,
    enter_round,
    frozen_tensors,
    local_state,
    restore,
)
from peer.learning.selection.best_round import BestRound
from peer.learning.selection.chance import with_chance, with_probes
from peer.learning.selection.in_use import InUse
from peer.learning.selection.scored import Scored
from peer.learning.selection.site_alone import ScoredSiteAlone, tuned_forms
from peer.metrics.verdict import Verdict
from peer.plan import Plan

log = logging.getLogger(__name__)

CHOSEN: Final = "chosen"
"""In the state of a site that has chosen: 0 for the federated network, and 1 for another."""
"""While a chosen network is exported, the state has the federated one's own part under this."""
_VERDICT: Final = "verdict"
_SAMPLES: Final = "own.samples"


class _Choice(NamedTuple):
    """A `Choice` of a `network`, and the `federated` one that it may be, whose vector is a copy of
    `model` [e]."""

    network: Network
    parts: Mapping[str, float]
    federated: Network
    model: Vector
    has_alone: bool

    @property
    def vector(self) -> Vector:
        """See `Choice`."""
        return self.model if self.network is self.federated else self.network.vector


class SelectionStage(FinalStage[_Choice]):
    """The `FinalStage` around a `Scored` learner. `make` returns an unused one for the same site.

    It `selects` among candidates if the plan asks for that.
    """

    whole: Scored

    def __init__(
        self, whole: Scored, make: Callable[[], Learner], plan: Plan, *, selects: bool
    ) -> None:
        self.whole = whole
        self._plan = plan
        self._selects = selects
        self._shares_frozen = False
        self._site = ScoredSiteAlone(whole, plan, make, self._prepared)
        self.alone = ModelAlone(self._site, plan, {})
        self._best = BestRound()
        self._in_use = InUse(whole, plan)
        self._has_chosen = False  # whether scores have decided which network is exported
        self._exported: LocalState | None = None  # its `model_part`, unless it is the federated one
        self._verdict: Verdict | None = None
        self._trained_elsewhere: Callable[[], dict[str, Training]] | None = None

    def take_alone_from(self, trainings: Callable[[], dict[str, Training]]) -> None:
        """Train no model alone beside the rounds, and ask for its `trainings` when they end."""
        self._trained_elsewhere = trainings

    def _prepared(self, learner: Any) -> Learner:
        if self._shares_frozen:
            learner.share_frozen()
        return learner  # type: ignore[no-any-return]

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t, and keep up what goes beside it."""
        scored = self.whole
        is_rolling = self._plan.rolls and t > self._plan.rounds
        if self._selects and scored.can_choose and t > 1 and not is_rolling:
            network = scored.network(model)
            self._best.offer(network, scored.score(network))
        trained = self._fit_federated(model, t)
        if is_turn_alone(self.manifest, t):
            self.train_alone(t)
        return trained

    def train_alone(self, t: int) -> None:
        """See `FinalStage`."""
        is_rolling = self._plan.rolls and t > self._plan.rounds
        if self.whole.is_ready_for_alone and not (is_rolling or self._trained_elsewhere):
            self._train_alone(t)

    def _train_alone(self, t: int) -> bool:
        """Bring the model alone up to round t, and tell whether there is one."""
        if not self.whole.can_train_alone:
            return False
        try:
            if self._trained_elsewhere is not None:
                self.alone.trainings |= self._trained_elsewhere()
            self.alone.train(t)
        except UserError as failure:
            self.whole.note_alone(failure, t)
            return False
        self.whole.note_alone(None, t)
        return True

    def _chosen(self, model: Vector, _advice: object, t: int) -> _Choice:
        scored = self.whole
        enter_round(scored, t)
        has_alone = self._train_alone(t + self._plan.founding.training.fine_tune)
        name = FEDERATED
        network = federated = scored.network(kept(model))
        self._has_chosen = self._selects and has_alone
        if self._has_chosen and scored.can_choose:
            name, network = self._best_candidate(federated, t)
        elif self._has_chosen and self.alone.is_harmed(federated):
            name, network = NETWORK, self.alone.network()
        return self._taken(_Choice(network, {}, federated, model, has_alone), network, name)

    def _renewed(self, choice: _Choice, t: int) -> _Choice:
        name = next(iter(choice.parts), FEDERATED)
        return self._taken(choice, *self._in_use.renew(choice.network, name, t))

    def _taken(self, choice: _Choice, network: Network, name: str) -> _Choice:
        """Make the network of a candidate the one to export."""
        is_other = network is not choice.federated
        self._exported = network.local if is_other else None
        self._has_chosen |= is_other
        if is_other:
            network = Network(kept(network.vector), network.local)
        return choice._replace(network=network, parts={name: 1.0} if self._selects else {})

    def _compared(self, choice: _Choice) -> Verdict | None:
        scored, network = self.whole, choice.network
        alone = self.alone.network() if choice.has_alone else None
        last = self.alone.last_forms() if choice.has_alone else []
        verdict = scored.verdict(network, alone, last, is_chosen=self._has_chosen)
        if verdict is None:
            return None
        verdict = with_probes(verdict, scored, network, self._plan.seed)
        return with_chance(verdict, scored, network, self._plan.seed)

    def _end_period(self, verdict: Verdict | None, t: int) -> None:
        self._verdict = verdict
        if verdict is not None and NETWORK in verdict.parts:
            log.info("round %d: the model alone is kept", t)
        if self._plan.rolls:  # later renewals are compared with the model in use
            self._best = BestRound()

    @property
    def verdict(self) -> Verdict | None:
        """See `FinalStage`."""
        return self._verdict

    @property
    def standing(self) -> Standing | None:
        """See `FinalStage`."""
        return self._in_use.standing

    @property
    def validates(self) -> bool:
        """Whether the site has a validation loader, and a measure for it."""
        return self.whole.validates

    def reopen(self) -> None:
        """Evaluate the federated model again."""
        self._exported = self._verdict = None
        self._has_chosen = False

    def _best_candidate(self, federated: Network, t: int) -> tuple[str, Network]:
        """Return the best network on the samples that choose, with its name.

        [choice] Of several candidates one leads by chance, so it must beat the federated network by
        a standard error, where that is known.
        """
        scored = self.whole
        name, best = FEDERATED, federated
        most = scored.score(federated)
        scored.rest()
        for other, network in self._candidates(federated, t):
            score = scored.score(network)
            if score > most or (math.isnan(most) and math.isfinite(score)):
                name, best, most = other, network.set_aside(), score
            scored.rest()
            del network  # or it would stay in memory while the next one is trained
        if best is not federated:
            lead = scored.lead(best, federated)
            if lead.spread is not None and lead.size <= lead.spread.error:
                return FEDERATED, federated
        return name, best

    def _candidates(self, federated: Network, t: int) -> Iterator[tuple[str, Network]]:
        if self._best.network is not None:
            yield STOPPED_EARLY, self._best.network
        if self.whole.validates:  # or the test samples would choose among still more networks
            state = local_state(self.whole.whole)
            yield from tuned_forms(self._site.unused, federated, state, t, self._plan)
        alone = self.alone.network()
        yield INITIAL if np.array_equal(alone.vector, self.initial()) else NETWORK, alone

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the test samples, and the verdict if there is one."""
        if self._exported is None:
            scores = self.whole.evaluate(model)
        else:
            scores = self.whole.test_scores(Network(model, self._exported))
        with_verdict = Scores(*scores, scores.named, self._verdict, samples=scores.samples)
        if scores.by_app is not None:  # an app has only one kind of samples to choose and to test
            with_verdict.by_app = "optimistic" if self._has_chosen else scores.by_app
        return with_verdict

    def validation_scores(self, model: Vector) -> Scores | None:
        """See `Wrapper`."""
        if self._exported is None:
            return self.whole.validation_scores(model)
        return self.whole.scores_on_validation(Network(model, self._exported))

    def frozen_tensors(self) -> LocalState:
        """Return the values of the exported network's frozen tensors."""
        return frozen_tensors(self.whole) | within(THAWED, self._exported or {})

    def local_state(self) -> LocalState:
        """Return the state of `whole`, and under `MAKING` the rest."""
        state = local_state(self.whole)
        making = tensors_of(self.alone.trainings, self.manifest)
        if making:
            making[_SAMPLES] = np.array([self.samples])
        making |= under("best/", self._best.tensors(self.manifest))
        if self._has_chosen:
            making[CHOSEN] = np.array([self._exported is not None], np.uint8)
        if self._exported is not None:
            federated = self.whole.model_part(state)
            making |= under(FEDERATED_PART, federated)
            state = {n: own for n, own in state.items() if n not in federated} | self._exported
        if self._verdict is not None:
            making[_VERDICT] = np.frombuffer(self._verdict.model_dump_json().encode(), np.uint8)
        return state | under(MAKING, making) | self._in_use.tensors()

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises as `whole` does for that of another model."""
        # A blend may have written the state, before the user gave `evaluate`.
        state = with_federated_attributes(state)
        making = within(MAKING, state)
        self._has_chosen = CHOSEN in making
        is_other = self._has_chosen and bool(making[CHOSEN].item())
        self._exported = self.whole.model_part(state) if is_other else None
        if self._exported is not None:
            state = {name: own for name, own in state.items() if name not in self._exported}
            state |= within(FEDERATED_PART, making)
        restore(self.whole, state)
        self._restore_alone(making)
        self._best.restore(within("best/", making), self.manifest)
        self._in_use.restore(state)
        text = making.get(_VERDICT)
        self._verdict = None if text is None else Verdict.model_validate_json(text.tobytes())

    def _restore_alone(self, making: LocalState) -> None:
        """A model alone that has had T rounds of other samples is dropped. Otherwise the site's own
        new samples would count as a gain of the federation."""
        alone = self.alone
        alone.trainings.clear()
        alone.trainings |= trainings_in(making, self.manifest)
        has_other_samples = _SAMPLES in making and making[_SAMPLES].item() != self.samples
        if has_other_samples and alone.rounds_of(OWN) >= self._plan.rounds:
            alone.trainings.clear()

    def share_frozen(self) -> None:
        """See `peer.storage.checkpoint.follow_layout`."""
        self._shares_frozen = True
        whole: Any = self.whole
        whole.share_frozen()
