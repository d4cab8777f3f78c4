"""A blend: the weighted mean of the scores of several models, as one model with named tensors."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from inspect import signature
from typing import NamedTuple, Self

import numpy as np

from peer.data.dataset.dataset import Array
from peer.learning.blend.alone import network_scores
from peer.learning.blend.candidates import CANDIDATES, NetworkCandidate
from peer.learning.blend.estimators import Estimator, scores_of
from peer.learning.learner import FINAL, LocalState, Manifest, Vector

PREFIX = f"{FINAL}blend/"
_SHARE = "share"
LEAST_PROBABLE = 1e-30
"""A blend's logits are the logarithms of its probabilities, which trees can make 0."""


class Network(NamedTuple):
    """A network's vector [e], and its integer tensors by name."""

    vector: Vector
    local: LocalState

    @classmethod
    def of(cls, tensors: LocalState, manifest: Manifest) -> Self:
        """Return the network of its `tensors`. Raises ValueError for those of another model."""
        return cls(
            manifest.flatten(tensors), {n: tensors[n] for n in manifest.local if n in tensors}
        )

    def tensors(self, manifest: Manifest) -> LocalState:
        """Return its tensors by name."""
        return manifest.unflatten(self.vector) | self.local


Part = Network | Estimator | None
"""None is the network whose vector the peer exports: it is not stored twice."""


@dataclass(frozen=True)
class Blend:
    """The `parts` by name, and their positive `weights`, which sum to 1."""

    weights: Mapping[str, float]
    parts: Mapping[str, Part]

    def outputs(
        self, x: Array, network: Callable[[Network | None], Array], *, classifies: bool
    ) -> Array:
        """Return logits, or standardised numbers, [m, k] of inputs x [m, ...]. `network` returns
        the outputs of a part that is one."""
        mean = np.zeros(())
        for name, part in self.parts.items():
            if part is None or isinstance(part, Network):
                scores = network_scores(network(part), classifies=classifies)
            else:
                scores = scores_of(part, x)
            mean = mean + self.weights[name] * scores
        return np.log(mean.clip(LEAST_PROBABLE)) if classifies else mean

    def tensors(self, manifest: Manifest) -> LocalState:
        """Return all tensors by name: final/blend/PART.share, and final/blend/PART/TENSOR."""
        found = {}
        for name, part in self.parts.items():
            own: LocalState = {}
            if part is not None:
                own = part.tensors(manifest) if isinstance(part, Network) else part._asdict()
            found[f"{PREFIX}{name}.{_SHARE}"] = np.array([self.weights[name]])
            found |= under(f"{PREFIX}{name}/", own)
        return found

    @classmethod
    def of(
        cls, tensors: LocalState, manifest: Manifest, shape: tuple[int, ...], k: int
    ) -> Self | None:
        """Return the blend among a model's tensors, None if there is none. Raises ValueError unless
        it fits the manifest, inputs of `shape` and k outputs."""
        stored = within(PREFIX, tensors)
        if not stored:
            return None
        weights = shares_of(tensors)
        if min(weights.values(), default=0) <= 0 or not np.isclose(sum(weights.values()), 1):
            raise ValueError("the weights of a blend are positive, and sum to 1")
        parts: dict[str, Part] = {}
        for name in weights:
            own, entry = within(f"{name}/", stored), CANDIDATES[name]
            if isinstance(entry, NetworkCandidate):
                parts[name] = Network.of(own, manifest) if own else None
            elif own.keys() != signature(entry.model).parameters.keys() or len(shape) != 1:
                raise ValueError(f"the tensors of the part {name} are not those of one")
            else:
                parts[name] = estimator = entry.model(**own)
                estimator.check(shape[0], k)
        return cls(weights, parts)


def shares_of(tensors: LocalState) -> dict[str, float]:
    """Return the weights of the blend among a model's tensors, by part; none without a blend."""
    shares = {name: tensors.get(f"{PREFIX}{name}.{_SHARE}") for name in CANDIDATES}
    return {name: float(own.item()) for name, own in shares.items() if own is not None}


def under(prefix: str, tensors: LocalState) -> LocalState:
    """Return the tensors with a prefix before their names."""
    return {prefix + name: value for name, value in tensors.items()}


def within(prefix: str, tensors: LocalState) -> LocalState:
    """Return the tensors whose names have the prefix, without it."""
    return {n.removeprefix(prefix): value for n, value in tensors.items() if n.startswith(prefix)}
