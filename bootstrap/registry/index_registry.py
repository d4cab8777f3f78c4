"""The registry of a federation: holders of indices, the model, and the schema.

Pure: the time is passed in. An index belongs to a peer id for good, so that data shards and seeds
stay with it. Only when none is free, the index whose holder is absent for longest is taken back.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from pathlib import Path

from peer.base.files.checksummed import Checksummed
from peer.errors import RefusedError, StateError
from peer.network.wire.devices import DEVICES
from peer.network.wire.fields import Digest, Index, PeerId, PeerRecord, Reason

FILE = "registry.json"
_RAISE = "only the rounds can be raised; for other changes give another --state"


class _Saved(Checksummed):
    """What the state directory holds."""

    plan: Digest
    model: Digest
    schema_digest: Digest = ""
    holders: dict[PeerId, Index]


@dataclass
class _Holder:
    """A peer with an index; `seen` is when it last asked or announced itself."""

    index: int
    seen: float
    announced: bool = False


class Registry:
    """Indices 0 to n - 1 by peer id, and the digest of the model that all must have.

    Args:
        n: number of peers of the plan. plan: its digest.
        model: the digest of the model if the plan fixes it; else the first announcer's counts, for
            as long as anyone who announced it is seen.
        reclaim_after: seconds unseen after which an index can be taken back.
    """

    def __init__(self, *, n: int, plan: str, model: str | None, reclaim_after: float) -> None:
        self.changed = False
        """Whether there is something that `save` has not saved."""
        self._n = n
        self._plan = plan
        self._fixed_model = model
        self._model = model or ""
        self.schema = ""
        """Digest of the schema by the first announcer that knew it; "" until then."""
        self._reclaim_after = reclaim_after
        self._holders: dict[str, _Holder] = {}
        self._displaced: dict[int, str] = {}

    def holders(self) -> dict[str, int]:
        """Return the indices by peer."""
        return {peer: holder.index for peer, holder in self._holders.items()}

    def give_up(self, peer: str) -> None:
        """Free the index of a peer that is no longer a member."""
        del self._holders[peer]
        self.changed = True

    def index_of(self, peer: str) -> int | None:
        """Return the index that a peer holds."""
        holder = self._holders.get(peer)
        return None if holder is None else holder.index

    def enrol(self, peer: str, wanted: int | None, now: float) -> int:
        """Return the peer's index: the one it has, else the wanted one if free, else the lowest
        free, else one that is taken back.

        Raises RefusedError: BAD_REQUEST when `wanted` is no index of the plan, FULL without any.
        """
        if wanted is not None and wanted >= self._n:
            raise RefusedError(Reason.BAD_REQUEST, f"index {wanted} is not in 0..{self._n - 1}")
        if peer not in self._holders:
            taken = {holder.index for holder in self._holders.values()}
            if wanted is None or wanted in taken:
                free = (index for index in range(self._n) if index not in taken)
                wanted = next(free, None)
            if wanted is None:
                wanted = self._reclaim(now)
            self._assign(peer, wanted, now)
        self._holders[peer].seen = now
        return self._holders[peer].index

    def announce(self, record: PeerRecord, now: float, *, is_settled: bool = False) -> None:
        """Note that a peer is present. A schema that `is_settled` stays while all others are off.

        A peer that is unknown here, because it enrolled elsewhere or before this registry was lost,
        keeps its index. Raises RefusedError SCHEMA_MISMATCH, MODEL_MISMATCH or INDEX_CLASH.
        """
        self._check_schema(record, now, is_settled=is_settled)
        self._check_model(record, now)
        if record.schema_digest not in ("", self.schema):
            self.schema = record.schema_digest
            self.changed = True
        self.hold(record, now)
        self._holders[record.peer].announced = True

    def differs(self, record: PeerRecord) -> bool:
        """Tell whether a peer has another schema or model than the federation so far."""
        return record.schema_digest not in ("", self.schema) or record.model != self._model

    def withdraw(self, peer: str) -> None:
        """Note that a holder has no model any more: it binds nobody to the one it announced."""
        self._holders[peer].announced = False

    def hold(self, record: PeerRecord, now: float) -> None:
        """Keep a present peer's index for it. Raises RefusedError."""
        holder = self._holders.get(record.peer)
        if holder is None or holder.index != record.index:
            if record.index >= self._n:
                raise RefusedError(Reason.INDEX_CLASH, f"the plan has {self._n} peers")
            for peer, other in list(self._holders.items()):
                if other.index == record.index:
                    is_held = now - other.seen < self._reclaim_after
                    if is_held and self._displaced.get(record.index) == record.peer:
                        absence = f"it was absent for over {self._reclaim_after:g} s"
                        raise RefusedError(
                            Reason.DISPLACED, f"another peer took its place: {absence}"
                        )
                    if is_held:
                        raise RefusedError(Reason.INDEX_CLASH, f"index {record.index} is {peer}'s")
                    del self._holders[peer]
            self._assign(record.peer, record.index, now)
        self._holders[record.peer].seen = now

    def _others_seen(self, record: PeerRecord, now: float) -> bool:
        return any(
            holder.announced and now - holder.seen < self._reclaim_after
            for peer, holder in self._holders.items()
            if peer != record.peer
        )

    def _check_schema(self, record: PeerRecord, now: float, *, is_settled: bool) -> None:
        if record.schema_digest in ("", self.schema):
            return
        if self.schema and (is_settled or self._others_seen(record, now)):
            raise RefusedError(Reason.SCHEMA_MISMATCH, f"the schema here is {self.schema}")

    def _check_model(self, record: PeerRecord, now: float) -> None:
        if record.model == self._model:
            return
        in_use = self._fixed_model is not None or self._others_seen(record, now)
        if self._model and in_use:
            raise RefusedError(Reason.MODEL_MISMATCH, f"the federation's hash is {self._model}")
        self._model = record.model
        self.changed = True

    def _reclaim(self, now: float) -> int:
        peer = min(self._holders, key=lambda peer: self._holders[peer].seen)
        unseen = now - self._holders[peer].seen
        if unseen < self._reclaim_after:
            wait = math.ceil(self._reclaim_after - unseen)
            raise RefusedError(
                Reason.FULL, f"all {self._n} places are taken; one may be free in {wait} s"
            )
        index = self._holders.pop(peer).index
        self._displaced[index] = peer
        return index

    def _assign(self, peer: str, index: int, now: float) -> None:
        self._holders[peer] = _Holder(index, now)
        self.changed = True

    def save(self, directory: Path) -> None:
        """Write the registry to a state directory, atomically. Raises OSError."""
        _Saved(
            plan=self._plan, model=self._model, schema_digest=self.schema, holders=self.holders()
        ).write(directory / FILE)
        self.changed = False

    def load(self, directory: Path, now: float) -> None:
        """Take over what `save` wrote, if there is anything; all holders count as seen now.

        Raises StateError when the file is damaged, lost, or belongs to another plan.
        """
        path = directory / FILE
        try:
            saved = _Saved.load(path)
        except FileNotFoundError:
            # It is the first file that a node writes: what a coordinator knows comes after it.
            # Only the absent devices of the last plan are there before it.
            if any(file.name != DEVICES for file in directory.glob("*.json*")):
                raise StateError(
                    f"{directory} holds a run but no {FILE}",
                    "restore it from a copy, or begin anew, every node with another --state",
                ) from None
            return
        if saved.plan != self._plan:
            raise StateError(f"{path} belongs to a federation of another plan", _RAISE)
        self._holders = {
            peer: _Holder(index, now, announced=True) for peer, index in saved.holders.items()
        }
        self._model = self._fixed_model or saved.model
        self.schema = saved.schema_digest
