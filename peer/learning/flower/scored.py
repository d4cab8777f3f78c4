"""Ends a period of a Flower app with a verdict, and with the better of two models.

Flower can score a model only on the app's evaluation data. So these choose, too, and the scores of
a peer that has chosen are marked as optimistic.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, NamedTuple

import numpy as np

from peer.base.condition import Cause, Condition
from peer.base.logs import warn_once
from peer.base.names import printable
from peer.errors import UserError
from peer.learning.blend.access import with_verdict
from peer.learning.blend.blend import under, within
from peer.learning.blend.candidates import FEDERATED, NETWORK
from peer.learning.flower.alone import AppAlone
from peer.learning.flower.counting import counting_in
from peer.learning.flower.own_files import rewritten_files
from peer.learning.learner import (
    MAKING,
    TRAINED_TWICE,
    Learner,
    LocalState,
    Scores,
    Vector,
    Wrapper,
    enter_round,
    local_state,
    restore,
)
from peer.metrics.difference import MAX_SCORE
from peer.metrics.headline import headline_of
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_of_app import accuracy_margin
from peer.plan import Plan

log = logging.getLogger(__name__)

WATCHED_TRAININGS: Final = 2
"""The model alone waits for so many trainings of a start. The second one reads any file that the
first has left."""
_ALONE: Final = f"{MAKING}alone/"
_FEDERATED: Final = f"{MAKING}federated/"
"""While the model alone is exported, the state has the federated one's under this."""
_CHOSEN: Final = f"{MAKING}chosen"
_STATE_FILE: Final = f"{MAKING}state-file"
_VERDICT: Final = f"{MAKING}verdict"


class _Scored(NamedTuple):
    """A model's `scores`, its headline `score`, and the number of examples, if the app tells it."""

    scores: Scores
    score: float | None
    examples: int


class Comparing(Wrapper):
    """A `Concluding` learner around an app's unused one. `make` returns another of the same peer.

    Once `conclude` has chosen the model alone, `evaluate` and the state are that model's. An app
    that `adds_noise` trains none, since its account of privacy would miss those trainings.
    """

    validates = False
    """An app holds out no samples for panmesh."""

    def __init__(
        self, whole: Learner, make: Callable[[], Learner], plan: Plan, *, adds_noise: bool
    ) -> None:
        self.whole = whole
        self._plan = plan
        self._headline = headline_of(plan)
        self._alone = AppAlone(make(), plan)
        self._condition = Condition()
        self._trainings = 0
        self._state_file: str | None = None
        self._chosen: str | None = None
        self._concluded: Scores | None = None
        self.verdict: Verdict | None = None
        self._trains_alone = False
        if not counting_in(whole).evaluates:
            self._tell(Cause.NO_EVALUATION, "the app's ClientApp evaluates nothing")
        elif adds_noise:
            self._tell(Cause.NO_MODEL_ALONE, "the app adds noise, and would spend privacy twice")
        else:
            self._trains_alone = True

    def report_to(self, condition: Condition) -> None:
        """Let a device's status say why there is no verdict, whenever that is so."""
        for cause, notice in self._condition.notices.items():
            condition.note(cause, notice.text)
        self._condition = condition

    def _tell(self, cause: Cause, reason: str) -> None:
        text = f"no model is trained alone, and there is no verdict, since {reason}"
        self._condition.note(cause, text)
        warn_once(text)

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t, and keep up the model alone."""
        if self._trains_alone and self._trainings < WATCHED_TRAININGS:
            with rewritten_files() as rewritten:
                trained = self.whole.fit(model, t)
            if rewritten:
                self._give_up_for(printable(rewritten[0].name, 64))
        else:
            trained = self.whole.fit(model, t)
        self._trainings += 1
        if self._trains_alone and self._trainings >= WATCHED_TRAININGS:
            self._attempt(lambda: self._alone.train(t))
        return trained

    def _give_up_for(self, file: str) -> None:
        self._trains_alone = False
        self._state_file = file
        self._tell(Cause.NO_MODEL_ALONE, f"two models would share the app's state in {file}")

    def _attempt(self, work: Callable[[], object]) -> bool:
        """Tell whether some work of the model alone has succeeded. The rounds go on without it."""
        try:
            work()
        except UserError as error:
            if Cause.NO_MODEL_ALONE not in self._condition.notices:
                log.warning("for the model alone, %s", error.message)
            self._tell(Cause.NO_MODEL_ALONE, "the app fails for that model")
            return False
        self._condition.clear(Cause.NO_MODEL_ALONE)
        return True

    def conclude(self, model: Vector, _advice: object, t: int | None = None) -> Vector:
        """Choose a model and make the verdict, as far as the plan asks for them, of the federated
        `model` [e] of round t (T if not given). Return the vector [e] to export."""
        plan, alone = self._plan, self._alone
        t = t or plan.rounds
        self.reopen()
        scored: list[_Scored] = []

        def finish_alone() -> None:
            alone.train(t + plan.training.fine_tune)
            scored.append(self._scored(alone.learner, alone.model, t))

        if not (self._trains_alone and self._attempt(finish_alone)):
            return model
        kept = federated = self._scored(self.whole, model, t)
        (by_itself,) = scored
        if plan.keeps_better:
            self._chosen = self._choice(federated.score, by_itself.score, t)
        if self._chosen == NETWORK:
            kept, model = by_itself, alone.model
        self._concluded = kept.scores
        if plan.has_verdict:
            self.verdict = self._verdict(kept, federated, by_itself)
        return model

    def _scored(self, learner: Learner, model: Vector, t: int) -> _Scored:
        enter_round(learner, t)
        scores = learner.evaluate(model)
        examples = counting_in(learner).examples
        score = ({"loss": scores.loss} | scores.metrics).get(self._headline.name)
        if examples == 0 or score is None or not abs(score) <= MAX_SCORE:
            return _Scored(scores, None, 0)
        return _Scored(scores, score, int(examples) if examples and 0 < examples <= 2**40 else 0)

    def _choice(self, federated: float | None, alone: float | None, t: int) -> str | None:
        """Return the name of the better model; None unless both have a score."""
        if federated is None or alone is None:
            return None
        headline = self._headline
        is_alone_better = headline.sign * alone > headline.sign * federated
        warn_once(
            "the app's evaluation data choose between the federated model and the one trained "
            "alone, so the score of the chosen one is optimistic"
        )
        if is_alone_better:
            scores = f"{headline.text(alone)} against {headline.format(federated)}"
            log.info("round %d: the model alone is kept, with %s federated", t, scores)
        return NETWORK if is_alone_better else FEDERATED

    def _verdict(self, kept: _Scored, federated: _Scored, alone: _Scored) -> Verdict:
        interval = None
        examples = min(federated.examples, alone.examples)
        ours, theirs = federated.score, alone.score
        if self._headline.is_accuracy and ours is not None and theirs is not None:
            # A peer that keeps the model alone has a margin, too: the verdict over all needs it.
            lead = 0.0 if kept is alone else ours - theirs
            margin = accuracy_margin(ours, theirs, examples)
            interval = None if margin is None else (lead - margin, lead + margin)
        return Verdict(
            rows=examples,
            federated=kept.score,
            alone=alone.score,
            alone_model=NETWORK,
            interval=interval,
            maximise=self._headline.maximise,
            parts={self._chosen: 1.0} if self._chosen else {},
            measured_by="evaluate",
            by_app="optimistic" if self._chosen else federated.scores.by_app,
        )

    def reopen(self) -> None:
        """Evaluate the federated model again."""
        self._chosen = self._concluded = self.verdict = None

    def evaluate(self, model: Vector) -> Scores:
        """Return the app's scores of `model` [e], and the verdict if there is one."""
        # The app is asked once in a round, as its state may count that.
        found, self._concluded = self._concluded, None
        if found is None:
            found = (self._alone.learner if self._chosen == NETWORK else self.whole).evaluate(model)
        scores = Scores(*found, found.named, self.verdict)
        scores.by_app = "optimistic" if self._chosen else found.by_app
        return scores

    def local_state(self) -> LocalState:
        """Return the state of the exported model, and under `MAKING` the rest."""
        state = local_state(self.whole)
        if self._chosen == NETWORK:
            state = local_state(self._alone.learner) | under(_FEDERATED, state)
        verdict = None if self.verdict is None else self.verdict.model_dump_json()
        texts = {_CHOSEN: self._chosen, _VERDICT: verdict, _STATE_FILE: self._state_file}
        state |= {name: np.frombuffer(own.encode(), np.uint8) for name, own in texts.items() if own}
        return state | under(_ALONE, self._alone.tensors())

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`, also one without a model alone. Raises as `whole` does."""
        exported = {name: own for name, own in state.items() if not name.startswith(MAKING)}
        restore(self.whole, within(_FEDERATED, state) or exported)
        self._alone.restore(within(_ALONE, state))
        self.reopen()
        if _STATE_FILE in state:
            self._give_up_for(state[_STATE_FILE].tobytes().decode())
        if _CHOSEN in state:
            self._chosen = state[_CHOSEN].tobytes().decode()
        if _VERDICT in state:
            self.verdict = Verdict.model_validate_json(state[_VERDICT].tobytes())


def with_model_alone(
    learner: Learner,
    make: Callable[[], Learner],
    plan: Plan,
    *,
    is_simulated: bool,
    adds_noise: bool,
) -> Learner:
    """Return an app's unused learner, `Comparing` if there is to be a verdict or a choice.

    Outside a simulation, a small model gets a verdict unless the plan says otherwise.
    """
    if not (is_simulated or plan.traits.is_alone) and learner.manifest.size <= TRAINED_TWICE:
        plan = with_verdict(plan)
    if not (plan.has_verdict or plan.keeps_better):
        return learner
    return Comparing(learner, make, plan, adds_noise=adds_noise)
