"""The arithmetic of one peer: answers to the requests that need its state and learner alone."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, Final

import numpy as np
import xxhash

from peer.aggregation import defence
from peer.aggregation.mean import average, bounded, with_own_statistics
from peer.aggregation.renaming import renamed
from peer.base.blocks import blocks
from peer.base.contrast import Contrast
from peer.base.files.shelf import is_idle_on_disk, is_set_aside, set_aside, unload_pages
from peer.errors import UserError
from peer.learning.fading import model_to_train
from peer.learning.learner import (
    Learner,
    Vector,
    app_in,
    contrast_of,
    has_own_measure,
    local_state,
    proximal,
    restore,
)
from peer.learning.outer_momentum import with_momentum_of
from peer.learning.relaxation import relaxation
from peer.matching.abilities import Arrays, Networks, runs_algorithm, seeks_groups
from peer.matching.accounts import Account
from peer.matching.base import Choice, Matcher, PulledModels
from peer.network.wire.changes import Packed, changed
from peer.network.wire.quantisation import Rounded, Steps, Values, vector_of
from peer.network.wire.vectors import is_sound
from peer.plan import Plan
from peer.rounds import adoption, rules
from peer.rounds.addends import Mean, Of, Part
from peer.rounds.bases import Bases
from peer.rounds.descriptions import SiteDescriptions
from peer.rounds.finisher import PLAIN, Experience, Finisher
from peer.rounds.program import (
    Adopt,
    Borrow,
    Conclude,
    Finish,
    Judge,
    Mix,
    MixMessages,
    Personalise,
    Program,
    Take,
    resume,
)
from peer.storage.checkpoint import PeerState
from peer.system.linux.pages import give_back_memory

_MARK: Final = 16
"""Bytes of the checksum of w_0, with which `PeerState.packed` begins."""


def _shrink() -> None:
    """Give back what was read of the shelf, and the memory of freed vectors."""
    unload_pages()
    give_back_memory()


def _is_unshared(training: rules.Trained) -> bool:
    """Tell whether nothing else refers to a training's model. A user's learner may keep it."""
    unshared = training._replace(model=np.empty(0, np.float32))
    is_only_here = sys.getrefcount(training.model) == sys.getrefcount(unshared.model)
    return is_only_here and training.model.flags.owndata and training.model.flags.writeable


def _mixing_row(peers: Sequence[int], shares: Sequence[float] | None) -> dict[int, float]:
    """Return what each peer counts in a mean by these `shares`, or in an equal one."""
    shares = shares or [1.0] * len(peers)
    total = sum(shares)
    return {j: share / total for j, share in zip(peers, shares, strict=True)}


class LocalWork:
    """Peer `index` at w_0. From `train` to `Mix`, its `state` has w^{t-1} as `model` and w^{t-1/2}
    as `own`. `initial` [e] replaces the learner's w_0."""

    def __init__(
        self,
        plan: Plan,
        index: int,
        matcher: Matcher,
        learner: Learner,
        *,
        finisher: Finisher = PLAIN,
        initial: Vector | None = None,
    ) -> None:
        self.plan, self.index, self.matcher, self.learner = plan, index, matcher, learner
        self.finisher = finisher
        self.initial = learner.initial() if initial is None else initial
        self.state = PeerState(0, self.initial, self.initial, {})
        self._trainable = learner.manifest.trainable
        self.bases = Bases(self.initial[: self._trainable], self.initial.size, plan.network.history)
        # What `Mix` adds to the mean. The outer step is made only then, and by blocks.
        self._outer_step: Callable[[slice], Vector | None] = lambda _: None
        self.packed: Packed | None = None
        """This round's own model, if the driver has packed it: that is then all that is kept."""
        self._rounding_error: tuple[np.float32, Steps] | None = None
        self.applied: dict[int, float] | None = None
        """The peer's row of the last round's mixing matrix; None if it took no weighted mean."""
        self.account: Account | None = None
        """What the peer tells the others after its last training, if its matcher seeks groups."""
        self.offers_model = True
        """False while the last training has diverged: the others then get nothing of it."""
        self._models: dict[int, Values] = {}
        self._as_sent: dict[int, Values] = {}  # those of them that were renamed, before that
        self._samples: Mapping[int, int] = {}
        app = app_in(learner)
        self._defence = plan.defence if app is None else app.defence
        # A robust rule judges whole models, so it gets no mixture of two means.
        self._shares_bodies = seeks_groups(matcher) and not self._defence.is_robust
        if runs_algorithm(matcher):
            self._check_algorithm()

    def saved(self) -> PeerState:
        """Return the state between two rounds, with those of matcher and learner."""
        return replace(
            self.state,
            matcher=self.matcher.state(),
            local=local_state(self.learner),
            algorithm=self.matcher.saved if runs_algorithm(self.matcher) else {},
        )

    def restore(self, saved: PeerState) -> None:
        """Go on from what was `saved`. Raises ValueError for that of another matcher or learner."""
        self.matcher.restore(saved.matcher)
        if runs_algorithm(self.matcher):
            self.matcher.resume(saved.algorithm)
        restore(self.learner, saved.local)
        self.state = PeerState(
            saved.t, saved.model, saved.own, {}, previous=saved.previous, personal=saved.personal
        )
        if saved.packed is not None and saved.packed[:_MARK].tobytes() == self._mark_of_initial:
            self.state.packed = saved.packed

    def _rest(self) -> None:
        """Move the state's vectors out of memory, if they are large."""
        state, packed, self.packed = self.state, self.packed, None
        if not is_idle_on_disk(state.model.nbytes):
            return
        is_same = state.own is state.model
        state.model = set_aside(state.model)
        state.own = state.model if is_same or packed is not None else set_aside(state.own)
        if packed is not None:
            state.packed = np.frombuffer(self._mark_of_initial + packed.content, np.uint8)
        _shrink()

    @cached_property
    def _mark_of_initial(self) -> bytes:
        """A packed model means nothing beside another w_0, which new code may bring."""
        return xxhash.xxh3_128_digest(np.ascontiguousarray(self.initial).data)

    def _own(self) -> Values:
        """Return the last model [e] that this peer has trained itself."""
        if (packed := self.state.packed) is None:
            return self.state.own
        return changed(
            packed[_MARK:].data, None, self.initial[: self._trainable], self.initial.size
        )

    def reopen(self) -> None:
        """Drop what the final steps have made, so that the rounds can go on."""
        self.finisher.reopen(self.learner)
        if not self.plan.has_personal_model:
            self.state.personal = None

    def advance(self, program: Program, answer: object = None) -> Any:
        """Resume a program, and return its next request that the driver must answer."""
        while True:
            request, answer = resume(program, answer), None
            match request:
                case Judge(_, arrived):
                    models = [*map(self._model_of, (self.index, *arrived))]
                    judges = arrived and self._holds_out
                    answer = self.learner.held_losses(models) if judges else []
                case Mix(t, choice):
                    self._mix(t, choice)
                    self._rest()
                case MixMessages(t, received):
                    answer = self._mix_messages(t, received)
                    self._rest()
                case Take(t, mean):
                    answer = self._take(t, mean)
                    self._rest()
                case Borrow(errors, folds):
                    answer = self.finisher.borrowed(self.learner, errors, folds)
                case Conclude(mean):
                    answer = self.finisher.overall(self.learner, self.matcher.bag, mean)
                case Personalise(t, anew):
                    last = None if anew else self.state.personal
                    self.state.personal = rules.personal_model(
                        self.plan,
                        last,
                        self.state.model,
                        partial(self._fit_near, t),
                        self.learner.manifest,
                    )
                case Finish(step):
                    made = step(self.learner, self.state.exported)
                    if made is not self.state.exported:
                        self.state.personal = set_aside(made)
                case Adopt():
                    answer = self.adopt(request)
                case _:
                    return request

    def adopt(self, request: Adopt) -> int:
        """Go on from the most suitable model, and return whose it is."""
        t, others, or_own = request
        plan, state = self.plan, self.state
        compares_several = adoption.compares_several(plan)
        # Beside untrained personal tensors, w_0 may have less loss than a sound model.
        if compares_several and not self.learner.manifest.personal:
            or_own |= len(others) < adoption.LEAST_COMPARED
        found = {self.index: state.model, **others} if or_own else others
        losses = partial(self._train_losses, t)
        if compares_several:
            # A choice by losses is not covered by epsilon.
            allowed = None if plan.privacy.enabled else losses
            apart = self.matcher.apart if seeks_groups(self.matcher) else ()
            chosen = adoption.most_suitable(found, self.index, self.matcher.bag, allowed, apart)
            state.model = self.finisher.adopted(self.learner, found[chosen])
            if not state.t:  # or a training that diverges would send w_0 to trained peers
                state.own = state.model
        else:
            chosen = rules.choose_catch_up_model(plan, self.index, t, found, losses)
            state.model = found[chosen]
        state.previous = None
        if seeks_groups(self.matcher):
            self.matcher.search_next()
        return chosen

    def train(self, t: int, first: Vector | None = None) -> tuple[rules.Divergence, Rounded | None]:
        """Train by `rules.train`. Return the answer to `Train`, and w^{t-1/2} if quantised."""
        plan, state = self.plan, self.state
        done = rules.train(
            partial(self._fit, t), state.model, self._own, plan, self.learner.manifest, first=first
        )
        divergence = rules.Divergence(done.diverged, done.went_back)
        self.offers_model = divergence.offers_model
        if seeks_groups(self.matcher):
            account = self.matcher.account(
                t, SiteDescriptions(self.learner, self.finisher, plan.seed, done.start, done.model)
            )
            self.account = account if self.offers_model else None
        state.model = set_aside(done.start)
        sent = self._rounded(t, done.start, done.model)
        state.packed = None
        error = rules.rounding_error(plan, t, done.model, sent)
        self._rounding_error = None if sent is None or error is None else (sent.delta, error)
        # New memory for a large vector costs more time than all of its arithmetic.
        is_spare = is_set_aside(state.model) and _is_unshared(done)
        state.own = done.model if sent is None else sent.vector(done.model if is_spare else None)
        began = done._replace(start=state.model, model=state.model)
        in_use = with_momentum_of(plan, self.learner)
        self._outer_step = partial(rules.outer_step, in_use, t, began, state.previous)
        state.previous = state.model if in_use.outer_momentum else None
        if is_set_aside(state.model):
            del done
            _shrink()
        return divergence, sent

    def start_of(self, t: int, model: Vector) -> Vector:
        """Return the vector [e] at which the training of a `model` [e] in round t begins."""
        share = relaxation(self.plan, t, self.learner)
        # Without a previous model, the peer's own last one has no part in this one.
        if self.state.previous is None or not share:
            return model
        return rules.against_drift(model, self._own(), self._trainable, share)

    def as_sent(self, t: int, before: Vector, model: Vector) -> tuple[Vector, Rounded | None]:
        """Return a `model` [e] made of `before` [e] as it is sent, and any integers of it."""
        made = self._rounded(t, before, model)
        return (model, None) if made is None else (made[:], made)

    def _rounded(self, t: int, before: Vector, model: Vector) -> Rounded | None:
        if not self.plan.quantisation:
            return None
        initial = self.initial[: self._trainable]
        return rules.rounded_for(
            self.plan,
            self.index,
            t,
            before=before,
            model=model,
            initial=initial,
            last_sent=self._own,
        )

    def pulled(
        self, t: int, models: Mapping[int, Values], samples: Mapping[int, int]
    ) -> PulledModels:
        """Return the answer to `Pull`, of the neighbours' models [e] and numbers of samples."""
        self._models, self._samples = {self.index: self._own_for_mixing(), **models}, samples
        losses = partial(self._train_losses, t)
        can_validate = self.finisher.validates(self.learner)
        validates = can_validate and self.plan.validation(self.learner.samples)
        held = self.learner.held_losses if self._holds_out or validates else losses
        model: Callable[[int], Vector] = self._model_of
        if seeks_groups(self.matcher):
            self._rename(self.matcher.renamings, {self.index, *self.matcher.bag})
            mixer = self._mean_of if self._shares_bodies else None
            head = [] if self._head == [slice(None)] else self._head
            is_ours = not has_own_measure(self.learner)
            reads = not is_ours and self.plan.training.statistics == "average"
            contrast = partial(self._contrast, t)
            model = Networks(
                self._models.__getitem__, self._trainable, mixer, contrast, head, reads, is_ours,
                self.initial, {**samples, self.index: self.learner.samples}, self._mean_as_sent,
            )  # fmt: skip
        return PulledModels([*models], [], model, losses, held)

    def _rename(self, renamings: Mapping[int, Mapping[int, int]], group: Collection[int]) -> None:
        """Put the heads of the pulled models that have `renamings` into this site's order. Rows
        without a counterpart are those of its own `group`."""
        self._as_sent = {j: model for j, model in self._models.items() if j in renamings}
        if not self._as_sent or (classes := self._classes) < 2:
            return
        mates = [model for j, model in self._models.items() if j in group]
        own_head = [np.mean([model[part] for model in mates], axis=0) for part in self._head]
        for j, model in self._as_sent.items():
            self._models[j] = renamed(vector_of(model), self._head, classes, renamings[j], own_head)

    def _mean_as_sent(self, peers: Sequence[int]) -> Vector:
        return self._mean_of(peers, peers, models=self._as_sent)

    def _own_for_mixing(self) -> Values:
        """Return w^{t-1/2} [e]. Of a large one that is packed, only the integers stay in memory."""
        state = self.state
        if self.packed is None or not is_set_aside(self.initial):
            return state.own
        state.model = self.initial if state.model is state.own else state.model
        state.own = self.initial
        _shrink()
        return self.bases.opened(self.packed)

    def messages(self) -> dict[int, Arrays]:
        """Return what an algorithm sends in this round, by receiver, once `train` has run."""
        assert runs_algorithm(self.matcher)
        messages = self.matcher.messages(self.plan, self.learner, self.state.model, self.state.own)
        return messages if self.offers_model else {}

    def _mix_messages(self, t: int, received: Mapping[int, Arrays]) -> bool:
        assert runs_algorithm(self.matcher)
        state, mixed = self.state, self.matcher.mix(self.plan, received)
        state.t, state.model, self.applied = t, state.own, mixed.weights
        if mixed.model is not None:
            state.model = with_own_statistics(mixed.model, state.own, self._trainable)
        return mixed.diverged

    def _check_algorithm(self) -> None:
        """Raise UserError for what only the learner shows that an algorithm would not keep."""
        method = self.plan.method
        if self._defence.enabled:
            raise UserError(f"the algorithm {method} cannot keep the robust rule of this app")
        if self.initial.size > self._trainable and self.plan.training.statistics != "local":
            raise UserError(
                f"training.statistics: the algorithm {method} mixes trained weights only, and this "
                "model also has buffers, such as BatchNorm's running statistics",
                'set training.statistics = "local", so that each peer keeps its own',
            )

    def consulted(self, summaries: Mapping[int, Experience]) -> list[Experience]:
        """Return the answer to `Consult`, of the others' summaries."""
        every = {**summaries, self.index: self.finisher.experience(self.learner)}
        return [every[j] for j in sorted(every)]

    def part(self, of: Of) -> Part:
        """Return what this peer gives to an `AddUp`."""
        if of is Of.NETWORKS:
            weight = self.learner.samples if self.plan.matching.weighting == "samples" else 1
            values = self.state.own if self.offers_model else None
            return Part((self.initial.size,), values, weight, self.learner.manifest)
        return self.finisher.part(self.learner, self.matcher.bag, of)

    def _take(self, t: int, mean: Mean | None) -> bool:
        state = self.state
        state.t, state.model = t, state.own
        if mean is None or not is_sound(mean.values, self.plan.network.norm_limit, self._trainable):
            return False
        state.model = mean.values
        if self.plan.training.statistics == "local":
            state.model = with_own_statistics(mean.values.copy(), state.own, self._trainable)
        return True

    def _mix(self, t: int, choice: Choice) -> None:
        plan, state = self.plan, self.state
        neighbours, weights, take_over = choice
        take_over &= not self._defence.is_robust
        own = partial(vector_of, self._models.get(self.index, state.own))
        shares = None
        if weights is not None:
            shares = [weights[j] for j in (rules.OWN_WEIGHT, *neighbours)]
        elif plan.matching.weighting == "samples":
            shares = [self.learner.samples, *(self._samples[j] for j in neighbours)]
        self.applied = None
        if take_over:
            mixed, state.previous = self._model_of(neighbours[0]), None
            self.applied = {neighbours[0]: 1.0}
        elif self._shares_bodies and seeks_groups(self.matcher):
            bag = {self.index, *self.matcher.heads}
            peers, damping = [self.index, *neighbours], self.matcher.damping
            mixed = self._mean_of(peers, bag, damping)
            self.applied = _mixing_row(peers, [*map(self._weights(damping).__getitem__, peers)])
        else:
            chosen = [*map(self._model_of, neighbours)]
            mixed = defence.aggregate(self._defence, own(), state.model, chosen, shares)
            if not self._defence.is_robust:
                self.applied = _mixing_row([self.index, *neighbours], shares)
        if plan.training.statistics == "local":
            mixed = with_own_statistics(mixed, own(), self._trainable)
        self._models.clear()
        self._as_sent = {}
        state.t, state.model = t, mixed if take_over else self._moved_on(mixed)
        self._outer_step, self._rounding_error = lambda _: None, None

    def _moved_on(self, mean: Vector) -> Vector:
        """Return a `mean` [e] with the outer step and the rounding error of this round."""
        if self._outer_step(slice(0)) is None and self._rounding_error is None:
            return mean
        # A robust rule may return one of the models themselves.
        model = mean if self._shares_bodies else mean.copy()
        for block in blocks(self._trainable):
            if (step := self._outer_step(block)) is not None:
                model[block] += step
            if self._rounding_error is not None:
                delta, error = self._rounding_error
                model[block] += error[block] * (delta * rules.ERROR_UNIT)
        return model

    def _mean_of(
        self,
        peers: Sequence[int],
        bag: Collection[int],
        damping: Mapping[int, float] | None = None,
        models: Mapping[int, Values] | None = None,
    ) -> Vector:
        """Return the mean [e] of these peers' models, with the head of those in the `bag`.
        `damping` has factors for some peers' weights. The `models` are the round's by default."""
        models = models or self._models
        weights = self._weights(damping or {})
        is_uniform = self.plan.matching.weighting != "samples" and not damping

        def mean(of: Sequence[int], part: slice | None = None) -> Vector:
            first, *others = (models[j][part] if part else models[j] for j in of)
            return average(first, others, None if is_uniform else [weights[j] for j in of])

        mixed = mean(peers)
        members = [j for j in peers if j in bag]
        if len(members) < len(peers):
            for part in self._head:
                mixed[part] = mean(members or [self.index], part)
        return mixed

    def _weights(self, damping: Mapping[int, float]) -> dict[int, float]:
        """Return what each of the round's models counts in `_mean_of`."""
        samples = {**self._samples, self.index: self.learner.samples}
        by_samples = self.plan.matching.weighting == "samples"
        counts = bounded([*samples.values()]) if by_samples else [1.0] * len(samples)
        return {j: count * damping.get(j, 1.0) for j, count in zip(samples, counts, strict=True)}

    def _model_of(self, j: int) -> Vector:
        return vector_of(self._models[j])

    @cached_property
    def _head(self) -> list[slice]:
        return self.finisher.head(self.learner)

    @cached_property
    def _classes(self) -> int:
        return self.finisher.classes(self.learner)

    @property
    def _holds_out(self) -> bool:
        return bool(self.plan.held_out(self.learner.samples))

    def _train_losses(self, t: int, models: list[Vector]) -> list[float]:
        return self.learner.train_losses(models, t)

    def _contrast(self, t: int, model: Vector, rival: Vector, held: bool) -> Contrast:
        return contrast_of(self.learner, model, rival, t, held=held)

    def _fit(self, t: int, model: Vector) -> Vector:
        model = self.start_of(t, model)
        model = model_to_train(self.plan, t, self.learner, model, self.initial)
        return self.learner.fit(model, t)

    def _fit_near(self, t: int, model: Vector, anchor: Vector) -> Vector:
        return proximal(self.learner).fit_near(model, anchor, t)
