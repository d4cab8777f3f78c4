"""How a plan says that each peer fits a key of [training] to its own module and samples.

A number is used as it stands. In its place, `"auto"` lets a peer fit the key, and
`"auto from 0.005"` also gives the value that it starts from. In memory, such a key holds that
value, and `training.tailor` lists it. See `peer.learning.training.tailoring`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

FITTED: Final = "auto"
_FITTED_FROM: Final = f"{FITTED} from "
DECAY: Final = "weight_decay"
FITTABLE: Final = ("lr", "steps", "batch", "prior", DECAY)
"""In the order in which `training.tailor` lists them, on which a plan's digest depends."""

BATCH: Final = 32
STEPS: Final = range(12, 101)
"""[choice] A round is an epoch, within these numbers of steps. The cap bounds a round's time, and
costs about 2 % more errors at sites of 10,000 samples."""
FOR_ADAMW: Final = {"lr": 0.02, "lr_decay": 1.0, DECAY: 0.15}
"""[choice] For AdamW only: under SGD, so much weight decay would stop the learning. They suit a
small site, whose samples fill no more than the shortest round."""
FOR_SGD: Final = {"lr": 0.003, "lr_decay": 0.97, DECAY: 0.01}
"""[choice] For SGD and for DP-SGD."""


def _usual_starts(optimiser: object) -> dict[str, Any]:
    """Return the values that a plain "auto" starts from."""
    rates = FOR_ADAMW if optimiser == "adamw" else FOR_SGD
    return {"steps": STEPS[0], "batch": BATCH, "prior": None, **rates}


def fitted_from(start: object) -> str:
    """Return the value of a key that each peer fits, beginning at `start`."""
    return f"{_FITTED_FROM}{start}".lower()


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
    # A list of the user's own decides. It need not name the decay, which goes with any other key.
    listed = given.get("tailor", [*starts])
    if isinstance(listed, list | tuple) and listed and DECAY in starts and DECAY not in listed:
        listed = [*listed, DECAY]
    return {**given, **starts, "tailor": listed}


def in_words(training: Mapping[str, Any]) -> dict[str, Any]:
    """Return how a plan writes the fitted keys of a [training] table that is held in memory."""
    usual = _usual_starts(training["optimiser"])
    listed = training["tailor"]
    words: dict[str, Any] = {}
    for key in FITTABLE:
        if key in listed and training[key] == usual[key]:
            words[key] = FITTED
        elif key in listed and training[key] is not None:
            words[key] = fitted_from(training[key])
    if tuple(words) != tuple(listed):  # as when a user has listed them in another order
        words["tailor"] = [*listed]
    return words
