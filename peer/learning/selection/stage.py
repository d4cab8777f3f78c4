"""Ends a period with one network and a verdict, where outputs are not known and so cannot be mixed.

Only samples that no network was trained on can show that early stopping, tuning or training alone
is better. Without them, a site takes the federated network unless the others clearly harm it.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, Final

import numpy as np

from peer.base.files.shelf import kept
from peer.errors import UserError
from peer.learning.blend.blend import under, within
from peer.learning.blend.candidates import FEDERATED, INITIAL, NETWORK, STOPPED_EARLY
from peer.learning.blend.taking_turns import with_federated_attributes
from peer.learning.ending.alone import is_turn_alone, last_round_alone, trained_alone
from peer.learning.ending.fall_back import is_far_behind
from peer.learning.ending.network import Network
from peer.learning.ending.renewals import Standing
from peer.learning.ending.stage import FinalStage
from peer.learning.learner import (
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
from peer.learning.selection.chance import with_chance
from peer.learning.selection.in_use import InUse
from peer.learning.selection.model_alone import BestRound, ModelAlone, tuned_forms
from peer.learning.selection.scored import Scored
from peer.metrics.verdict import Verdict
from peer.plan import Plan

log = logging.getLogger(__name__)

CHOSEN: Final = "chosen"
"""In the state of a site that has chosen: 0 for the federated network, and 1 for another."""
_FEDERATED_PART: Final = "federated/"
"""While a chosen network is exported, the state has the federated one's own part under this."""
_VERDICT: Final = "verdict"


class SelectionStage(FinalStage):
    """The `FinalStage` around a `Scored` learner. `make` returns an unused one for the same site.

    It `selects` among candidates if the plan asks for that. The model alone ends with round
    `last_alone`, by default as the plan says.
    """

    whole: Scored

    def __init__(
        self,
        whole: Scored,
        make: Callable[[], Learner],
        plan: Plan,
        *,
        selects: bool,
        last_alone: int | None = None,
    ) -> None:
        self.whole = whole
        self._make = make
        self._plan = plan
        self._selects = selects
        self._alone_goes_on = last_alone is not None
        self._shares_frozen = False
        self.alone = ModelAlone(self._unused, whole, plan, last_alone or last_round_alone(plan))
        self._best = BestRound()
        self._in_use = InUse(whole, plan)
        self._has_chosen = False  # whether scores have decided which network is exported
        self._chosen: LocalState | None = None  # its `model_part`, unless it is the federated one
        self._verdict: Verdict | None = None

    def _unused(self, make: Callable[[], Learner] | None = None) -> Learner:
        learner: Any = (make or self._make)()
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
        waits_for_renewal = is_rolling and not self._alone_goes_on
        if scored.is_ready_for_alone and is_turn_alone(self.manifest, t) and not waits_for_renewal:
            self._train_alone(t)
        return trained

    def _train_alone(self, t: int) -> bool:
        """Bring the model alone up to round t, and tell whether there is one."""
        if not self.whole.can_train_alone:
            return False
        try:
            self.alone.train(t)
        except UserError as failure:
            self.whole.note_alone(failure, t)
            return False
        self.whole.note_alone(None, t)
        return True

    def conclude(self, model: Vector, _advice: object, t: int | None = None) -> Vector:
        """See `FinalStage`."""
        plan, scored = self._plan, self.whole
        t = t or plan.rounds
        self.reopen()
        enter_round(scored, t)
        has_alone = self._train_alone(t + plan.founding.training.fine_tune)
        if has_alone and plan.rolls:
            self.alone.score_anew()
        name = FEDERATED
        network = federated = scored.network(kept(model))
        has_selected = self._selects and has_alone
        if has_selected and scored.can_choose:
            name, network = self._best_candidate(federated, t)
        elif has_selected and self._is_harmed(federated):
            name, network = NETWORK, self.alone.network()
        if plan.rolls:  # later renewals are compared with the model in use
            self._best = BestRound()
        if plan.until is not None:
            network, name = self._in_use.renew(network, name, t)
        if name == NETWORK:
            log.info("round %d: the model alone is kept", t)
        self._chosen = None if network is federated else network.local
        self._has_chosen = has_selected or network is not federated
        if plan.has_verdict and (verdict := self._verdict_of(network, has_alone=has_alone)):
            parts = {name: 1.0} if self._selects else {}
            verdict = verdict.model_copy(update={"parts": parts})
            verdict = with_chance(self._with_renewal_warnings(verdict), scored, network, plan.seed)
            self._verdict = verdict
        return model if network is federated else kept(network.vector)

    def _verdict_of(self, network: Network, *, has_alone: bool) -> Verdict | None:
        alone = self.alone.network() if has_alone else None
        return self.whole.verdict(network, alone, self.alone.runner_up, is_chosen=self._has_chosen)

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
        self._chosen = self._verdict = None
        self._has_chosen = False

    def _best_candidate(self, federated: Network, t: int) -> tuple[str, Network]:
        """Return the best network on the samples that choose, with its name.

        [choice] Of several candidates one leads by chance, so it must beat the federated network by
        a standard error, where that is known.
        """
        scored = self.whole
        name, best = FEDERATED, federated
        most = scored.score(federated)
        if not scored.can_choose:  # that score has shown a flaw
            return name, best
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
            yield from tuned_forms(self._unused, federated, state, t, self._plan)
        alone = self.alone.network()
        yield INITIAL if np.array_equal(alone.vector, self.initial()) else NETWORK, alone

    def _is_harmed(self, federated: Network) -> bool:
        """Apply `peer.learning.ending.fall_back`."""
        scored = self.whole
        untrained = federated._replace(vector=self.initial())
        if (trial := scored.trial()) is None:
            return False
        if not is_far_behind(*map(scored.score, (federated, self.alone.network(), untrained))):
            return False
        try:
            lead = trial.lead(self._trial_network, federated)
            at_start = trial.lead(untrained, untrained).ours
        except UserError:  # the user's code works only with the user's own loaders
            return False
        is_sure = lead.spread is not None and lead.size > lead.spread.error
        return is_sure or is_far_behind(lead.theirs, lead.ours, at_start)

    @cached_property
    def _trial_network(self) -> Network:
        trial = self.whole.trial()
        assert trial is not None
        self.whole.rest()
        learner = self._unused(trial.learner)
        plan = self._plan.founding
        rounds = range(1, plan.rounds + 1)
        model, _ = trained_alone(learner, Network(learner.initial(), {}), rounds, plan)
        return Network(model, self.whole.model_part(local_state(learner))).set_aside()

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the test samples, and the verdict if there is one."""
        if self._chosen is None:
            scores = self.whole.evaluate(model)
        else:
            scores = self.whole.test_scores(Network(model, self._chosen))
        with_verdict = Scores(*scores, scores.named, self._verdict, samples=scores.samples)
        if scores.by_app is not None:  # an app has only one kind of samples to choose and to test
            with_verdict.by_app = "optimistic" if self._has_chosen else scores.by_app
        return with_verdict

    def frozen_tensors(self) -> LocalState:
        """Return the values of the exported network's frozen tensors."""
        return frozen_tensors(self.whole) | within(THAWED, self._chosen or {})

    def local_state(self) -> LocalState:
        """Return the state of `whole`, and under `MAKING` the rest."""
        state = local_state(self.whole)
        making = self.alone.tensors() | under("best/", self._best.tensors(self.manifest))
        if self._has_chosen:
            making[CHOSEN] = np.array([self._chosen is not None], np.uint8)
        if self._chosen is not None:
            federated = self.whole.model_part(state)
            making |= under(_FEDERATED_PART, federated)
            state = {n: own for n, own in state.items() if n not in federated} | self._chosen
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
        self._chosen = self.whole.model_part(state) if is_other else None
        if self._chosen is not None:
            state = {name: own for name, own in state.items() if name not in self._chosen}
            state |= within(_FEDERATED_PART, making)
        restore(self.whole, state)
        self.alone.restore(making)
        self._best.restore(within("best/", making), self.manifest)
        self._in_use.restore(state)
        text = making.get(_VERDICT)
        self._verdict = None if text is None else Verdict.model_validate_json(text.tobytes())

    def share_frozen(self) -> None:
        """See `peer.storage.checkpoint.follow_layout`."""
        self._shares_frozen = True
        whole: Any = self.whole
        whole.share_frozen()
