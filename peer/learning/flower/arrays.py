"""An app's arrays: which of them are averaged, and how they get their order and types back."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

import numpy as np

from peer.errors import UserError
from peer.learning.learner import STEP, Entry, LocalState, Manifest, Vector

LAYOUT = f"{STEP}flower.layout"
"""The tensor of a local state that has the `Layout`, so that an export needs no app."""
NEEDS_WEIGHTS = "peers average arrays of floats with fixed shapes; run such an app with Flower"
_STATISTICS = ("running_mean", "running_var", "moving_mean", "moving_variance")


class Slot(NamedTuple):
    """One array of the app's model. `is_statistic`: it is a running mean or variance."""

    name: str
    shape: tuple[int, ...]
    dtype: str
    is_statistic: bool


@dataclass(frozen=True)
class Layout:
    """The arrays in the app's order. Floats travel as float32; all others stay with their peer."""

    slots: tuple[Slot, ...]

    @classmethod
    def of(cls, arrays: LocalState) -> Layout:
        """Return the layout of the initial arrays. Raises UserError if they are no weights."""
        if not any(own.dtype.kind == "f" and own.size for own in arrays.values()):
            raise UserError(
                "the app's ServerApp sends no weights to average, as with trees or analytics",
                NEEDS_WEIGHTS,
            )
        for name, own in arrays.items():
            if own.dtype.kind not in "fiub" or own.dtype.itemsize > 8:
                raise UserError(f"the app's array {name!r} has the type {own.dtype}", NEEDS_WEIGHTS)
            if not np.isfinite(own).all():
                raise UserError(
                    f"the app's initial array {name!r} is not finite, so it cannot be averaged",
                    "leave a constant out of the arrays, in torch by persistent=False",
                )
        statistics = _statistics(arrays)
        slots = (Slot(n, own.shape, own.dtype.name, n in statistics) for n, own in arrays.items())
        return cls(tuple(slots))

    @classmethod
    def stored_in(cls, state: LocalState) -> Layout | None:
        """Return the layout in a local state; None if that is not of a Flower app."""
        if LAYOUT not in state:
            return None
        slots = (Slot(*fields) for fields in json.loads(state[LAYOUT].tobytes()))
        return cls(tuple(slot._replace(shape=tuple(slot.shape)) for slot in slots))

    @property
    def stored(self) -> LocalState:
        """The part of a local state that `stored_in` reads."""
        return {LAYOUT: np.frombuffer(json.dumps(self.slots).encode(), np.uint8)}

    @cached_property
    def manifest(self) -> Manifest:
        """The layout of the flat vector."""
        floats = [slot for slot in self.slots if slot.dtype.startswith("float")]
        others = [slot.name for slot in self.slots if not slot.dtype.startswith("float")]
        floats.sort(key=lambda slot: slot.is_statistic)
        entries = (Entry(slot.name, slot.shape, not slot.is_statistic) for slot in floats)
        return Manifest(tuple(entries), local=tuple(others))

    def arrays(self, model: Vector, local: Mapping[str, np.ndarray]) -> LocalState:
        """Return the app's arrays, of a `model` [e] and the `local` tensors that it lacks."""
        shared = Manifest(tuple(own for own in self.manifest.entries if own.name not in local))
        found = {**local, **shared.unflatten(model)}
        return {slot.name: found[slot.name].astype(slot.dtype, copy=False) for slot in self.slots}

    def matched(self, returned: LocalState, *, any_type: bool = False) -> LocalState:
        """Return the arrays of a reply in its order, by this layout's names. It may lack some, as
        when a client keeps its head. Raises UserError for other arrays."""
        hint = "let the ServerApp begin with the arrays that the ClientApp returns"
        if (names := self._names_of(returned)) is None:
            odd = min(returned.keys() ^ {slot.name for slot in self.slots})
            raise UserError(f"the app returns other arrays than it gets, such as {odd!r}", hint)
        slots = {slot.name: slot for slot in self.slots}
        found = dict(zip(names, returned.values(), strict=True))
        for name, own in found.items():
            slot = slots[name]
            is_same_kind = (own.dtype.kind == "f") == slot.dtype.startswith("float")
            if own.shape != slot.shape or not (is_same_kind or any_type):
                raise UserError(
                    f"the app gets its array {slot.name!r} as {slot.dtype}{[*slot.shape]}, and "
                    f"returns it as {own.dtype}{[*own.shape]}",
                    hint,
                )
        return found

    def _names_of(self, returned: LocalState) -> list[str] | None:
        """One side may hand over a list, and the other a state_dict. The arrays of a list that is
        too short are the first ones that have their shapes."""
        names = [slot.name for slot in self.slots]
        is_list = [*returned] == [str(place) for place in range(len(returned))]
        if not returned:
            return None
        if not is_list and returned.keys() <= set(names):
            return [*returned]
        if not (is_list or all(map(str.isdigit, names))):
            return None
        if len(returned) == len(names):
            return names
        left = iter(self.slots)
        found = [
            next((slot.name for slot in left if slot.shape == own.shape), "")
            for own in returned.values()
        ]
        return found if all(found) else None


def _statistics(arrays: LocalState) -> set[str]:
    """Return the names of BatchNorm's statistics. They would swamp the similarity of updates, and
    momentum could make a variance negative. In a list without names, their neighbours tell."""
    names = [*arrays]
    found = {name for name in names if name.endswith(_STATISTICS)}
    if not all(map(str.isdigit, names)):
        return found
    values = [*arrays.values()]
    for end in range(4, len(names) + 1):
        four = values[end - 4 : end]
        if four[0].ndim != 1 or any(own.shape != four[0].shape for own in four):
            continue
        has_counter = end < len(names) and not values[end].ndim and values[end].dtype.kind == "i"
        is_new = all((own == value).all() for own, value in zip(four, (1, 0, 0, 1), strict=True))
        if has_counter or is_new:
            found.update(names[end - 2 : end])
    return found
