"""Keeps samples that a device has trained on out of the held-out loaders of its later data.

A function that splits at random deals all samples anew once there is one more of them.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import numpy as np

from peer.compute.seeding import reseed, seeded
from peer.data.dataset.splits import Keys, Sides
from peer.data.sources.own_module.digests import digest_of
from peer.errors import UserError
from peer.learning.measured.parts import samples_of, with_only
from peer.learning.opaque.loaders import Loaders


def without_trained(loaders: Loaders, stored: Sides | None) -> tuple[Loaders, Sides]:
    """Return the loaders without held-out samples that the `stored` sides have only trained on, and
    the sides to store. Raises UserError if a loader has no others."""
    stored = stored or Sides(_keys_of(None), _keys_of(None))
    # A sample that was on both sides from the start is a mere repetition, or the user's choice.
    only_trained = np.setdiff1d(stored.train, stored.test)
    parts, held_out = {}, [stored.test]
    for side in ("validation", "test"):
        loader = getattr(loaders, side)
        keys = _keys_of(loader)
        is_new = ~np.isin(keys, only_trained)
        held_out.append(keys[is_new])
        if is_new.all():
            continue
        if not is_new.any():
            raise UserError(f"data: all {side} samples were trained on before", "give others")
        parts[side] = with_only(loader, np.flatnonzero(is_new).tolist())
    trained = np.union1d(stored.train, _keys_of(loaders.train))
    return loaders.changed(**parts), Sides(trained, np.unique(np.concatenate(held_out)))


def _keys_of(loader: Any) -> Keys:
    """Return a hash of each sample that can be read by its number."""
    digests = []
    with suppress(Exception), seeded(0):  # the user's functions will say what is wrong
        dataset, numbers = samples_of(loader)
        for number in numbers:
            reseed(0)  # an augmentation must not tell two readings of a sample apart
            digests.append(digest_of(dataset[number]))
        return np.frombuffer(b"".join(digests), np.uint64)
    return np.zeros(0, np.uint64)
