"""All that a peer carries from one round to the next, and its checkpoints on the disk.

Checkpoints alternate between two files; each carries a checksum of all it says, and the newest
whole one counts. If all are damaged, a person must see that: no peer silently starts anew.

Large tensors lie on the shelf beside them (`peer.base.files.shelf`), and a checkpoint has only
their places. That of a resting device may refer to other checkpoints: see `peer.storage.sparing`.
"""

from __future__ import annotations

import hashlib
import json
import logging
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Protocol, runtime_checkable

import numpy as np
from pydantic import BaseModel, ConfigDict
from safetensors import SafetensorError

from peer.base.code_probe import Probes
from peer.base.files.atomic import Part, storing, write_atomically
from peer.base.files.formats import STATE
from peer.base.files.shelf import SHELF, Array, Place, arrays_at, files_of, place_of
from peer.base.files.tensor_file import opened_tensors, raw, tensor_file
from peer.data.dataset.schema import Schema
from peer.errors import StateError, UserError
from peer.learning.learner import Learner, LocalState, Manifest, Vector, local_state
from peer.migrate import checkpoints
from peer.network.wire.fields import Index, Round
from peer.plan import Plan
from peer.storage.repeated import Slice, slices_of
from peer.storage.run_directory import PLAN
from peer.wording import flag

log = logging.getLogger(__name__)


@dataclass
class PeerState:
    """A peer after round `t`, as a checkpoint and the virtual network save it.

    `model` is w^t [e]; `own` [e] the last model that it trained itself, the same array where there
    is no other. `matcher` and `local` are the states of matcher and learner. `previous` is w^{t-1}
    [e], where outer momentum needs it; `personal` [e] what it exports instead of w^t, if anything.
    Bytes that are `packed` stand for a large `own`: see `peer.rounds.local_work`. `algorithm` is
    the state of a user's algorithm.
    """

    t: int
    model: Vector
    own: Vector
    matcher: dict[str, Any]
    _: KW_ONLY
    local: LocalState = field(default_factory=dict)
    previous: Vector | None = None
    personal: Vector | None = None
    packed: Array | None = None
    algorithm: LocalState = field(default_factory=dict)

    @property
    def exported(self) -> Vector:
        """The model [e] that is the peer's result."""
        return self.model if self.personal is None else self.personal


CHECKPOINTS = "checkpoint-*.safetensors"
_MODEL, _OWN, _PREVIOUS, _PERSONAL, _LOCAL = "model", "own", "previous", "personal", "local/"
"""The tensors of a checkpoint, the last one a prefix."""
_PACKED, _ALGORITHM = "packed", "algorithm/"
_SAME_AS = "same_as"
_ATTEMPTS = 3
GENERATIONS = 2
USABLE = "usable.safetensors"
"""While rounds go on after T: the checkpoint of the last period's end, with blend and verdict."""
RESTORE_OR_LEAVE = "restore it from a copy, or begin anew with another " + flag("state")


class FromRoundBefore(BaseModel):
    """Which vectors of a checkpoint are the model of the round before, which has the `digest`."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    digest: str
    own: bool
    previous: bool


class _Meta(BaseModel):
    """What a checkpoint says beside the model."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    plan: str
    index: Index
    t: Round
    matcher: dict[str, Any]
    counters: dict[str, int]
    data_schema: Schema | None = None
    frozen: str = ""
    from_before: FromRoundBefore | None = None
    slices: dict[str, Slice] = {}
    lacks_common: bool = False
    probes: Probes | None = None
    shelved: dict[str, Place] = {}
    is_bare: bool = False
    has_plain_split: bool = False


@dataclass
class _Owner:
    plan: str
    index: int


@dataclass
class Checkpoint(PeerState, _Owner):
    """The state of peer `index` of the plan of a digest, with its traffic so far, and what inputs
    and classes mean to the model, None of a learner that does not say.

    One that `is_bare` has its vector alone, without a schema or a local state. If it
    `has_plain_split`, its rows were split without regard to groups, copies and time. `frozen` is
    the digest of the model's frozen tensors, which its factory makes again. `from_before` names the
    vectors that it lacks. If it `lacks_common`, its common models are those of the `USABLE`
    checkpoint. That of a user's module may have `probes` of its code.
    """

    counters: dict[str, int]
    schema: Schema | None = None
    is_bare: bool = False
    frozen: str = ""
    has_plain_split: bool = False
    from_before: FromRoundBefore | None = None
    lacks_common: bool = False
    probes: Probes | None = None

    @property
    def holds_all_tensors(self) -> bool:
        """Whether its vector has the whole model, with any tensors that are not trained."""
        return not self.frozen

    def check_frozen(self, manifest: Manifest, path: Path) -> None:
        """Raise StateError when the model in `path` was trained on other frozen tensors."""
        if self.frozen != manifest.frozen_digest:
            raise StateError(
                f"the model in {path} was trained with other frozen weights than its factory "
                "makes now",
                "a checkpoint has only their digest: let the factory load those of before",
            )

    @property
    def file_name(self) -> str:
        """That of its file, which is not the one of the round before."""
        return file_name_of(self.t)

    def encoded(
        self, directory: Path | None = None, *, same_as: str | None = None
    ) -> Iterable[Part]:
        """Return the content of its file, without what lies on the shelf in its `directory`.

        A converted checkpoint is the `same_as` the one of that checksum, which may be a kept model.
        """
        model = np.ascontiguousarray(self.model, dtype=np.float32)
        tensors: LocalState = {}
        if self.own is not self.model and not np.array_equal(self.own, self.model):
            tensors[_OWN] = np.ascontiguousarray(self.own, dtype=np.float32)
        for name, vector in ((_PREVIOUS, self.previous), (_PERSONAL, self.personal)):
            if vector is not None:
                tensors[name] = np.ascontiguousarray(vector, dtype=np.float32)
        tensors |= {f"{_LOCAL}{name}": value for name, value in self.local.items()}
        tensors |= {f"{_ALGORITHM}{name}": value for name, value in self.algorithm.items()}
        if self.packed is not None:
            tensors[_PACKED] = self.packed
        shelved = {} if directory is None else _places_of({_MODEL: model, **tensors}, directory)
        slices = {} if self.personal is None or shelved else slices_of(model, tensors)
        tensors = {_MODEL: model, **tensors}
        tensors = {name: own for name, own in tensors.items() if name not in (slices | shelved)}
        meta = _Meta(
            plan=self.plan,
            index=self.index,
            t=self.t,
            matcher=self.matcher,
            counters=self.counters,
            data_schema=self.schema,
            frozen=self.frozen,
            from_before=self.from_before,
            slices=slices,
            lacks_common=self.lacks_common,
            probes=self.probes,
            shelved=shelved,
            is_bare=self.is_bare,
            has_plain_split=self.has_plain_split,
        ).model_dump_json()
        metadata = STATE.metadata | {"meta": meta, "sha256": checksum(meta, tensors)}
        if same_as is not None:
            metadata[_SAME_AS] = same_as
        return tensor_file(tensors, metadata)


def _places_of(tensors: LocalState, directory: Path) -> dict[str, Place]:
    folder = directory.absolute() / SHELF
    places = {name: place_of(tensor, folder) for name, tensor in tensors.items()}
    return {name: place for name, place in places.items() if place is not None}


def file_name_of(t: int) -> str:
    """Return the name of the file that the checkpoint of round t is written to."""
    return f"checkpoint-{t % GENERATIONS}.safetensors"


def newest_round(path: Path) -> int:
    """Return the newest checkpoint's round, as far as the headers in a state directory tell; 0
    without any. Raises NewerFormatError."""
    return max([0, *map(_claimed_round, path.glob(CHECKPOINTS))])


def shelved_for(checkpoints: Iterable[Path]) -> set[str]:
    """Return the names of the files on the shelf to which some files of checkpoints refer."""
    return {name for header in map(header_of, checkpoints) if header for name in header.shelved}


def _read_in_state(file: Path) -> Checkpoint | None:
    """Return `read_checkpoint`. A copy without its shelf is refused: to take the file for damaged
    would put an older model in the place of one that the original still has."""
    state = file.parent
    if not (state / SHELF).exists() and shelved_for([file]):
        raise StateError(f"{state} lacks its folder {SHELF}", "copy a state with all its folders")
    return read_checkpoint(file)


def newest_checkpoint(path: Path) -> Checkpoint | None:
    """Return the newest whole checkpoint in a state directory; None where there has never been one.

    Raises StateError when there are some and none is whole, when one is of a newer format, or
    when the directory lacks the shelf that the newest needs.
    """
    files = sorted(path.glob(CHECKPOINTS), key=_claimed_round, reverse=True)
    for file in files:  # one after the other: models may be large
        if (checkpoint := _read_in_state(file)) is not None:
            return checkpoint
    if files:
        raise StateError(f"every checkpoint in {path} is damaged", RESTORE_OR_LEAVE)
    return None


def usable_checkpoint(path: Path) -> Checkpoint | None:
    """Return the checkpoint whose model a state directory offers for use: `USABLE`, else the
    newest. Raises as `newest_checkpoint`."""
    file = path / USABLE
    usable = _read_in_state(file) if file.exists() and _claimed_round(file) > 0 else None
    found = usable or newest_checkpoint(path)
    if found is None and file.exists() and (found := _read_in_state(file)) is None:
        raise StateError(
            f"{file} is damaged", "restore it from a copy, or choose another by peer rollback"
        )
    return found


def usable_file(path: Path) -> Path | None:
    """Return the file of the `usable_checkpoint`, as far as the files' headers tell."""
    files = [path / USABLE, *sorted(path.glob(CHECKPOINTS), key=_claimed_round, reverse=True)]
    return next(filter(header_of, files), None)


class Header(NamedTuple):
    """What the file of a checkpoint says of itself: its plan's digest, its round, its checksum,
    any probes of its code, and the files that it needs of the shelf."""

    plan: str
    t: int
    checksum: str
    probes: Probes | None = None
    shelved: frozenset[str] = frozenset()


def header_of(path: Path) -> Header | None:
    """Return the header of a checkpoint's file, without checking the tensors. None if it is absent
    or cannot be read. Raises NewerFormatError."""
    try:
        with opened_tensors(path) as file:
            metadata = file.metadata() or {}
        STATE.check(metadata, path)
        meta = _Meta.model_validate_json(metadata["meta"])
        shelved = frozenset(files_of(meta.shelved.values()))
        known_by = metadata.get(_SAME_AS, metadata["sha256"])
        return Header(meta.plan, meta.t, known_by, meta.probes, shelved)
    except (OSError, SafetensorError, KeyError, ValueError):
        return None


def is_outdated(path: Path) -> bool:
    """Tell whether the header of a checkpoint's file states an earlier version."""
    with suppress(OSError, SafetensorError), opened_tensors(path) as file:
        return STATE.version_in(file.metadata() or {}) < STATE.version
    return False


def _claimed_round(path: Path) -> int:
    """Return of which round the checkpoint in `path` says it is, -1 where it is damaged."""
    header = header_of(path)
    return -1 if header is None else header.t


def checksum(meta: str, tensors: LocalState) -> str:
    """Return the SHA-256 of a file's text and tensors."""
    sha = hashlib.sha256(meta.encode())
    for name, value in sorted(tensors.items()):
        sha.update(json.dumps([name, value.dtype.str, value.shape]).encode())
        sha.update(raw(value))
    return sha.hexdigest()


def keep_tensors(file: Path, tensors: LocalState, plan: str = "") -> None:
    """Write tensors beside the checkpoints. Their checksum ties them to the digest of a `plan`, if
    one is given. Raises StateError."""
    metadata = STATE.metadata | {"sha256": checksum(plan, tensors)}
    with storing(file):
        write_atomically(file, tensor_file(tensors, metadata))


def stored_tensors(file: Path, plan: str = "") -> LocalState:
    """Return the last of `keep_tensors`; nothing if it is absent, damaged or of another plan."""
    if not file.exists():
        return {}
    with suppress(OSError, SafetensorError, TypeError, ValueError), opened_tensors(file) as opened:
        metadata = opened.metadata() or {}
        STATE.check(metadata, file)
        tensors = {name: opened.get_tensor(name) for name in opened.keys()}  # noqa: SIM118
        if metadata.get("sha256") == checksum(plan, tensors):
            return tensors
    fault = "damaged or of another plan, and is not used" if plan else "damaged, and is ignored"
    log.warning("%s is %s", file, fault)
    return {}


def read_checkpoint(path: Path) -> Checkpoint | None:
    """Return the checkpoint in `path`, or None when it is not whole. What lies on the shelf is
    mapped from there, and cannot be written to."""
    for _ in range(_ATTEMPTS):
        file = _identity_of(path)
        if (checkpoint := _whole_checkpoint(path)) is not None:
            return checkpoint
        # A running peer may have replaced it, and then have cleared the shelf.
        if _identity_of(path) == file:
            break
    log.warning("%s is damaged", path)
    return None


def _identity_of(path: Path) -> tuple[int, int] | None:
    with suppress(OSError):
        found = path.stat()
        return found.st_ino, found.st_mtime_ns
    return None


def _whole_checkpoint(path: Path) -> Checkpoint | None:
    try:
        with opened_tensors(path) as file:
            metadata = file.metadata() or {}
            tensors = {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118
        version = STATE.version_in(metadata)
        if checksum(metadata["meta"], tensors) != metadata["sha256"]:
            version = checkpoints.version_by_checksum(metadata, tensors)
        meta = _Meta.model_validate_json(metadata["meta"])
        tensors |= arrays_at(meta.shelved, path.parent.absolute() / SHELF)
        tensors |= {name: place.of(tensors[_MODEL]) for name, place in meta.slices.items()}
        if version < STATE.version:
            plan = partial(_plan_in, path.parent)
            stored = checkpoints.Stored(json.loads(metadata["meta"]), tensors, path.parent, plan)
            checkpoints.convert(stored, version)
            meta, tensors = _Meta.model_validate_json(json.dumps(stored.meta)), stored.tensors
        model = tensors[_MODEL]
    except (OSError, SafetensorError, KeyError, TypeError, ValueError):
        return None
    own, previous = tensors.get(_OWN, model), tensors.get(_PREVIOUS)
    vectors = [v for v in (model, own, previous, tensors.get(_PERSONAL)) if v is not None]
    if not all(v.dtype == np.float32 and v.ndim == 1 for v in vectors):
        return None
    return Checkpoint(
        plan=meta.plan,
        index=meta.index,
        t=meta.t,
        model=model,
        own=own,
        matcher=meta.matcher,
        counters=meta.counters,
        schema=meta.data_schema,
        local=_under(_LOCAL, tensors),
        algorithm=_under(_ALGORITHM, tensors),
        previous=previous,
        personal=tensors.get(_PERSONAL),
        packed=tensors.get(_PACKED),
        is_bare=meta.is_bare,
        frozen=meta.frozen,
        from_before=meta.from_before,
        lacks_common=meta.lacks_common,
        probes=meta.probes,
        has_plain_split=meta.has_plain_split,
    )


def _plan_in(folder: Path) -> Plan | None:
    try:
        return Plan.load(folder / PLAN)
    except UserError:
        return None


def _under(prefix: str, tensors: LocalState) -> LocalState:
    return {
        name.removeprefix(prefix): value
        for name, value in tensors.items()
        if name.startswith(prefix)
    }


def completed(checkpoint: Checkpoint, learner: Learner) -> Checkpoint:
    """Return a checkpoint with a local state: a bare one gets that of the unused `learner`."""
    if not checkpoint.is_bare:
        return checkpoint
    return replace(checkpoint, local=local_state(learner))


@runtime_checkable
class _CanShare(Protocol):
    def share_frozen(self) -> None: ...


def share_frozen(learner: Learner) -> None:
    """Put the frozen tensors of an unused learner into its vector, if it has any."""
    if learner.manifest.frozen and isinstance(learner, _CanShare):
        learner.share_frozen()


def follow_layout(learner: Learner, checkpoint: Checkpoint) -> None:
    """Give an unused learner the vector of a checkpoint that `holds_all_tensors`.

    Such a run goes on in that layout. A shorter vector would not fit the others' models or a
    coordinator's tree, and rounding on the wire may have changed the frozen values.
    """
    if checkpoint.holds_all_tensors:
        share_frozen(learner)
