"""How a plan says that panmesh finds the value of a key of [training].

A number is used as it stands. In its place, `"auto"` leaves the key open, and
`"auto from 0.005"` also gives the value that it starts from. In memory, such a key holds that
value, and `training.tailor` lists it. See `peer.rounds.race` for the rate, and
`peer.learning.training.tailoring` for the others.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

FITTED: Final = "auto"
_FITTED_FROM: Final = f"{FITTED} from "
FITTABLE: Final = ("lr", "steps", "batch", "prior")
"""In the order in which `training.tailor` lists them, on which a plan's digest depends."""

BATCH: Final = 32
STEPS: Final = range(12, 101)
"""[choice] A round is an epoch, within these numbers of steps. The cap bounds a round's time, and
costs about 2 % more errors at sites of 10,000 samples."""
FOR_ADAMW: Final = {"lr": 0.02, "lr_decay": 1.0, "weight_decay": 0.15}
"""[choice] Not for SGD, whose learning so much weight decay would stop. A race begins at this
rate."""
HIGHEST_OF_MUON: Final = 0.03
FOR_SGD: Final = {"lr": 0.003, "lr_decay": 0.97, "weight_decay": 0.01}
"""[choice] For SGD and for DP-SGD."""


def _usual_starts(optimiser: object) -> dict[str, Any]:
    """Return the values that a plain "auto" starts from."""
    rates = FOR_SGD if optimiser in ("sgd", None) else FOR_ADAMW
    if optimiser == "muon":
        rates = FOR_ADAMW | {"lr": HIGHEST_OF_MUON}
    return {"steps": STEPS[0], "batch": BATCH, "prior": None, **rates}


def from_words(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return a [training] table as it is held in memory. It is not validated."""
    usual = _usual_starts(given.get("optimiser"))
    starts = {}
    for key in FITTABLE:
        value = given.get(key)
        if isinstance(value, str) and value == FITTED:
            starts[key] = usual[key]
        elif isinstance(value, str) and value.startswith(_FITTED_FROM):
            starts[key] = value.removeprefix(_FITTED_FROM)
    if not starts:
        return {**given}
    return {**given, **starts, "tailor": given.get("tailor", [*starts])}  # a user's list decides


def in_words(training: Mapping[str, Any]) -> dict[str, Any]:
    """Return how a plan writes the fitted keys of a [training] table that is held in memory."""
    usual = _usual_starts(training["optimiser"])
    listed = training["tailor"]
    words: dict[str, Any] = {}
    for key in FITTABLE:
        if key in listed and training[key] == usual[key]:
            words[key] = FITTED
        elif key in listed and training[key] is not None:
            words[key] = f"{_FITTED_FROM}{training[key]}".lower()
    if tuple(words) != tuple(listed):  # as when a user has listed them in another order
        words["tailor"] = [*listed]
    return words
