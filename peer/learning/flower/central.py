"""Calls an app's central evaluation on a peer's model, in a simulation."""

from __future__ import annotations

import builtins
import numbers
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import numpy as np
import xxhash

from peer.base.logs import warn_once
from peer.base.rng import Purpose, integer_seed
from peer.errors import UserError
from peer.learning.flower.replies import kept_metrics
from peer.learning.flower.running import app_errors, seeded
from peer.learning.flower.shelter import sheltered
from peer.learning.learner import LocalState

if TYPE_CHECKING:
    from peer.learning.flower.rehearsal.transcript import Central

_LONGEST_GAP = 10
"""[choice] A central evaluation may answer only in every so many rounds."""
_last_call: dict[tuple[Any, ...], dict[str, float]] = {}
"""The peers of a coordinator ask for the same model one after another."""


def central_metrics(
    central: Central, arrays: LocalState, *, is_last: bool, seed: int
) -> dict[str, float]:
    """Return the numbers that a central evaluation gives for some arrays; none if it fails.

    Where the round `is_last`, it may print, and is told the app's last round, or else an earlier
    one in which it answers. What it saves is thrown away, since it would take each peer's model for
    the global one.
    """
    rounds = [central.t]
    if is_last:
        rounds = [*range(central.last, max(0, central.last - _LONGEST_GAP), -1), 0]
    digests = [xxhash.xxh3_128_digest(np.ascontiguousarray(own).data) for own in arrays.values()]
    key = central.evaluate, *rounds, seed, *digests
    if key in _last_call:
        return dict(_last_call[key])
    found: dict[str, float] = {}
    try:
        with (
            seeded(integer_seed(seed, Purpose.LOSS_SAMPLES, t=rounds[0])),
            sheltered(is_silent=not is_last) as shelter,
            app_errors("the app's central evaluation has failed"),
        ):
            told = central.evaluate(rounds[0], arrays)
            shelter.divert(builtins, "print", lambda *_, **__: None)
            for t in rounds[1:]:
                told = told or central.evaluate(t, arrays)
        if isinstance(told, Mapping):
            numeric = {k: float(v) for k, v in told.items() if isinstance(v, numbers.Real)}
            found = kept_metrics(numeric)
    except UserError as error:
        warn_once(f"{error.message}; the run goes on without its scores")
    _last_call.clear()
    _last_call[key] = found
    return dict(found)
