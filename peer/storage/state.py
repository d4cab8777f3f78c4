"""A peer's state directory: identity, checkpoints and remembered peers, safe against kill -9.

Every file is written to a temporary name, flushed to the disk and renamed, so that at any moment
the directory holds whole files only.

The round is the unit of restart: momentum starts anew each round and every draw comes from (seed,
index, round, purpose), so neither optimiser nor generators have a state to keep. What else a model
counts from round to round, such as the batches of a BatchNorm, is kept in the checkpoint.
"""

from __future__ import annotations

import json
import logging
import secrets
import time
import weakref
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, ClassVar, Self

from pydantic import Field, TypeAdapter, ValidationError
from pydantic_core import from_json
from safetensors import SafetensorError

from peer.base.condition import Condition
from peer.base.files.atomic import (
    Part,
    hold_directory,
    link_atomically,
    remove_unfinished,
    storing,
    write_atomically,
)
from peer.base.files.checksummed import Checksummed, write_fields
from peer.base.files.formats import STATE
from peer.base.files.secrets import close_to_group
from peer.base.files.shelf import SHELF, Shelf
from peer.base.files.tensor_file import opened_tensors, tensor_file
from peer.base.logs import warn_once
from peer.data.dataset.card import ModelCard, card_fields, read_card
from peer.data.dataset.splits import Sides
from peer.errors import NewerFormatError, StateError
from peer.learning.training.budget import Spent
from peer.migrate import states
from peer.network.swarm.beliefs import STRIDE
from peer.network.wire.fields import Index, PeerId, PeerRecord
from peer.storage.checkpoint import (
    CHECKPOINTS,
    RESTORE_OR_LEAVE,
    USABLE,
    Checkpoint,
    checksum,
    newest_checkpoint,
    shelved_for,
)
from peer.storage.originals import ORIGINAL
from peer.storage.owner.spare import read_record, write_record
from peer.storage.run_directory import EARLIER, MODELS
from peer.storage.runs.rows import holds_rows
from peer.storage.sparing import with_all_vectors, with_common_models
from peer.system.files import read_whole, remove

if TYPE_CHECKING:
    from peer.network.security.identity import IdentityKey

log = logging.getLogger(__name__)

IDENTITY = "identity.json"
PEERS = "peers.json"
LEDGER = "privacy.json"
MODEL_CARD = "model.json"
"""How to build the model again without its data: a `peer.data.dataset.card.ModelCard`."""
CARD_COPY = "model-copy.json"
"""The card again, with a checksum: the peer's data alone do not give its scale back."""
SIDES = "split.safetensors"
NOTES = "notes.txt"


class Identity(Checksummed):
    """Who this peer is, for as long as its state directory lives."""

    peer: PeerId
    incarnation: int = Field(ge=0, lt=2**53)
    index: Index | None = None
    ports: tuple[Annotated[int, Field(ge=1, le=65_535)], ...] = Field(default=(), max_length=2)
    """Where it listened: others look for it there, and where all were stopped nobody else knows."""
    learned: bool = False
    """Whether a checkpoint was ever written: if there is none now, it was lost."""
    keyed: bool = False
    """Whether the id is that of a key: if there is none now, it was lost."""


class _Ledger(Checksummed):
    """What was spent of the epsilon of this peer's samples."""

    spent: tuple[Spent, ...]


def _steps_by_kind(spent: Iterable[Spent]) -> Counter[tuple[float, float]]:
    return sum((Counter({(own.noise, own.rate): own.steps}) for own in spent), Counter())


class _CardCopy(Checksummed):
    card: ModelCard

    converted: ClassVar = staticmethod(states.card_copy)


class StateDirectory:
    """One peer's directory, held by one process at a time.

    Raises StateError, from the constructor or any method, when the directory is in use by another
    process, cannot be written, or holds what cannot be trusted.
    """

    spare: Path | None = None
    """Where the ledger has a second copy: see `peer.storage.owner.spare`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._identity: Identity | None = None
        self._usable: weakref.ref[Checkpoint] | None = None
        self._notes: list[str] = []
        self.condition = Condition()
        self.shelf = Shelf(path)
        self._lock = hold_directory(path)
        try:
            remove_unfinished(path / MODELS)
            remove_unfinished(path / SHELF)
        except OSError as error:
            raise StateError(f"cannot write to {path}: {error.strerror}") from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._lock.close()

    def _write(self, name: str, content: bytes | Iterable[Part]) -> None:
        with storing(self.path / name):
            write_atomically(self.path / name, content)

    def key(self) -> IdentityKey:
        """Return this peer's secret key, made on the first call of its life. Raises UserError when
        it cannot be read, or others can."""
        from peer.network.security.identity import KEY_FILE, IdentityKey

        path = self.path / KEY_FILE
        if not path.exists():
            if (self.path / IDENTITY).exists() and Identity.load(self.path / IDENTITY).keyed:
                raise StateError(f"{self.path} holds a run but no {KEY_FILE}", RESTORE_OR_LEAVE)
            IdentityKey.generate().save(path)
        close_to_group(path)
        return IdentityKey.load(path)

    def identity(self, peer: str | None = None) -> Identity:
        """Return this peer's identity with a new incarnation, made on the first call of its life.

        The id is `peer`, that of the peer's key; without one it is drawn once. The incarnation is
        above every earlier one: what others believed of the peer before its restart no longer
        counts.
        """
        # The clock puts it above incarnations that were raised after the last write, too; where the
        # clock was set back, a peer that hears of such a one goes above it. Where the clock was set
        # on, by decades at a device that starts in 1970, others must still believe it.
        now = max(0, int(time.time()))
        try:
            old = Identity.load(self.path / IDENTITY)
        except FileNotFoundError:
            if any(self.path.glob(CHECKPOINTS)) or holds_rows(self.path):
                raise StateError(
                    f"{self.path} holds a run but no {IDENTITY}", RESTORE_OR_LEAVE
                ) from None
            identity = Identity(peer=secrets.token_hex(16), incarnation=now)
        else:
            incarnation = min(max(old.incarnation + 1, now), old.incarnation + STRIDE)
            identity = old.model_copy(update={"incarnation": incarnation})
        if peer is not None:
            identity = identity.model_copy(update={"peer": peer, "keyed": True})
        self.keep_identity(identity)
        return identity

    def keep_identity(self, identity: Identity) -> None:
        """Write the identity (mode 0600)."""
        with storing(self.path / IDENTITY):
            identity.write(self.path / IDENTITY, mode=0o600)
        self._identity = identity

    def save(self, checkpoint: Checkpoint) -> None:
        """Write a checkpoint beside the one before it. That of `keep_usable` is only linked."""
        if self._usable is not None and self._usable() is checkpoint:
            file = self.path / checkpoint.file_name
            with storing(file):
                link_atomically(self.path / USABLE, file)
        else:
            self._write(checkpoint.file_name, checkpoint.encoded(self.path))
        self.shelf.keep_only(shelved_for([self.path / USABLE, *self.path.glob(CHECKPOINTS)]))
        if self._identity is not None and not self._identity.learned:
            self.keep_identity(self._identity.model_copy(update={"learned": True}))

    def expect_no_checkpoint(self) -> None:
        """Note that the checkpoints are about to be removed on purpose, and will not be lost."""
        identity = self._identity or Identity.load(self.path / IDENTITY)
        self.keep_identity(identity.model_copy(update={"learned": False}))

    @property
    def has_usable(self) -> bool:
        """Whether there is a `USABLE` checkpoint."""
        return (self.path / USABLE).exists()

    def keep_usable(self, checkpoint: Checkpoint | None) -> None:
        """Replace the `USABLE` checkpoint; None removes it, so that the newest one is used."""
        self._usable = None
        if checkpoint is not None:
            self._write(USABLE, checkpoint.encoded(self.path))
            self._usable = weakref.ref(checkpoint)
        elif self.has_usable:
            remove(self.path / USABLE)

    def newest(self) -> Checkpoint | None:
        """Return the newest whole checkpoint; None where there has never been one."""
        found = newest_checkpoint(self.path)
        if found is None and self._identity is not None and self._identity.learned:
            raise StateError(f"the checkpoints in {self.path} are gone", RESTORE_OR_LEAVE)
        return found and with_all_vectors(with_common_models(found, self.path), self.path)

    def keep_spent(self, spent: Sequence[Spent]) -> None:
        """Write what was spent of epsilon: before anything leaves the peer that it was spent on."""
        write_record(_Ledger(spent=tuple(spent)), LEDGER, self.path, None)
        if spent:
            write_record(_Ledger(spent=tuple(self._with_spare(spent))), LEDGER, None, self.spare)
            self._keep_for_way_back(_Ledger(spent=tuple(spent)))

    def _keep_for_way_back(self, ledger: _Ledger) -> None:
        """Write the ledger into each copy from before an upgrade, in that copy's own version."""
        for identity in self.path.glob(f"{ORIGINAL}*/{IDENTITY}"):
            with storing(file := identity.with_name(LEDGER)), suppress(ValueError):
                form = replace(STATE, version=STATE.version_in(json.loads(read_whole(identity))))
                write_fields(file, form, ledger.model_dump(mode="json"))

    def spent(self) -> list[Spent]:
        """Return the last of `keep_spent`, and what else its `spare` copy knows: none only where
        nothing was ever learned of these rows."""
        ledger = read_record(_Ledger, LEDGER, self.path, None)
        has_learned = self._identity is not None and self._identity.learned
        if ledger is None and (has_learned or (self.path / EARLIER).exists()):
            raise StateError(
                f"{self.path} holds a run but no {LEDGER}: what it has spent of epsilon is not "
                "known",
                RESTORE_OR_LEAVE,
            )
        known = ledger.spent if ledger else ()
        if len(spent := self._with_spare(known)) > len(known):
            warn_once(
                f"these data have spent more epsilon than {self.path} knows of, as {self.spare} "
                "shows; that counts, too"
            )
        return spent

    def _with_spare(self, spent: Sequence[Spent]) -> list[Spent]:
        """Return what is `spent`, and the further steps that the spare copy has."""
        spare = read_record(_Ledger, LEDGER, None, self.spare)
        further = _steps_by_kind(spare.spent if spare else ()) - _steps_by_kind(spent)
        return [*spent, *(Spent(*kind, steps) for kind, steps in further.items())]

    def keep_card(self, card: ModelCard) -> None:
        """Write the model's card, and a copy of one that says more than the data do."""
        path = self.path / CARD_COPY
        with storing(path):
            has_own_rules = card.reads_by_position or card.has_plain_split
            if card.encoding is None and card.statistics is None and not has_own_rules:
                remove(path)
            else:
                _CardCopy(card=card).write(path)
        self.write_json(MODEL_CARD, card_fields(card))

    def card(self) -> ModelCard | None:
        """Return the last of `keep_card`; None where neither file is whole."""
        return stored_card(self.path)

    def keep_sides(self, sides: Sides, *, is_binding: bool = True) -> None:
        """Write which rows are for training and which for testing, and whether later splits must
        keep to that."""
        tensors = sides._asdict()
        metadata = {"sha256": checksum("", tensors), "binding": "yes" if is_binding else "no"}
        self._write(SIDES, tensor_file(tensors, STATE.metadata | metadata))

    def sides(self) -> Sides | None:
        """Return the last of `keep_sides` if it is binding and whole, and else None."""
        path = self.path / SIDES
        if not path.exists():
            return None
        with (
            suppress(OSError, SafetensorError, TypeError, ValueError),
            opened_tensors(path) as file,
        ):
            metadata = file.metadata() or {}
            STATE.check(metadata, path)
            tensors = {name: file.get_tensor(name) for name in Sides._fields}
            if metadata.get("sha256") == checksum("", tensors):
                return None if metadata.get("binding") == "no" else Sides(**tensors)
        log.warning("%s is damaged; if the data have changed, rows may change sides", path)
        return None

    def keep_notes(self, notes: Sequence[str]) -> None:
        """Add notes on the data to those of this process, which says each only once."""
        self._notes += notes
        if self._notes or (self.path / NOTES).exists():
            self._write(
                NOTES, "".join(f"{note}\n" for note in self._notes).encode(errors="replace")
            )

    def remember(self, records: Sequence[PeerRecord]) -> None:
        """Write the peers to look for after a restart."""
        self.write_json(PEERS, STATE.fields | {"peers": [r.model_dump() for r in records]})

    def remembered(self) -> list[PeerRecord]:
        """Return the peers of the last `remember`; a damaged list is as good as none."""
        try:
            fields = dict(states.remembered_peers(from_json(read_whole(self.path / PEERS))))
            STATE.check(fields, self.path / PEERS)
            return _RECORDS.validate_python(fields.get("peers"))
        except FileNotFoundError:
            return []
        except (OSError, TypeError, ValueError):
            log.warning("%s is damaged; no peers are remembered", self.path / PEERS)
            return []

    def write_json(self, name: str, value: object) -> None:
        """Write a JSON file for people and tools to read (health, model description)."""
        self._write(name, json.dumps(value, indent=2).encode() + b"\n")


def stored_spent(state: Path, spare: Path | None = None) -> tuple[Spent, ...]:
    """Return the ledger of a state, which need not be held, else its `spare`. Raises StateError."""
    ledger = read_record(_Ledger, LEDGER, state, spare)
    return ledger.spent if ledger else ()


def stored_sides(state: Path) -> Sides | None:
    """Return the split of a state, which need not be held, binding or not; None unless whole."""
    with suppress(OSError, SafetensorError), opened_tensors(state / SIDES) as file:
        tensors = {name: file.get_tensor(name) for name in Sides._fields}
        if (file.metadata() or {}).get("sha256") == checksum("", tensors):
            return Sides(**tensors)
    return None


def stored_card(state: Path) -> ModelCard | None:
    """Return the model card in a state directory, which need not be held; None without one."""
    try:
        return _CardCopy.load(state / CARD_COPY).card
    except FileNotFoundError:
        pass
    except NewerFormatError:
        raise
    except StateError as error:
        log.warning("%s", error)
    try:
        return read_card(read_whole(state / MODEL_CARD), state / MODEL_CARD)
    except (OSError, ValidationError):
        return None


_RECORDS = TypeAdapter(list[PeerRecord])
