"""What a peer does, written once and without I/O: a round, and catching up.

A program is a generator of requests; what it returns is the last one. The live peer, the reference
population, the virtual network and the stacked engine only answer them. Which requests a round
has depends on plan and round alone, and those of built-in methods carry no models, so that an
engine answers those of n peers in one call.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from peer.base.rng import Purpose, generator
from peer.learning.learner import Vector
from peer.matching.abilities import (
    AlgorithmMatcher,
    Arrays,
    SummingMatcher,
    needs_nobody,
    runs_algorithm,
    seeks_groups,
    takes_sums,
)
from peer.matching.base import Choice, Matcher
from peer.matching.selection import draw
from peer.metrics.difference import Overall
from peer.plan import Plan
from peer.rounds import rules
from peer.rounds.addends import Mean, Of
from peer.rounds.finisher import CONSULTED, PLAIN, Finisher, Step, pools

Program = Generator[object, Any, object]


def round_of(
    plan: Plan,
    i: int,
    matcher: Matcher,
    t: int,
    known: Sequence[int],
    *,
    finisher: Finisher = PLAIN,
    takers: Sequence[int] | None = None,
) -> Program:
    """Round t of peer i among the peers `known`: Algorithm 1 of PANM (Z. Li et al., 2022)."""
    if runs_algorithm(matcher):
        return (yield from _round_of_algorithm(plan, i, matcher, t, known, takers, finisher))
    if takes_sums(matcher):
        return (yield from _round_by_sums(plan, matcher, t, finisher))
    rng = partial(generator, plan.seed, index=i, t=t)
    candidates = matcher.candidates(t, known, rng(Purpose.CANDIDATES))
    training = yield Train(t)
    yield Publish(t)
    if seeks_groups(matcher):
        conferees = matcher.conferees(t, known, rng(Purpose.CONFEREES))
        matcher.confer(t, (yield Confer(t, conferees)))
    similarities = yield Compare(t, candidates)
    neighbours = matcher.settle(t, known, similarities, rng(Purpose.SETTLE))  # NSMC or NAEM
    pulled = yield Pull(t, neighbours)
    if plan.gated:
        pulled = rules.gate(plan, pulled, (yield Judge(t, pulled.accepted)))
    choice = rules.choose(plan, matcher, i, t, pulled)
    yield Mix(t, choice)
    yield from _final_steps(plan, i, matcher, t, known, finisher, anew=choice.take_over)
    notes = rules.notes_of(matcher.notes, pulled.refused, went_back=training.went_back)
    arrived = pulled.accepted + pulled.refused
    return Evaluate(t, [*similarities], arrived, choice.neighbours, training.diverged, notes)


def _round_of_algorithm(  # noqa: PLR0917 - those of `round_of`
    plan: Plan,
    i: int,
    matcher: AlgorithmMatcher,
    t: int,
    known: Sequence[int],
    takers: Sequence[int] | None,
    finisher: Finisher,
) -> Program:
    """Round t of a user's algorithm. With arrows, others than the `known` peers are `takers`."""
    senders = matcher.meet(t, known, known if takers is None else takers)
    training = yield Train(t)
    yield Publish(t)
    received = yield Receive(t, senders)
    diverged = yield MixMessages(t, received)
    yield from _final_steps(plan, i, matcher, t, known, finisher)
    notes = rules.notes_of(matcher.notes, [], went_back=training.went_back)
    return Evaluate(t, [], sorted(received), sorted(received), training.diverged or diverged, notes)


def _final_steps(  # noqa: PLR0917 - those of `round_of`
    plan: Plan,
    i: int,
    matcher: Matcher,
    t: int,
    known: Sequence[int],
    finisher: Finisher,
    *,
    anew: bool = False,
) -> Program:
    """Make the exported model of w^t, where the plan has another one."""
    if plan.has_personal_model:
        yield Personalise(t, anew=anew)
    pooled = None
    own_only = False
    if pools(plan, t):
        rng = generator(plan.seed, Purpose.CONSULTED, index=i, t=t)
        pooled = finisher.pool((yield Consult(t, draw(known, CONSULTED, rng))))
        own_only = seeks_groups(matcher) and matcher.is_unlike_all
    for step in finisher.steps(plan, t, pooled, own_only=own_only):
        yield Finish(step)
    return None


def _round_by_sums(plan: Plan, matcher: SummingMatcher, t: int, finisher: Finisher) -> Program:
    """Round t where only masked sums leave a peer: federated averaging without a server (H. B.
    McMahan et al., 2017). Errors and verdicts have no noise, so a plan with noise sums neither."""
    training = yield Train(t)
    yield Publish(t)
    mean = (yield AddUp(t, Of.NETWORKS)) if plan.averages else None
    if (yield Take(t, mean)) and mean is not None:
        matcher.note_mean(t, mean.members)
    pooled = overall = None
    if pools(plan, t):
        errors, folds = (yield AddUp(t, Of.ERRORS)), (yield AddUp(t, Of.FOLDS))
        pooled = yield Borrow(errors, folds)
    for step in finisher.steps(plan, t, pooled, own_only=not matcher.averaged):
        yield Finish(step)
    if plan.periods.ends(t) and not plan.has_noise:
        overall = yield Conclude((yield AddUp(t, Of.VERDICTS)))
    notes = rules.notes_of({}, [], went_back=training.went_back)
    members = sorted(matcher.bag) if matcher.averaged == t else []
    return Evaluate(t, [], [], members, training.diverged, notes, overall)


def keep_up(
    plan: Plan, i: int, matcher: Matcher, t: int, rumour: int, *, is_outrun: bool = False
) -> Program:
    """Find the round that peer i runs next: t, or a later one if it has fallen behind.

    While the others still store the snapshots of round t, it was only slow. After a longer absence
    it continues at their round. The `rumour` of their round may be a lie, so each of them is asked.
    For `is_outrun`, see `rules.has_fallen_behind`.

    [choice] Neither paper has absences. Models come from the bag, or else from l random peers, and
    the least loss on the peer's training samples decides.
    """
    if is_unbound(plan, matcher) or not rules.has_fallen_behind(
        plan, t, rumour, is_outrun=is_outrun
    ):
        return Begin(t, {})
    known, reached = yield AskProgress()
    front = rules.front_of(plan, reached)
    if not rules.has_fallen_behind(plan, t, front, is_outrun=is_outrun):
        return Begin(t, {})
    front = rules.round_to_join(plan, front) - 1
    # An algorithm's state belongs to its own model, so it takes no other.
    sources = (
        []
        if runs_algorithm(matcher)
        else rules.catch_up_sources(plan, i, front, known, matcher.bag)
    )
    models, reached = yield PullNewest(front, sources)
    joins = rules.round_to_join(plan, front, rules.front_of(plan, reached))
    yield Join(joins)
    if runs_algorithm(matcher) or (t == 1 and not models):
        return Begin(joins, {})
    return Begin(joins, {"caught_up_with": (yield Adopt(joins, models, or_own=t > 1))})


def is_unbound(plan: Plan, matcher: Matcher) -> bool:
    """Tell whether a peer's rounds need nothing of the others' rounds."""
    return needs_nobody(matcher) or bool(plan.epsilon)


def is_followed_at_once(request: object, matcher: Matcher) -> bool:
    """Tell whether a round computes nothing between the answer to a request and its next one."""
    return isinstance(request, Train if takes_sums(matcher) else Train | Publish)


def resume(program: Program, answer: object = None) -> Any:
    """Give a program the answer to its last request, and return the next."""
    try:
        return program.send(answer)
    except StopIteration as end:
        return end.value


class Train(NamedTuple):
    """Make w^{t-1/2}. Answer: a `rules.Divergence`, which is not read before `Pull` is answered."""

    t: int


class Publish(NamedTuple):
    """Let the others have w^{t-1/2} and its evidence, or the messages of an algorithm."""

    t: int


class Confer(NamedTuple):
    """Answer: the accounts of these `peers` that arrive, by peer."""

    t: int
    peers: list[int]


class Compare(NamedTuple):
    """Answer: s_ij by j, of the candidates whose evidence arrives."""

    t: int
    candidates: list[int]


class Pull(NamedTuple):
    """Fetch the models of N_i^t. Answer: `PulledModels` that accept all that arrive."""

    t: int
    neighbours: list[int]


class Judge(NamedTuple):
    """Answer: the held-out losses of w_i^{t-1/2} and of the models that have `arrived`; none if no
    model has, or no sample is held out."""

    t: int
    arrived: list[int]


class Mix(NamedTuple):
    """Make w^t of w^{t-1/2} and the chosen models, by the plan's rule and outer momentum."""

    t: int
    choice: Choice


class Receive(NamedTuple):
    """Answer: the messages of an algorithm that arrive from the `senders`, by sender."""

    t: int
    senders: list[int]


class MixMessages(NamedTuple):
    """Let the algorithm make w^t of what it has `received`. Answer: whether it has diverged."""

    t: int
    received: Mapping[int, Arrays]


class AddUp(NamedTuple):
    """Answer: the `Mean` of what all members' `LocalWork.part` gives, by masked sums; or None."""

    t: int
    of: Of

    @property
    def number(self) -> int:
        """Its place among the means of all rounds."""
        return len(Of) * self.t + self.of


class Take(NamedTuple):
    """Make the `mean` of the networks w^t, or else w^{t-1/2}. Answer: whether the mean is sound."""

    t: int
    mean: Mean | None


class Borrow(NamedTuple):
    """Answer: the summary of errors in these means, if it is of this peer's candidates."""

    errors: Mean | None
    folds: Mean | None


class Conclude(NamedTuple):
    """Answer: the `Overall` verdict in the mean of the sites' verdicts, or None."""

    verdicts: Mean | None


class Personalise(NamedTuple):
    """Bring the `rules.personal_model` up to date; `anew`: it forgets its past."""

    t: int
    anew: bool


class Consult(NamedTuple):
    """Answer: the summaries of this peer and of `peers`, by rising index; some may be None."""

    t: int
    peers: list[int]


class Finish(NamedTuple):
    """Replace the exported model by what a final step makes of it."""

    step: Step


class Evaluate(NamedTuple):
    """Score the exported model, and write the round down. `neighbours` are in w^t."""

    t: int
    heard: list[int]
    arrived: list[int]
    neighbours: list[int]
    diverged: bool
    notes: dict[str, Any]
    overall: Overall | None = None


class AskProgress(NamedTuple):
    """Answer: the known peers, and the rounds that they say they have reached."""


class PullNewest(NamedTuple):
    """Give up all rounds until `front`. Answer: the newest models [e] of `sources` that arrive, by
    peer, and the rounds that the peers have reached meanwhile."""

    front: int
    sources: list[int]


class Join(NamedTuple):
    """Tell the others that this peer takes part from round t on."""

    t: int


class Adopt(NamedTuple):
    """Go on from the most suitable of `models` [e], or from one's own. Answer: whose that is."""

    t: int
    models: Mapping[int, Vector]
    or_own: bool


class Begin(NamedTuple):
    """Run round t, whose row gets the `notes`."""

    t: int
    notes: dict[str, Any]
