"""The rules of a round's single steps, whose order is in `peer.rounds.program`.

They are pure: training and losses are passed in as functions, and nothing waits.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np

from peer.aggregation.defence import admitted, refusals
from peer.base.blocks import blocks
from peer.base.rng import Purpose, generator
from peer.errors import UserError
from peer.learning.learner import Manifest, Vector
from peer.matching.auto.direction import direction_similarities
from peer.matching.base import Choice, Evidence, Losses, Matcher, PulledModels, choice_of
from peer.matching.panm.compared import similarity_of
from peer.matching.panm.similarity import (
    GradientEvidence,
    gradient_similarities,
    gradient_similarity,
    loss_similarity,
)
from peer.matching.selection import draw
from peer.metrics.rows import WENT_BACK
from peer.network.wire.quantisation import (
    COARSEST_WITH_FEEDBACK,
    FEW_WEIGHTS,
    Rounded,
    Steps,
    Values,
    rounded,
    step_size,
    vector_of,
)
from peer.network.wire.vectors import WIDTH, Precision
from peer.plan import NetworkPlan, Plan
from peer.rounds import adoption
from peer.rounds.large_values import is_usable

Fit = Callable[[Vector], Vector]
"""Trains a model [e] for the round in question."""
SKETCH_PRECISION: Precision = "float32"
"""Sketches are small: they travel as they are, whatever the plan says of models."""
ERROR_UNIT = np.float32(1 / 128)


class Divergence(NamedTuple):
    """What `Trained` says beside its models."""

    diverged: bool = False
    went_back: bool = False

    @property
    def offers_model(self) -> bool:
        """Whether a training has succeeded. Weights that stand still would hold the others back."""
        return self.went_back or not self.diverged


class Trained(NamedTuple):
    """A peer's training of a round: w^{t-1/2}, `model` [e], and what it was trained from, `start`
    [e], which counts as the peer's w^{t-1}.

    `diverged`: training w^{t-1} itself did; `went_back`: the peer's own model was trained instead.
    """

    start: Vector
    model: Vector
    diverged: bool = False
    went_back: bool = False


def train(
    fit: Fit,
    model: Vector,
    own: Vector | Callable[[], Values],
    plan: Plan,
    manifest: Manifest | None = None,
    *,
    first: Vector | None = None,
) -> Trained:
    """Train `model`, w^{t-1} [e]. If that diverges, train `own` [e], the last model that this peer
    trained itself (w_0 before its first). If that diverges, too, `own` stays as it is. It is seldom
    needed, so a function may stand for it.

    `first`: the result of `fit` for `model`, if it is known. Training diverges when its model has
    values that are not finite, or a norm above the plan's network.norm_limit. The `manifest` tells
    which values are running statistics, and may be larger.

    [choice] Training most likely diverges because of the neighbours' models. Going back to w^{t-1}
    would keep their part and pass it on; the last own model does not contain it. A checkpoint
    stores it beside w^t: neither follows from the other without the neighbours' models, and
    training again would spend epsilon. The same training is never repeated: it would diverge again.
    """
    trained = fit(model) if first is None else first
    if is_usable(trained, plan, manifest):
        return Trained(model, trained)
    own = vector_of(own()) if callable(own) else own
    if not np.array_equal(model, own):
        trained = fit(own)
        if is_usable(trained, plan, manifest):
            return Trained(own, trained, diverged=True, went_back=True)
    return Trained(own, own, diverged=True)


def against_drift(model: Vector, own: Values, trainable: int, share: float) -> Vector:
    """Return where a round begins that has this `share` of `peer.learning.relaxation`: beyond the
    mean, `model` [e], as seen from the peer's `own` last model [e]."""
    start = model.copy()
    for block in blocks(trainable):
        start[block] += np.float32(share) * (model[block] - own[block])
    return start


def rounded_for(
    plan: Plan,
    index: int,
    t: int,
    *,
    before: Vector,
    model: Vector,
    initial: Vector,
    last_sent: Callable[[], Values] | None = None,
) -> Rounded | None:
    """Return the `model` [e] that peer `index` made of `before` [e] in round t, quantised around
    w_0, `initial` [trainable]; None if it is sent as it is. For plans with quantisation.

    [choice] The peer itself goes on with the quantised model. So its evidence describes exactly
    what others receive, and the check of a sketch needs no tolerance that a liar could widen.

    Where changes are sent, it rounds to the nearest and keeps the `rounding_error`. That is as free
    of bias in the long run, has half the variance, and leaves most integers as they were. The
    change is that since the model [e] that was `last_sent`. [choice] By default, few weights have
    steps of half the size.
    """
    if plan.sends_changes:
        delta = step_size(
            model, before, initial, plan.quantisation, COARSEST_WITH_FEEDBACK, last_sent=last_sent
        )
        if initial.size < FEW_WEIGHTS and plan.network.quantisation is None:
            delta /= np.float32(2)
        return rounded(model, initial, delta, None)
    delta = step_size(model, before, initial, plan.quantisation)
    rng = generator(plan.seed, Purpose.QUANTISATION, index=index, t=t)
    return rounded(model, initial, delta, rng)


def rounding_error(plan: Plan, t: int, model: Vector, sent: Rounded | None) -> Steps | None:
    """Return what a peer adds to its mean of round t, in `ERROR_UNIT`s of a step [trainable]: how
    far its `model` [e] is from the one that it has `sent`. None where it adds nothing.

    So a change that is too small for this round's step travels in a later one, and the mean of the
    fleet stays what it would be without rounding. It is the error feedback of A. Koloskova, S. U.
    Stich and M. Jaggi, "Decentralized stochastic optimization and gossip algorithms with compressed
    communication", 2019. [choice] The rounds that merge have none: they end with one model.
    """
    merges = plan.merge is not None and plan.periods.merges(t, plan.matching.merge_rounds)
    if sent is None or merges or not plan.sends_changes:
        return None
    error = np.empty(sent.initial.size, np.int8)
    for block in blocks(error.size):
        steps = (model[block] - sent[block]) / sent.delta
        error[block] = np.rint(steps / ERROR_UNIT).clip(-127, 127)
    return error


def compares_updates(evidence: Evidence) -> bool:
    """Tell whether a matcher compares g and h, or their sketches."""
    return evidence in (Evidence.GRADIENT, Evidence.DIRECTION)


def sketches(plan: Plan, evidence: Evidence) -> bool:
    """Tell whether peers publish sketches of g and h for a matcher."""
    by_plan = evidence is Evidence.GRADIENT and plan.matching.evidence == "sketch"
    return by_plan or evidence is Evidence.DIRECTION


def alpha_and_fade(plan: Plan) -> tuple[float, float]:
    """Return the numbers of `gradient_similarity`: a method that reads neither has h alone."""
    if not plan.traits.reads("matching.alpha"):
        return 0.0, 0.0
    return plan.matching.alpha, plan.matching.fade


def similarities(
    plan: Plan,
    evidence: Evidence,
    own: GradientEvidence | None,
    others: Iterable[tuple[int, GradientEvidence]],
    *,
    method: str | None = None,
    initial: Vector | None = None,
) -> dict[int, float]:
    """Return s_ij of each (j, g and h) of `others`, by j, as a matcher of that evidence needs it.

    Sketches are compared all at once; exact evidence is as large as a model, and is taken one after
    another, so that an iterator need not hold two of them.

    The `method`, by default the plan's, may have a user's similarity. That needs w_0, `initial`
    [trainable or more], to read models, and raises UserError if it fails its trial.
    """
    assert own is not None, "gradient-based similarity has an own side"
    if evidence is Evidence.DIRECTION:
        found = dict(others)
        table = direction_similarities(np.stack([own.h, *(other.h for other in found.values())]))
        return dict(zip(found, table[0, 1:].tolist(), strict=True))
    if (users := similarity_of(method or plan.method)) is not None:
        return users.of_updates(own, others, is_exact=not sketches(plan, evidence), initial=initial)
    alpha, fade = alpha_and_fade(plan)
    if plan.matching.evidence == "sketch":
        found = dict(others)
        values = gradient_similarities(own, [*found.values()], alpha, fade)
        return dict(zip(found, values, strict=True))
    return {j: gradient_similarity(own, other, alpha, fade) for j, other in others}


def similarities_by_loss(models: Mapping[int, Vector], losses: Losses) -> dict[int, float]:
    """Return s_ij (PANM-Loss) of each of `models` [e], by j; `losses` are on training samples."""
    return dict(zip(models, map(loss_similarity, losses([*models.values()])), strict=True))


def outer_step(
    plan: Plan, t: int, training: Trained, previous: Vector | None, part: slice
) -> Vector | None:
    """Return a `part` of beta (w^{t-1} - w^{t-2}), which outer momentum adds to the trained values
    of round t's average; None where it adds nothing. `previous` is w^{t-2} [e], if there is one.

    Heavy-ball momentum (B. T. Polyak, 1964) on whole rounds instead of steps. [choice] It has no
    part in the rounds that merge at the end, and none where training has diverged.
    """
    beta = plan.outer_momentum_in(t)
    if not beta or previous is None or training.diverged:
        return None
    return (training.start[part] - previous[part]) * np.float32(beta)


def gate(plan: Plan, pulled: PulledModels, losses: Sequence[float]) -> PulledModels:
    """Return the verdicts of the gate, by the held-out `losses` of one's own model and of those
    that have arrived. Without losses all are accepted."""
    if not losses:
        return pulled
    defence, arrived = plan.defence_in_use, pulled.accepted
    judged = zip(arrived, losses[1:], strict=True)
    accepted = [j for j, loss in judged if admitted(loss, losses[0], defence)]
    return pulled._replace(accepted=accepted, refused=[j for j in arrived if j not in accepted])


OWN_WEIGHT = -1
"""Key of one's own weight in what `choose` returns."""
_LEAST_OWN = 1e-9
"""[choice] One's own model counts at least so much: it is what is left when nobody's arrives."""


def choose(plan: Plan, matcher: Matcher, index: int, t: int, pulled: PulledModels) -> Choice:
    """Return the models that peer `index` averages in round t, with its own weight filled in.

    Raises UserError when a method's answer cannot be averaged.
    """
    rng = partial(generator, plan.seed, Purpose.WEIGH, index=index, t=t)
    neighbours, weights, take_over = choice_of(matcher, pulled, rng)
    neighbours = sorted({*neighbours})
    if not {*neighbours} <= {*pulled.accepted} or (take_over and len(neighbours) != 1):
        raise UserError(
            f"the method {plan.method} chose {neighbours} of the models of {pulled.accepted}",
            "weigh must name accepted peers, and exactly one to take over",
        )
    if take_over and not plan.defence.is_robust:
        return Choice(neighbours, {OWN_WEIGHT: 0.0, neighbours[0]: 1.0}, take_over=True)
    if weights is None:
        return Choice(neighbours)
    shares = {OWN_WEIGHT: weights.get(index, 0.0)} | {j: weights.get(j, -1.0) for j in neighbours}
    if not all(0 <= share < math.inf for share in shares.values()):
        raise UserError(
            f"the method {plan.method} gave the weights {dict(weights)} to the peers {neighbours}",
            "every neighbour needs a finite weight of 0 or more",
        )
    return Choice(neighbours, shares | {OWN_WEIGHT: max(_LEAST_OWN, shares[OWN_WEIGHT])})


def personal_model(
    plan: Plan,
    last: Vector | None,
    shared: Vector,
    fit_near: Callable[[Vector, Vector], Vector],
    manifest: Manifest | None = None,
) -> Vector | None:
    """Return the model [e] that a peer evaluates and exports instead of w^t, `shared` [e]; None
    where the plan has none. `last` [e] is that of the round before, None at the start and after
    the peer has taken over another's model.

    With `ema` it is the moving average of the w^t (B. T. Polyak, A. B. Juditsky, 1992). With
    `proximal` it is Ditto's: `fit_near` trains it towards `shared`. If that diverges, it stays.
    """
    if not plan.has_personal_model:
        return None
    last = shared if last is None else last
    if plan.ema:
        average: Vector = shared + np.float32(plan.ema) * (last - shared)
        return average
    trained = fit_near(last, shared)
    return trained if is_usable(trained, plan, manifest) else last


def notes_of(
    matcher: Mapping[str, Any], refused: Sequence[int], *, went_back: bool
) -> dict[str, Any]:
    """Return the notes of a round's row: the matcher's, the peers that the gate refused, and
    whether training went back to the peer's own last model."""
    return {**matcher, **refusals(refused)} | ({WENT_BACK: True} if went_back else {})


class Payload(NamedTuple):
    """Bytes that a neighbour sends: of a model unless it is quantised, of a candidate's evidence
    beyond its model, and whether evidence comes with the model or alone (sketches)."""

    model: int
    evidence: int
    sketched: bool

    @classmethod
    def of(cls, plan: Plan, evidence: Evidence, size: int, trainable: int) -> Payload:
        """Return the sizes for a model of `size` values, `trainable` of them trained."""
        item = WIDTH[plan.network.precision]
        if evidence is Evidence.DIRECTION:
            return cls(size * item, 1 + plan.sketch_buckets(trainable), sketched=True)
        if sketches(plan, evidence):
            both = 2 * plan.sketch_buckets(trainable) * WIDTH[SKETCH_PRECISION]
            return cls(size * item, both, sketched=True)
        if not compares_updates(evidence):
            return cls(size * item, 0, sketched=False)
        return cls(size * item, trainable * item, sketched=False)

    def received(
        self, heard: Collection[int], neighbours: Collection[int], quantised: Mapping[int, int]
    ) -> int:
        """Return the bytes that a peer receives in a round from those heard and its neighbours.

        `quantised` has the bytes of the quantised models, by peer.
        """
        pulled = neighbours if self.sketched else {*neighbours, *heard}
        return len(heard) * self.evidence + sum(quantised.get(j, self.model) for j in pulled)


def slack(network: NetworkPlan) -> int:
    """Return how many rounds a peer may be behind while others still store its snapshots."""
    staleness = network.staleness
    return max(network.history, 1 + (staleness if staleness != "async" else 0))


def typical(rounds: Iterable[int]) -> int:
    """Return the round that most peers have reached, of those that have begun; else 0.

    [choice] The lower median: half of them cannot send anybody ahead by a lie.
    """
    reached = sorted(t for t in rounds if t > 0)
    return reached[(len(reached) - 1) // 2] if reached else 0


def confirmed(rounds: Iterable[int]) -> int:
    """Return the `typical` round by the peers' own reports; 0 if only one says that it has begun.

    [choice] Peers that have not begun may be newcomers, so `typical` ignores them. But a single
    liar must not send a federation to its end before the start.
    """
    reached = list(rounds)
    return 0 if sum(t > 0 for t in reached) == 1 < len(reached) else typical(reached)


def front_of(plan: Plan, rounds: Iterable[int]) -> int:
    """Return the round that a federation is in, by the `rounds` that its peers report.

    [choice] Without n, one peer may be all that newcomers find of a federation that has begun.
    """
    return confirmed(rounds) if plan.n else typical(rounds)


def has_fallen_behind(plan: Plan, t: int, front: int, *, is_outrun: bool = False) -> bool:
    """Tell whether peers in round `front` no longer store a snapshot for round `t`.

    A peer that `is_outrun` cannot count on what they store, and `front` is then the round that they
    have finished.
    """
    return t <= plan.last and front - t >= (0 if is_outrun else slack(plan.network))


def round_to_join(plan: Plan, *fronts: int) -> int:
    """Return the round in which a peer goes on that has fallen behind those at `fronts`."""
    return min(max(fronts) + 1, plan.last)


def catch_up_sources(
    plan: Plan, index: int, t: int, known: Sequence[int], bag: Collection[int]
) -> list[int]:
    """Return the peers of `known` whose models peer `index` fetches to catch up after round t: its
    bag, or else l random ones. See also `peer.rounds.adoption`."""
    rng = generator(plan.seed, Purpose.LATE_JOIN, index=index, t=t)
    sources = [other for other in known if other in bag] or draw(known, plan.matching.l, rng)
    return adoption.with_enough(sources, known, rng) if adoption.compares_several(plan) else sources


def choose_catch_up_model(
    plan: Plan, index: int, t: int, models: Mapping[int, Vector], losses: Losses
) -> int:
    """Return the peer from whose model, of `models` [e], peer `index` continues in round t: the one
    with the least loss on its training samples.

    [choice] With privacy, a random one: a choice by losses is not covered by epsilon.
    """
    if plan.privacy.enabled:
        rng = generator(plan.seed, Purpose.LATE_JOIN, index=index, t=t)
        return draw(sorted(models), 1, rng)[0]
    return min(zip(losses([*models.values()]), models, strict=True))[1]
