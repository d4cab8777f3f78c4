"""How a peer gets the exact w_0 of another peer that has the same module.

One seed gives slightly different weights on different processors and with different versions of
torch. A member sends only the remainders of its weights modulo `STEP`. The receiver takes the
leading digits from its own weights, which gives the member's if none is off by `TOLERANCE` or more.
A digest tells whether that has worked. So whoever has another module is not sent the weights.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace
from typing import Final

import numpy as np

from peer.learning.learner import Learner, LocalState, Manifest, Vector, frozen_tensors, local_state

STEP: Final = 2.0**-12
"""A power of two, so that float32 holds every remainder exactly."""
TOLERANCE: Final = STEP / 2
"""[choice] Processors differ by about 3e-8, and by 1e-6 after an orthogonal initialisation."""
_MOST_FROZEN: Final = 1 << 22
"""[choice] More frozen values than this come from a file, and must be equal in every bit."""
_DIGEST: Final = 32
"""Bytes of each of the two digests before the remainders: of the frozen tensors, and of all."""


@dataclass(frozen=True)
class InitialModel:
    """A module before training: w_0 as `vector` [e], its `local` tensors, and the values [f] of
    its `frozen` ones, unless those are many."""

    manifest: Manifest
    vector: Vector
    local: LocalState
    frozen: Vector

    @classmethod
    def of(cls, learner: Learner) -> InitialModel:
        """Return that of a learner that has not been used."""
        manifest = learner.manifest
        state = local_state(learner)
        local = {name: state[name] for name in manifest.local}
        frozen = np.empty(0, np.float32)
        if (layout := Manifest(manifest.frozen)).size <= _MOST_FROZEN:
            frozen = layout.flatten(frozen_tensors(learner))
        return cls(manifest, learner.initial(), local, frozen)

    def digest(self) -> str:
        """Return the digest by which the peers tell that they have the same model."""
        return self.manifest.digest(self.vector, self.local)

    @property
    def sent_bytes(self) -> int:
        """The length of its `last_digits`."""
        return 2 * _DIGEST + 4 * (self.vector.size + self.frozen.size)

    def last_digits(self) -> bytes:
        """Return what another peer needs to make its own model this one."""
        values = np.concatenate([self.vector, self.frozen]).astype(np.float64)
        values[~np.isfinite(values)] = 0  # a mask may hold infinities
        remainders = values - STEP * np.rint(values / STEP)
        frozen_digest = self.manifest.frozen_digest.encode().ljust(_DIGEST)
        return frozen_digest + self._checksum() + remainders.astype("<f4").tobytes()

    def with_last_digits(self, sent: bytes) -> InitialModel | None:
        """Return the model whose `last_digits` were sent; None unless it has this one's layout,
        and its values within the tolerance."""
        if len(sent) != self.sent_bytes:
            return None
        own = np.concatenate([self.vector, self.frozen])
        with np.errstate(all="ignore"):  # the bytes may be anything
            remainders = np.frombuffer(sent, "<f4", offset=2 * _DIGEST).astype(np.float64)
            values = (STEP * np.rint((own - remainders) / STEP) + remainders).astype(np.float32)
        # Arithmetic keeps neither the sign of a zero nor the bits of a NaN.
        values = np.where((values == own) | np.isnan(own), own, values)
        values.flags.writeable = False
        manifest = self.manifest
        if self.frozen.size:
            manifest = replace(manifest, frozen_digest=sent[:_DIGEST].decode("ascii", "replace"))
        size = self.vector.size
        theirs = InitialModel(manifest, values[:size], self.local, values[size:])
        return theirs if theirs._checksum() == sent[_DIGEST : 2 * _DIGEST] else None

    def _checksum(self) -> bytes:
        return hashlib.sha256(self.digest().encode() + self.frozen.astype("<f4").tobytes()).digest()
