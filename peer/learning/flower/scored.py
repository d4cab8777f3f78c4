"""A Flower app's evaluation as the score of `SelectionStage`.

A plan must ask for this: the model alone is a training that the app does not know of. Flower can
score a model only on the app's evaluation data, so a peer that chooses by these marks its scores.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from typing import Final

import numpy as np

from peer.base.condition import Cause, Condition
from peer.base.files.rewritten import rewritten_files
from peer.base.logs import warn_once
from peer.base.names import printable
from peer.errors import UserError
from peer.learning.blend.comparison import empty_verdict
from peer.learning.ending.lead import Lead, Spread
from peer.learning.ending.network import Network
from peer.learning.flower.learner import flower_in
from peer.learning.learner import MAKING, Learner, LocalState, Scores, Vector, local_state, restore
from peer.learning.selection.scored import Scored
from peer.learning.selection.stage import SelectionStage
from peer.learning.selection.verdicts import with_lead
from peer.metrics.difference import MAX_SCORE
from peer.metrics.headline import headline_of
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_of_app import accuracy_margin
from peer.plan import Plan

log = logging.getLogger(__name__)

WATCHED_TRAININGS: Final = 2
"""The model alone waits for so many trainings of a start. The second one reads any file that the
first has left."""
MOST_BY_CHANCE: Final = 0.6
"""[choice] An untrained model with a higher accuracy may owe it to layers that the app keeps to
itself, as under LoRA."""
_STATE_FILE: Final = f"{MAKING}state-file"


class ScoredApp(Scored):
    """A learner around an app's unused one. `make` returns another of the same peer.

    A network has its whole `context.state`, and scoring it leaves that as it is.
    """

    validates = False

    def __init__(self, whole: Learner, make: Callable[[], Learner], plan: Plan) -> None:
        self.whole = whole
        self.can_choose = plan.keeps_better
        self.can_train_alone = True
        self._plan = plan
        self._scoring = make()
        self._untrained_state = local_state(self._scoring)
        self._headline = headline_of(plan)
        self._condition = Condition()
        self._trainings = 0
        self._state_file: str | None = None
        if flower_in(whole).reported() == []:
            self._give_up(Cause.NO_EVALUATION, "the app's ClientApp evaluates nothing")

    # Whether there is a model alone

    @property
    def is_ready_for_alone(self) -> bool:  # type: ignore[override]
        """See `Scored`."""
        return self._trainings >= WATCHED_TRAININGS

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t."""
        if self.can_train_alone and not self.is_ready_for_alone:
            with rewritten_files() as rewritten:
                trained = self.whole.fit(model, t)
            if rewritten:
                self._give_up_for(printable(rewritten[0].name, 64))
        else:
            trained = self.whole.fit(model, t)
        self._trainings += 1
        return trained

    def note_alone(self, failure: UserError | None, _t: int) -> None:
        """See `Scored`. The rounds always go on."""
        if failure is None:
            self._condition.clear(Cause.NO_MODEL_ALONE)
            return
        if Cause.NO_MODEL_ALONE not in self._condition.notices:
            log.warning("for the model alone, %s", failure.message)
        self._tell(Cause.NO_MODEL_ALONE, "the app fails for that model")

    def report_to(self, condition: Condition) -> None:
        """Let a device's status say why there is no verdict, whenever that is so."""
        for cause, notice in self._condition.notices.items():
            condition.note(cause, notice.text)
        self._condition = condition

    def _give_up_for(self, file: str) -> None:
        self._state_file = file
        self._give_up(Cause.NO_MODEL_ALONE, f"two models would share the app's state in {file}")

    def _give_up(self, cause: Cause, reason: str) -> None:
        self.can_train_alone = self.can_choose = False
        self._tell(cause, reason)

    def _tell(self, cause: Cause, reason: str) -> None:
        text = f"no model is trained alone, and there is no verdict, since {reason}"
        self._condition.note(cause, text)
        warn_once(text)

    # Scores

    def model_part(self, state: LocalState) -> LocalState:
        """See `Scored`. Nobody knows what of its state an app's scores rest on."""
        return {name: tensor for name, tensor in state.items() if not name.startswith(MAKING)}

    def test_scores(self, network: Network, *, is_only_compared: bool = False) -> Scores:
        """See `Scored`. A network that `is_only_compared` gets no central evaluation."""
        restore(self._scoring, network.local)
        flower_in(self._scoring).stand_in_for(
            flower_in(self.whole), is_only_compared=is_only_compared
        )
        return self._scoring.evaluate(network.vector)

    def score(self, network: Network) -> float:
        """See `Scored`. Without a model alone, the app is asked nothing beyond its rounds."""
        if not self.can_train_alone:
            return math.nan
        scores = self.test_scores(network, is_only_compared=True)
        number = ({"loss": scores.loss} | scores.metrics).get(self._headline.name)
        if flower_in(self._scoring).examples == 0 or number is None:
            return math.nan
        return self._headline.sign * number if abs(number) <= MAX_SCORE else math.nan

    test_score = score  # an app has one kind of samples

    def lead(self, ours: Network, theirs: Network) -> Lead:
        """See `Scored`. An app gives no values of single samples, so there is no spread."""
        return Lead(self.score(ours), self.score(theirs))

    def unit_beside(self, score: float, /) -> float:
        """See `Scored`. Without an idea of chance, only a large difference is one."""
        try:
            learned = score - self.score(Network(self.initial(), self._untrained_state))
        except UserError:  # it may need what a training leaves in context.state
            learned = math.nan
        return learned if learned > 0 else (abs(score) or 1.0)

    def _tested(self, ours: Network, theirs: Network) -> tuple[Lead, int]:
        """Return a lead, with the largest spread that two accuracies can have, and the number of
        examples; 0 if the app does not tell it."""
        lead = self.lead(ours, theirs)
        told = flower_in(self._scoring).examples or 0
        examples = int(told) if 0 < told <= 2**40 and math.isfinite(lead.size) else 0
        if self._headline.is_accuracy and examples:
            margin = accuracy_margin(abs(lead.ours), abs(lead.theirs), examples)
            if margin is not None:
                lead = lead._replace(spread=Spread(margin / Spread(1.0, examples).margin, examples))
        return lead, examples

    def lead_over_chance(self, network: Network, untrained: Network) -> tuple[Lead, int | None]:
        """See `Scored`."""
        lead, examples = self._tested(network, untrained)
        return lead._replace(spread=None) if lead.theirs > MOST_BY_CHANCE else lead, examples

    def verdict(
        self, final: Network, alone: Network | None, _last: Sequence[Network], *, is_chosen: bool
    ) -> Verdict | None:
        """See `Scored`. That spread leaves room for the luck of training."""
        if alone is None:
            return None
        lead, examples = self._tested(final, alone)
        verdict = empty_verdict(self._plan, examples, "evaluate")
        by_app = "optimistic" if is_chosen else flower_in(self.whole).by_app
        verdict = verdict.model_copy(update={"by_app": by_app})
        return with_lead(verdict, lead, 0.0, self._headline.sign)

    # The state

    def local_state(self) -> LocalState:
        """Return the app's state, and the name of a file that rules out a model alone."""
        state = local_state(self.whole)
        if self._state_file is not None:
            state[_STATE_FILE] = np.frombuffer(self._state_file.encode(), np.uint8)
        return state

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises as `whole` does."""
        restore(self.whole, self.model_part(state))
        if _STATE_FILE in state:
            self._give_up_for(state[_STATE_FILE].tobytes().decode())


def with_model_alone(learner: Learner, make: Callable[[], Learner], plan: Plan) -> Learner:
    """Return an app's unused learner, in a `SelectionStage` if it needs a verdict or a choice."""
    if not (plan.has_verdict or plan.keeps_better):
        return learner
    scored = ScoredApp(learner, make, plan)
    if scored.can_choose:
        warn_once(
            "the app's evaluation data choose among the federated model, its best round and the "
            "one trained alone, so the score of the chosen one is optimistic"
        )
    return SelectionStage(scored, make, plan, selects=plan.keeps_better)
