"""A blend: the weighted mean of the scores of several models, as one model with named tensors."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple, Self

import numpy as np
from pydantic import BaseModel

from peer.data.dataset.dataset import Array
from peer.data.encoding.own import WIDEST, OwnEncoding
from peer.learning.blend.bounds import Bounds
from peer.learning.blend.candidates import CANDIDATES, NetworkCandidate, is_own_estimator
from peer.learning.blend.estimator import Estimator, scores_of, stored_estimators
from peer.learning.blend.margins import Margins
from peer.learning.blend.network_cost import SingleNetwork
from peer.learning.blend.networks import Networks
from peer.learning.ending.network import Network
from peer.learning.learner import FINAL, LocalState
from peer.learning.training.tasks import CLASSIFICATION
from peer.metrics.groups import Grouping, Place

PREFIX = f"{FINAL}blend/"
_SHARE = "share"
_OWN = f"{PREFIX}own.encoding"
_GROUPING = f"{PREFIX}groups.grouping"
_PLACE = f"{PREFIX}groups.place"
COMMON = f"{PREFIX}common."
SINGLE = f"{PREFIX}single.network"
LEAST = f"{PREFIX}least.score"
MOST = f"{PREFIX}most.score"
INTERVAL = f"{PREFIX}interval."
MARGINS = f"{INTERVAL}margins"
LEAST_PROBABLE = 1e-30
"""A blend's logits are the logarithms of its probabilities, which trees can make 0."""

Part = Network | Estimator | None
"""None is the network whose vector the peer exports: it is not stored twice."""
NetworksOf = Callable[[OwnEncoding | None], Networks]
"""Returns the networks that take the inputs of an own encoding; for None, the federation's."""


class Inputs(NamedTuple):
    """Samples as the federation encodes them [m, ...], and as the site does [m, width]."""

    shared: Array
    own: Array


def encoding_of(name: str, own: OwnEncoding | None) -> OwnEncoding | None:
    """Return `own` if the candidate `name` takes its inputs, and None if the federation's."""
    if own is None or not CANDIDATES[name].is_own:
        return None
    return own if is_own_estimator(name) or own.has_network else None


@dataclass(frozen=True)
class Blend:
    """The `parts` by name, and their positive `weights`, which sum to 1.

    `own` is the site's encoding, if a part takes its inputs. No score of a regression is below
    `least` or above `most`, and its `margins` are in the scale of its scores. `groups` is what the
    common models had found when it was made, and `common_linear` is their linear one. That is kept
    for its coefficients, and has no part in the scores. `single` describes the exported network,
    where that is the best single one. It need not be among the parts.
    """

    weights: Mapping[str, float]
    parts: Mapping[str, Part]
    own: OwnEncoding | None = None
    least: float | None = None
    most: float | None = None
    margins: Margins | None = None
    groups: tuple[Grouping, Place] | None = None
    common_linear: Estimator | None = None
    single: SingleNetwork | None = None

    @property
    def is_bare(self) -> bool:
        """Whether it adds nothing to the exported network."""
        additions = (self.least, self.most, self.margins, self.groups)
        return [*self.parts.values()] == [None] and all(added is None for added in additions)

    def scores(
        self,
        x: Inputs,
        networks: NetworksOf,
        exported: Network,
        *,
        classifies: bool,
        known: Mapping[str, Array] | None = None,
    ) -> Array:
        """Return probabilities, or standardised numbers, [m, k]. `exported` is the part None.
        `known` has the raw outputs of the networks that need not run again, by name."""
        mean = np.zeros(())
        for name, part in self.parts.items():
            own = encoding_of(name, self.own)
            inputs = x.shared if own is None else x.own
            if part is None or isinstance(part, Network):
                outputs = (known or {}).get(name)
                if outputs is None:
                    outputs = networks(own).outputs(part or exported, inputs)
                scores = np.nan_to_num(outputs.astype(np.float64), posinf=0.0, neginf=0.0)
                scores = CLASSIFICATION.scores(scores) if classifies else scores
            else:
                scores = scores_of(part, inputs)
            scores = scores if own is None else own.in_shared_scale(scores)
            mean = mean + self.weights[name] * scores
        return mean.clip(*Bounds(self.least, self.most).ends)

    def tensors(self, networks: NetworksOf) -> LocalState:
        """Return all tensors by name: final/blend/PART.share and final/blend/PART/TENSOR, and
        `own` as the bytes of its JSON."""
        found = {} if self.own is None else {_OWN: as_tensor(self.own)}
        if self.single is not None:
            found[SINGLE] = as_tensor(self.single)
            if self.is_bare:
                return found
        for name, bound in ((LEAST, self.least), (MOST, self.most)):
            if bound is not None:
                found[name] = np.array([bound])
        if self.margins is not None:
            found |= under(INTERVAL, self.margins.tensors())
        if self.groups is not None:
            found |= zip((_GROUPING, _PLACE), map(as_tensor, self.groups), strict=True)
        if self.common_linear is not None:
            found |= under(COMMON, self.common_linear._asdict())
        for name, part in self.parts.items():
            tensors: LocalState = {}
            if isinstance(part, Network):
                tensors = part.tensors(networks(encoding_of(name, self.own)).learner.manifest)
            elif part is not None:
                tensors = part._asdict()
            found[f"{PREFIX}{name}.{_SHARE}"] = np.array([self.weights[name]])
            found |= under(f"{PREFIX}{name}/", tensors)
        return found

    @classmethod
    def of(
        cls, tensors: LocalState, networks: NetworksOf, shape: tuple[int, ...], k: int
    ) -> Self | None:
        """Return the blend among a model's tensors, None if there is none. Raises ValueError unless
        it fits the networks, the federation's inputs of `shape` and k outputs."""
        stored = within(PREFIX, tensors)
        if not stored:
            return None
        single = single_in(tensors)
        if single is not None and len(stored) == 1:
            return cls({single.candidate: 1.0}, {single.candidate: None}, single=single)
        weights = shares_of(tensors)
        own = own_encoding_in(tensors)
        if min(weights.values(), default=0) <= 0 or not np.isclose(sum(weights.values()), 1):
            raise ValueError("the weights of an ensemble are positive, and sum to 1")
        if own is not None and not (0 < own.width <= WIDEST and shape == (own.shared_width,)):
            raise ValueError("an own encoding of another shape")
        parts: dict[str, Part] = {}
        for name in weights:
            arrays = within(f"{name}/", stored)
            entry = CANDIDATES[name]
            apart = encoding_of(name, own)
            if isinstance(entry, NetworkCandidate):
                manifest = networks(apart).learner.manifest
                parts[name] = Network.of(arrays, manifest) if arrays or apart else None
                continue
            if len(shape) != 1:
                raise ValueError(f"the tensors of the part {name} are not those of one")
            parts[name] = estimator = stored_estimators().estimator_in(name, arrays)
            estimator.check(shape[0] if apart is None else apart.width, k)
        margins = Margins.of(within(INTERVAL, tensors), shape)
        linear = None
        if within(COMMON, tensors):
            linear = stored_estimators().common_linear_in(tensors, shape[0], k)
        groups = groups_in(tensors)
        return cls(weights, parts, own, *bounds_in(tensors), margins, groups, linear, single)


def single_in(tensors: LocalState) -> SingleNetwork | None:
    """Return the record of the best single network among a model's tensors. Raises ValueError."""
    if SINGLE not in tensors:
        return None
    return SingleNetwork.model_validate_json(tensors[SINGLE].tobytes())


def groups_in(tensors: LocalState) -> tuple[Grouping, Place] | None:
    """Return the groups that the blend among a model's tensors knows, and its site's place; None if
    nobody has looked for any. Raises ValueError."""
    if _GROUPING not in tensors or _PLACE not in tensors:
        return None
    grouping = Grouping.model_validate_json(tensors[_GROUPING].tobytes())
    place = Place.model_validate_json(tensors[_PLACE].tobytes())
    count = len(grouping.groups)
    if len(place.errors) != count or (place.group is not None and place.group >= count):
        raise ValueError("a place among other groups")
    return grouping, place


def bounds_in(tensors: LocalState) -> Bounds:
    """Return the bounds of the blend among a model's tensors. Raises ValueError."""
    found = [float(tensors[name].item()) if name in tensors else None for name in (LEAST, MOST)]
    if not np.isfinite([bound or 0 for bound in found]).all():
        raise ValueError("a bound of the scores that is no number")
    return Bounds(*found)


def shares_of(tensors: LocalState) -> dict[str, float]:
    """Return the weights of the blend among a model's tensors, by part; none without a blend."""
    shares = {name: tensors.get(f"{PREFIX}{name}.{_SHARE}") for name in CANDIDATES}
    return {name: float(own.item()) for name, own in shares.items() if own is not None}


def own_encoding_in(tensors: LocalState) -> OwnEncoding | None:
    """Return the own encoding of the blend among a model's tensors. Raises ValueError."""
    return OwnEncoding.model_validate_json(tensors[_OWN].tobytes()) if _OWN in tensors else None


def as_tensor(record: BaseModel) -> Array:
    """Return a record, such as an own encoding, as the bytes of its JSON."""
    return np.frombuffer(record.model_dump_json(exclude_defaults=True).encode(), np.uint8)


def under(prefix: str, tensors: LocalState) -> LocalState:
    """Return the tensors with a prefix before their names."""
    return {prefix + name: value for name, value in tensors.items()}


def within(prefix: str, tensors: LocalState) -> LocalState:
    """Return the tensors whose names have the prefix, without it."""
    return {n.removeprefix(prefix): value for n, value in tensors.items() if n.startswith(prefix)}
