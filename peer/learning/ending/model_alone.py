"""The model alone: what a careful user would train without the federation, for any kind of code.

It chooses its own rate and its own best round, on samples that it has not trained on. It trains
for as long as the federated network. A mean of several sites' weights has less of the noise of the
last batches, which takes nobody else's data, so a running mean of its own weights competes, too.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final, Protocol

from peer.errors import UserError
from peer.learning.ending.lead import Lead
from peer.learning.ending.network import Network
from peer.learning.ending.renewals import LONGEST_STAY
from peer.learning.ending.training import OWN, TRIAL, Training
from peer.metrics.difference import LEAST_UNITS
from peer.plan import Plan
from peer.plan.recipes import rounds_of_comparison

HELD_SHARE: Final = 1 / 4
"""[choice] The share of the training samples that the trial track does without, where only the
user's measure scores them. An accuracy on fewer could not show even a plain conflict."""
FAR_BEHIND: Final = 0.25
"""[choice] A network is far behind if it lacks this share of all that its rival has learned."""
_TIE: Final = 0.05
"""[choice] Within chance, the trial track may lack this share of the federated network's score and
still win, since only its rival has learned the samples that judge them."""
WITHOUT_VALIDATION: Final = (
    "the federated network does not stop early, and is the final model unless the others clearly "
    "harm it"
)
"""What a site is told that has a blend and no validation loader."""
_RATE_STEP: Final = 3.0
_MOST_RATE_STEPS: Final = 6
"""[choice] Rates that are compared differ by this factor, so many times at most."""
_SURELY_MADE_UP: Final = 2
"""[choice] Times T rounds. Of rounds without end, a site makes up more only while they help."""


class SiteAlone(Protocol):
    """How a site trains and scores networks by itself. Its methods raise UserError when the user's
    code fails."""

    @property
    def last_rounds(self) -> Mapping[str, int]:
        """The round with which each of its tracks ends."""

    @property
    def judged(self) -> str | None:
        """The track that never trains on the samples which `score` takes; None without any."""

    @property
    def needs_trial(self) -> bool:
        """Whether the user's code must also work without those samples."""

    @property
    def chooses_rate(self) -> bool:
        """Whether its learning rate is panmesh's to choose."""

    @property
    def averages(self) -> bool:
        """Whether its tracks keep a running mean."""

    def initial(self) -> Network:
        """Return w_0."""

    def trained(self, track: str, training: Training) -> Network:
        """Return the network of a track after the round that follows its `training`."""

    def tuned(self, track: str, training: Training) -> Iterator[Network]:
        """Yield what the tuning that the federated network gets makes of a track's network."""

    def as_model(self, network: Network) -> Network:
        """Return a network without what only its training needs."""

    def score(self, network: Network) -> float:
        """Return a model's score on the held-out samples."""

    def lead(self, ours: Network, theirs: Network) -> Lead:
        """Compare two models on the held-out samples."""


class ModelAlone:
    """Trains the tracks of a `site` by the founding values of a `plan`, and keeps them in
    `trainings`."""

    def __init__(self, site: SiteAlone, plan: Plan, trainings: dict[str, Training]) -> None:
        self._site = site
        self._plan = plan.founding
        self.trainings = trainings
        self._has_trial_failed = False

    @property
    def judged(self) -> str | None:
        """The track whose scores choose the rate and the round."""
        return None if self._has_trial_failed else self._site.judged

    def due(self, t: int, *tracks: str) -> list[str]:
        """Return the tracks that lack rounds before all, or some, are up to round t. The judged one
        comes first, since the others follow its choices."""
        last_rounds = self._site.last_rounds
        wanted = dict.fromkeys([self.judged, *(tracks or last_rounds)])
        if self._has_trial_failed:
            wanted.pop(TRIAL, None)
        possible = [track for track in wanted if track is not None and track in last_rounds]
        return [track for track in possible if self.rounds_of(track) < min(t, last_rounds[track])]

    def rounds_of(self, track: str) -> int:
        """Return the last round that a track has had."""
        return self.trainings[track].rounds if track in self.trainings else 0

    def train(self, t: int, *tracks: str) -> None:
        """Bring all tracks, or some, up to round t. Raises UserError if the user's code fails; the
        finished rounds stay."""
        for track in self.due(t, *tracks):
            try:
                self._catch_up(track, min(t, self._site.last_rounds[track]))
            except UserError:
                if track == OWN or self._site.needs_trial:
                    raise
                self._has_trial_failed = True  # that code works only with the user's own loader
                self.trainings.pop(TRIAL, None)

    def _catch_up(self, track: str, t: int) -> None:
        plan = self._plan
        if track not in self.trainings:
            self.trainings[track] = self._begun(track)
        training = self.trainings[track]
        if plan.rolls:
            training.best_score = None  # the samples may have changed
        sure, most = (training.rounds + n * plan.rounds for n in (_SURELY_MADE_UP, LONGEST_STAY))
        while training.rounds < (min(t, most) if plan.rolls else t):
            is_needless = training.rounds >= sure and not self._is_learning
            if plan.rolls and is_needless and training.rounds < t - plan.periods.every:
                training.rounds = t - plan.periods.every
                most = t
            self._train_round(track, training)
        if track == self.judged and training.is_learning and self._ends_period(training.rounds):
            self._tune(track, training)
        training.set_aside()

    @property
    def _is_learning(self) -> bool:
        return self._of_judged is not None and self._of_judged.is_learning

    @property
    def _of_judged(self) -> Training | None:
        return self.trainings.get(self.judged or "")

    def _ends_period(self, t: int) -> bool:
        return self._plan.periods.ends(t - self._plan.training.fine_tune)

    def _begun(self, track: str) -> Training:
        """Return the beginning of a track, with the rate that the judged one chooses."""
        if track == self.judged and self._site.chooses_rate:
            return self._at_best_rate(track)
        rate = 1.0 if self._of_judged is None else self._of_judged.rate
        return Training(self._site.initial(), rate=rate)

    def _at_best_rate(self, track: str) -> Training:
        """Return the first rounds at the plan's rate, unless another one is clearly better. A few
        samples would choose a worse one than the plan's by chance."""
        site = self._site
        planned = best = self._first_rounds(track, 1.0)
        most = site.score(site.as_model(best.network))
        for factor in (_RATE_STEP, 1 / _RATE_STEP):
            for _ in range(_MOST_RATE_STEPS):
                other = self._first_rounds(track, factor * best.rate)
                if not (score := site.score(site.as_model(other.network))) > most:
                    break
                best, most = other, score
            if best is not planned:
                lead = site.lead(site.as_model(best.network), site.as_model(planned.network))
                return best if lead.is_clear else planned
        return planned

    def _first_rounds(self, track: str, rate: float) -> Training:
        training = Training(self._site.initial(), rate=rate)
        for _ in range(min(rounds_of_comparison(self._plan)[-1], self._site.last_rounds[track])):
            self._train_round(track, training)
        return training

    def _train_round(self, track: str, training: Training) -> None:
        site = self._site
        training.go_on(site.trained(track, training), self._plan.rounds if site.averages else 0)
        if track != self.judged:
            self._follow_judged(training)
            return
        last, *mean = self._forms(training)
        if mean and self._is_checkpoint(track, training.rounds):
            training.prefers_mean = self._offer(training, mean[0]) > self._offer(training, last)
        else:
            self._offer(training, last)
        if training.rounds == 1:
            self._offer_initial(training)

    def _follow_judged(self, training: Training) -> None:
        """Let a track end a period with its mean, if the judged one prefers that. A few samples may
        do so by chance, but a mean that lags behind is worse on trained samples, too."""
        judged = self._of_judged
        training.prefers_mean = False
        if judged is not None and judged.prefers_mean and self._ends_period(training.rounds):
            last, *mean = map(self._site.score, self._forms(training))
            training.prefers_mean = bool(mean) and mean[0] >= last

    def _is_checkpoint(self, track: str, t: int) -> bool:
        """Tell whether the mean is scored after round t. [choice] It moves slowly, so the rounds 3,
        4, 6, 8, 12 and so on suffice, beside those whose result is used."""
        odd_factor = t // (t & -t)
        is_used = t in (self._site.last_rounds[track], self._plan.validated_until)
        return odd_factor <= 3 or is_used or self._ends_period(t)

    def _offer(self, training: Training, network: Network) -> float:
        """Return a model's score, and keep it if it is the best so far. Of equal ones, the later
        one is."""
        if training.best is not None and training.best_score is None:
            training.best_score = self._site.score(training.best)
        score = self._site.score(network)
        most = math.nan if training.best_score is None else training.best_score
        if score >= most or (math.isnan(most) and math.isfinite(score)):
            training.best = Network(network.vector.copy(), network.local)
            training.best_score, training.best_round = score, training.rounds
        return score

    def _offer_initial(self, training: Training) -> None:
        """Let w_0 be the best round, if it beats round 1. So no site ends below what it has
        brought. The user's code need not work with a network that it has not trained."""
        with suppress(UserError):
            initial = self._site.as_model(self._site.initial())
            score = self._site.score(initial)
            if training.best_score is not None and score > training.best_score:
                training.best, training.best_score, training.best_round = initial, score, 0

    def _tune(self, track: str, training: Training) -> None:
        """Offer its tuned forms, or the further epochs of the federated network would be a gain."""
        if training.tuned_after != training.rounds:
            for form in self._site.tuned(track, training):
                self._offer(training, form)
                del form  # or it would stay in memory while the next one is trained
            training.tuned_after = training.rounds

    def _forms(self, training: Training) -> list[Network]:
        last = self._site.as_model(training.network)
        return [last] if training.mean is None else [last, last._replace(vector=training.mean)]

    def last_forms(self, track: str = OWN) -> list[Network]:
        """Return the model of a track's last round, and then its running mean if it has one."""
        return self._forms(self.trainings.get(track) or Training(self._site.initial()))

    def last(self, track: str = OWN) -> Network:
        """Return the better one of a track's `last_forms`."""
        prefers_mean = track in self.trainings and self.trainings[track].prefers_mean
        return self.last_forms(track)[-1 if prefers_mean else 0]

    @property
    def best(self) -> Network | None:
        """The model that has scored best on the held-out samples; None without these."""
        return None if self._of_judged is None else self._of_judged.best

    def network(self) -> Network:
        """Return the model alone as one network: the best one. If that has done without some
        training samples, it must clearly beat the last round."""
        if self.best is None:
            return self.last()
        if self.judged == OWN or self._site.lead(self.best, self.last(TRIAL)).is_clear:
            return self.best
        return self.last()

    def is_harmed(self, federated: Network) -> bool:
        """Tell whether a site without validation samples does better alone.

        All its samples go to the rounds, and the own track may know them by heart. So its lead only
        raises a suspicion. The trial track then competes on samples that only the `federated`
        network has learned, which errs towards joining.
        """
        site = self._site
        if self.judged != TRIAL or TRIAL not in self.trainings:
            return False
        untrained = federated._replace(vector=site.initial().vector)
        try:
            score, of_own, of_untrained = map(site.score, (federated, self.last(), untrained))
            if not _is_far_behind(score, of_own, of_untrained):
                return False
            lead = site.lead(self.last(TRIAL), federated)
        except UserError:  # the user's code need not work with such weights or loaders
            return False
        return _is_level(lead) or _is_far_behind(score, lead.ours, of_untrained)

    def finished(self) -> dict[str, Training]:
        """Return its trainings without their optimisers, for a learner that trains no further."""
        return {
            track: replace(training, network=self._site.as_model(training.network))
            for track, training in self.trainings.items()
        }


def _is_level(lead: Lead) -> bool:
    if lead.spread is None:
        return False
    may_tie = lead.spread.units >= LEAST_UNITS
    return lead.size >= -may_tie * min(lead.spread.error, _TIE * abs(lead.theirs))


def _is_far_behind(score: float, of_rival: float, of_untrained: float) -> bool:
    return of_rival - score > FAR_BEHIND * (of_rival - of_untrained) > 0
