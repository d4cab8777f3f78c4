"""How a site whose own score decides trains its model alone, and tunes a network."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from peer.learning.blend.candidates import TUNED_HEAVILY, TUNED_LIGHTLY
from peer.learning.ending.alone import trained_alone, tuned
from peer.learning.ending.lead import Lead
from peer.learning.ending.network import Network, model_part, without_momentum
from peer.learning.ending.training import OWN, TRIAL, Training
from peer.learning.learner import Learner, LocalState, has_own_step, local_state, rest, restore
from peer.learning.selection.scored import HeldOut, Scored
from peer.plan import Plan

if TYPE_CHECKING:
    from peer.learning.training.torch_learner import TorchLearner

TUNED_MEAN: Final = "tuned-mean"
TUNING_ROUNDS: Final = 3
"""[choice] Of the heavy tuning, which begins with a new optimiser, as round 1 does."""


def tuned_forms(
    make: Callable[[], Learner], network: Network, state: LocalState, t: int, plan: Plan
) -> Iterator[tuple[str, Network]]:
    """Yield by name what more training at the site makes of a network of round t, whose learner
    has the local `state`. `make` returns an unused learner.

    The light tuning is one more round, and the heavy one has `TUNING_ROUNDS`. `TUNED_MEAN` is the
    mean of the weights before and after the heavy tuning.
    """

    def tuned_by(learner: Learner, rounds: range) -> Network:
        model = tuned(learner, network.vector, rounds, plan)
        rest(learner)
        return Network(model, model_part(local_state(learner), learner.manifest))

    learner = make()
    restore(learner, without_momentum(state))  # its optimiser goes on at its present rate
    yield TUNED_LIGHTLY, tuned_by(learner, range(t + 1, t + 2))
    del learner  # it may be large
    heavy = tuned_by(make(), range(1, min(TUNING_ROUNDS, plan.rounds) + 1))
    yield TUNED_MEAN, Network((network.vector + heavy.vector) / 2, network.local)
    yield TUNED_HEAVILY, heavy


class _InTraining(NamedTuple):
    """A `learner`, which has just trained that round of a `training`."""

    learner: Learner
    training: Training
    t: int


class ScoredSiteAlone:
    """The `SiteAlone` of a site that is `scored`. `make` returns an unused learner of all its
    samples, and `prepared` makes any unused learner ready.

    Each track has a learner of its own, since nobody knows all that the user's code leaves in one.
    """

    needs_trial = False
    averages = True

    def __init__(
        self,
        scored: Scored,
        plan: Plan,
        make: Callable[[], Learner],
        prepared: Callable[[Learner], Learner],
    ) -> None:
        self._scored = scored
        self._plan = plan.founding
        self._make = make
        self._prepared = prepared
        self._in_training: dict[str, _InTraining] = {}
        self._untrained: LocalState = {}  # what w_0 has beside its vector
        self.chooses_rate = not has_own_step(scored)

    @cached_property
    def _held_out(self) -> HeldOut | None:
        return None if self._scored.validates else self._scored.held_out()

    @property
    def last_rounds(self) -> dict[str, int]:
        """See `SiteAlone`."""
        of_own = {OWN: self._plan.last + self._plan.training.fine_tune}
        trial = self._plan.last if self._plan.rolls else self._plan.rounds
        return of_own if self._held_out is None else of_own | {TRIAL: trial}

    @property
    def judged(self) -> str | None:
        """See `SiteAlone`."""
        if self._held_out is not None:
            return TRIAL
        return OWN if self._scored.can_choose else None

    def initial(self) -> Network:
        """See `SiteAlone`."""
        return Network(self._scored.initial(), self._untrained)

    def trained(self, track: str, training: Training) -> Network:
        """See `SiteAlone`."""
        t = training.rounds + 1
        learner = self._learner_for(track, training)
        self._scored.rest()
        model, momentum = trained_alone(learner, training.network, [t], self._plan)
        rest(learner)
        if t < self.last_rounds[track]:
            self._in_training[track] = _InTraining(learner, training, t)
        return Network(model, local_state(learner) | momentum)

    def _learner_for(self, track: str, training: Training) -> Learner:
        """Return a learner in the state that a training has come to."""
        before = self._in_training.pop(track, None)
        if before is not None and before.training is training and before.t == training.rounds:
            return before.learner
        del before  # it may be large
        make = self._held_out.learner if track == TRIAL and self._held_out else self._make
        learner = self._prepared(make())
        if training.rounds:
            restore(learner, local_state(learner) | without_momentum(training.network.local))
        else:
            self._untrained = self._scored.model_part(local_state(learner))
        if training.rate == 1 or not self.chooses_rate:
            return learner
        return cast("TorchLearner", learner).at_rate(training.rate)

    def tuned(self, _track: str, training: Training, /) -> Iterator[Network]:
        """See `SiteAlone`."""
        if not (self._plan.blends and self._scored.validates):
            return
        network, state = self.as_model(training.network), training.network.local
        self._scored.rest()
        for _, form in tuned_forms(self.unused, network, state, training.rounds, self._plan):
            yield form
            self._scored.rest()
            del form  # or it would stay in memory while the next one is trained

    def unused(self) -> Learner:
        """Return an unused learner of all the site's samples."""
        return self._prepared(self._make())

    def as_model(self, network: Network) -> Network:
        """See `SiteAlone`."""
        return Network(network.vector, self._scored.model_part(without_momentum(network.local)))

    def score(self, network: Network) -> float:
        """See `SiteAlone`."""
        return (self._held_out or self._scored).score(network)

    def lead(self, ours: Network, theirs: Network) -> Lead:
        """See `SiteAlone`."""
        return (self._held_out or self._scored).lead(ours, theirs)
