"""Personal tensors: those that a peer trains and keeps, and that never leave its device.

With the head this is FedPer (M. G. Arivazhagan et al., 2019), with normalisation layers FedBN
(X. Li et al., 2021). They are taken out of the vector of any learner, so no method knows of them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import Any, Protocol, cast, runtime_checkable

import numpy as np
import numpy.typing as npt

from peer.base.contrast import Contrast
from peer.base.names import MAX_SHOWN
from peer.base.norms import model_norm
from peer.errors import UserError
from peer.learning.learner import (
    Learner,
    LocalState,
    Manifest,
    Scores,
    Vector,
    WithOtherTests,
    WithOutputs,
    Wrapper,
    contrast_of,
    innermost,
    local_state,
    proximal,
    restore,
)
from peer.learning.training.budget import spent_by
from peer.plan import Plan
from peer.plan.catalog import HEAD, NORMALISATION


@runtime_checkable
class Grouped(Protocol):
    """A learner that knows what the words of training.personal stand for."""

    def groups(self) -> Mapping[str, Sequence[str]]:
        """Return the names of tensors by word."""
        ...


def with_personal(learner: Learner, plan: Plan) -> Learner:
    """Return an unused learner without the plan's personal tensors in its vector.

    Raises UserError when a pattern names nothing, or nothing trained is left to share.
    """
    manifest = learner.manifest
    if not plan.training.personal or manifest.personal:
        return learner
    whole = innermost(learner)
    groups = dict(whole.groups()) if isinstance(whole, Grouped) else {}
    names = [*(entry.name for entry in manifest.entries), *manifest.local]
    frozen = [entry.name for entry in manifest.frozen]
    patterns = plan.training.personal
    chosen = {name for pattern in patterns for name in _named(pattern, names, frozen, groups)}
    trained = {entry.name for entry in manifest.entries if entry.trainable}
    if trained <= chosen:
        raise UserError(
            "training.personal leaves no trained tensor to share",
            'name fewer tensors; to train alone, take method = "local"',
        )
    head = trained.intersection(groups.get(HEAD, ()))
    has_own_head = bool(head) and head <= chosen
    return PartlyPersonal(learner, chosen, plan.network.norm_limit, has_own_head=has_own_head)


def _named(
    pattern: str, names: Sequence[str], frozen: Sequence[str], groups: Mapping[str, Sequence[str]]
) -> list[str]:
    """Return the tensors of a pattern: by their names or their layers', or else by a word."""
    every = [*names, *frozen]
    found = [n for n in every if fnmatchcase(n, pattern) or fnmatchcase(n, f"{pattern}.*")]
    found = found or [*groups.get(pattern.replace("normalization", NORMALISATION), ())]
    if usable := [name for name in found if name in names]:
        return usable
    if set(found).intersection(frozen):
        raise UserError(
            f"training.personal: {pattern!r} names frozen tensors only",
            "leave it out: they never travel",
        )
    if pattern == HEAD and groups and HEAD not in groups:
        raise UserError(
            "training.personal: only your own code knows which layer is the head",
            f"name that layer, such as {names[-1].rpartition('.')[0] or names[-1]}",
        )
    shown = [*names] if len(names) <= MAX_SHOWN else [*names[:4], "...", *names[4 - MAX_SHOWN :]]
    words = [word for word, own in groups.items() if set(own).intersection(names)]
    raise UserError(
        f"training.personal: {pattern!r} names no tensor of the model",
        f"there are {', '.join(shown)}" + (f"; or write {' or '.join(words)}" if words else ""),
    )


class PartlyPersonal(Wrapper):
    """A `Learner` whose vector is the shared part of that of the learner `whole`.

    The tensors `names` are local state: every model is trained and judged with this peer's own.
    `has_own_head`: the last layer is among them, so that other peers may have other classes.
    """

    def __init__(
        self,
        whole: Learner,
        names: Collection[str],
        norm_limit: float = np.inf,
        *,
        has_own_head: bool = False,
    ) -> None:
        self.whole, self.has_own_head, self._norm_limit = whole, has_own_head, norm_limit
        layout = whole.manifest
        self._personal = Manifest(tuple(e for e in layout.entries if e.name in names))
        self._shared = replace(
            layout,
            entries=tuple(entry for entry in layout.entries if entry.name not in names),
            local=tuple(name for name in layout.local if name not in names),
            personal=tuple(sorted(names)),
        )
        self._initial, self._values = self._parted(whole.initial())
        self._initial.flags.writeable = False
        self._began = 0, self._values  # the round of the last training, and what it began with

    @property
    def manifest(self) -> Manifest:
        """The layout of the shared part."""
        return self._shared

    @property
    def epsilon(self) -> float | None:
        """What is spent of epsilon. Personal tensors get noise, too: the shared gradients depend on
        them."""
        return spent_by(self.whole)

    def initial(self) -> Vector:
        """Return w_0 [e]."""
        return self._initial

    def joined(self, model: Vector) -> Vector:
        """Return the vector of `whole`: of the shared `model` [e], and this peer's own tensors."""
        shared, personal = self.manifest.unflatten(model), self._personal.unflatten(self._values)
        return self.whole.manifest.flatten(shared | personal)

    def fit(self, model: Vector, t: int) -> Vector:
        """Train `model` [e] together with the personal tensors, and return its shared part [e].

        If that diverges, it is all NaN, and the personal tensors are those of the round's start.
        """
        self._begin(t)
        return self.kept(self.whole.fit(self.joined(model), t))

    def fit_near(self, model: Vector, anchor: Vector, t: int) -> Vector:
        """Do what `fit` does, near `anchor` [e] and the personal tensors of the round's start.

        [choice] Its personal tensors replace those of the round's `fit`: its model is the exported
        one. Raises UserError when `whole` has no proximal term.
        """
        self._begin(t)
        return self.kept(proximal(self.whole).fit_near(self.joined(model), self.joined(anchor), t))

    def _begin(self, t: int) -> None:
        if self._began[0] != t:
            self._began = t, self._values
        self._values = self._began[1]

    def kept(self, trained: Vector) -> Vector:
        """Keep the personal part of a vector of `whole`, and return its shared part [e].

        [choice] If any of it diverged, all of it has.
        """
        if not model_norm(trained, self.whole.manifest.trainable) <= self._norm_limit:
            return np.full(self.manifest.size, np.nan, dtype=np.float32)
        shared, self._values = self._parted(trained)
        return shared

    def _parted(self, vector: Vector) -> tuple[Vector, Vector]:
        tensors = self.whole.manifest.unflatten(vector)
        return self.manifest.flatten(tensors), self._personal.flatten(tensors)

    def local_state(self) -> LocalState:
        """Return a copy of the personal tensors, and the state of `whole`."""
        return local_state(self.whole) | self._personal.unflatten(self._values.copy())

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        values, own = self._personal.flatten(state), {e.name for e in self._personal.entries}
        restore(self.whole, {name: value for name, value in state.items() if name not in own})
        self._values, self._began = values, (0, values)

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return F_i of each model [e]."""
        # One at a time: each joined model is a copy.
        return [self.whole.train_losses([self.joined(model)], t)[0] for model in models]

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return the loss of each model [e] on the samples held out."""
        return [self.whole.held_losses([self.joined(model)])[0] for model in models]

    def contrast(self, model: Vector, rival: Vector, t: int, *, held: bool) -> Contrast:
        """See `peer.learning.learner.contrast_of`."""
        return contrast_of(self.whole, self.joined(model), self.joined(rival), t, held=held)

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the peer's own test set."""
        return self.whole.evaluate(self.joined(model))

    def validation_scores(self, model: Vector) -> Scores | None:
        """See `Wrapper`."""
        return super().validation_scores(self.joined(model))

    def evaluate_on(self, model: Vector, x: npt.NDArray[Any], y: npt.NDArray[Any]) -> Scores:
        """Return the scores of `model` [e] on inputs [m, *shape] with labels [m, ...]."""
        return cast(WithOtherTests, self.whole).evaluate_on(self.joined(model), x, y)

    def predict(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the prediction [m] of each input [m, ...]."""
        return self.whole.predict(self.joined(model), inputs)

    def outputs(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the raw outputs [m, k] of inputs [m, ...]."""
        return cast(WithOutputs, self.whole).outputs(self.joined(model), inputs)
