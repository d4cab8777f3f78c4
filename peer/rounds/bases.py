"""What steady partners keep of each other's models, so that only a round's change has to travel.

A receiver names its base by a digest, and the sender uses it only if it still has that very model.
So nobody has to know what has arrived: a lost or repeated answer, or a restart, costs only bytes.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.errors import ProtocolError
from peer.network.wire.changes import Packed, change_of, changed
from peer.network.wire.fields import Buffer
from peer.network.wire.quantisation import Rounded
from peer.network.wire.vectors import Vector

LEAST_ROOM: Final = 16 << 20
ROOM_IN_MODELS: Final = 2
"""[choice] The others' bases may take so many bytes, or as many as so many models do."""

Base = Rounded | Packed
"""Packing takes time, so the others' bases are packed only where they would not fit otherwise."""


class Content(NamedTuple):
    """The bytes that a receiver gets, and the digest of their `base`; empty if they have none."""

    encoded: memoryview
    base: str = ""


class Bases:
    """A peer's own models of its last `history` rounds, and the last ones of its partners.

    All have `size` values, and are rounded around w_0, `initial` [trainable]. Threads may share it.
    """

    def __init__(self, initial: Vector, size: int, history: int) -> None:
        self._initial = initial
        self._size = size
        self._history = history
        self._own: dict[int, Packed] = {}  # by round
        self._open: dict[str, Rounded] = {}  # the last two of them, by digest
        self._contents: dict[tuple[str, str], Content] = {}  # by the digests of model and base
        self._theirs: dict[int, tuple[int, Base]] = {}  # by peer, with their rounds
        self._lock = threading.RLock()

    def publish(self, t: int, model: Rounded) -> Packed:
        """Keep the own model of round t, and return it as it is kept."""
        packed = Packed.of(model)
        with self._lock:
            self._open = dict([*self._open.items()][-1:]) | {packed.digest: model}
            self._own = {u: own for u, own in self._own.items() if u > t - self._history}
            self._own[t] = packed
            self._contents = {}  # whoever still asks for these gets the same bytes again
        return packed

    def content(self, model: Packed, base: str = "") -> Content:
        """Return an own model for a receiver that has the `base`, or whole if that is not known."""
        with self._lock:
            known = next((own for own in self._own.values() if own.digest == base), None)
            key = model.digest, base if known else ""
            if key not in self._contents:
                self._contents[key] = self._encoded(self.opened(model), known)
                if known and known is not model:  # its steady partners all get these bytes
                    self._open.pop(base, None)
            return self._contents[key]

    def _encoded(self, model: Rounded, base: Packed | None) -> Content:
        if base is not None and len(change := change_of(model, self.opened(base))) < 4 * model.size:
            return Content(memoryview(change), base.digest)
        return Content(model.encoded())

    def base_of(self, j: int) -> Base | None:
        """Return the last model of peer j, if it is still kept."""
        return self._theirs.get(j, (0, None))[1]

    def model_of(self, change: Buffer, base: Base) -> Rounded:
        """Return a partner's model of its change. Raises ProtocolError."""
        return changed(change, self.opened(base), self._initial, self._size)

    def keep(self, j: int, t: int, model: Base) -> None:
        """Make the model of peer j in round t its base. The oldest ones make room for it."""
        with self._lock:
            found = self._theirs | {j: (t, model)}
            self._theirs, room = {}, max(LEAST_ROOM, ROOM_IN_MODELS * 4 * self._size)
            found = {i: own for i, own in found.items() if own[0] > t - self._history}
            if sum(base.nbytes for _, base in found.values()) > room:
                found = {i: (u, _packed(base)) for i, (u, base) in found.items()}
            for i in sorted(found, key=lambda i: (-found[i][0], i)):
                room -= found[i][1].nbytes
                if room >= 0:
                    self._theirs[i] = found[i]

    def forget(self, j: int) -> None:
        """Have the next model of peer j sent whole."""
        with self._lock:
            self._theirs.pop(j, None)

    def simulated_pulls(self, t: int, models: dict[int, tuple[Bases, Packed]]) -> dict[int, int]:
        """Return by peer the bytes that a live peer would receive of some models of round t, each
        with its sender's bases. They become the new bases."""
        asked = {j: self.base_of(j) for j in models}
        sizes = {}
        for j, (sender, model) in models.items():
            base = asked[j]
            sizes[j] = len(sender.content(model, base.digest if base else "").encoded)
            self.keep(j, t, model)
        return sizes

    def saved(self) -> dict[str, Any]:
        """Return the kept models as plain values, so that a resumed simulation counts the same
        bytes. A device that restarts does without them."""
        own = {t: _plain(model) for t, model in self._own.items()}
        theirs = {j: (t, _plain(base)) for j, (t, base) in self._theirs.items()}
        return {"own": own, "theirs": theirs}

    def restore(self, saved: Mapping[str, Any]) -> None:
        """Go on from what was `saved`."""
        self._own = {t: _of_plain(*model) for t, model in saved["own"].items()}
        self._theirs = {j: (t, _of_plain(*base)) for j, (t, base) in saved["theirs"].items()}

    def opened(self, model: Base) -> Rounded:
        """Return the integers of a model that is kept."""
        if isinstance(model, Rounded):
            return model
        return self._open.get(model.digest) or model.opened(self._initial, self._size)


def _packed(model: Base) -> Packed:
    return Packed.of(model) if isinstance(model, Rounded) else model


def _plain(model: Base) -> tuple[npt.NDArray[np.uint8], str]:
    packed = _packed(model)
    return np.frombuffer(packed.content, np.uint8), packed.digest


def _of_plain(content: npt.NDArray[np.uint8], digest: str) -> Packed:
    return Packed(content.tobytes(), digest)


def check_digest(model: Rounded, digest: str) -> None:
    """Raise ProtocolError unless a model that was received is the one that its sender has."""
    if model.digest != digest:
        raise ProtocolError("a model that is not the one of its digest")
