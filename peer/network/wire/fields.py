"""What messages are made of: the limits of the wire, the types of fields, and records of peers."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Final

from pydantic import BaseModel, ConfigDict, Field

from peer.metrics.verdict import OMITTED_IF_NONE, PartName, Score
from peer.plan.tables.common import MAX_PEERS

PROTOCOL: Final = 3
"""Version of all messages; a message of another version is an error."""

MAX_PROTOCOL: Final = 999
"""A message that states a higher version is nonsense, and no reason to upgrade anything."""

MAX_HEADER = 64 * 1024
"""Bytes of a header, checked before it is decoded (8 MB of empty maps would become 554 MB)."""

MAX_PLAN = 32 * 1024
"""Bytes of a plan's TOML text at most."""

MAX_UPDATES = 128
"""Records that one message carries at most; see `fitting`."""

MAX_DESCRIPTION = 8 * 1024 * 1024
"""Bytes of the description of a schema: a vocabulary may have 100,000 words."""

MAX_SHARED = 16 * 1024 * 1024
"""Bytes of a table's summary or of an encoding: 20,000 columns take about 2 MB."""

CHUNK = 1024 * 1024
"""Bytes of a chunk at most, so that no single frame is large."""
LEAST_PIECE: Final = 8 * 1024
MOST_PIECE: Final = 8 * CHUNK
"""Bytes that a receiver may ask for at once."""

Buffer = bytes | bytearray | memoryview
PEER_ID: Final = "[0-9a-f]{32}"
PeerId = Annotated[str, Field(pattern=f"^{PEER_ID}$")]
Digest = Annotated[str, Field(pattern=r"^([0-9a-f]{32})?$")]
HOST_PORT: Final = r"([A-Za-z0-9._-]{1,253}|\[[0-9a-f:.]{2,45}\]):[0-9]{1,5}"
Address = Annotated[str, Field(pattern=rf"^tcp://([0-9a-f]{{64}}@)?{HOST_PORT}$")]
Index = Annotated[int, Field(ge=0, lt=MAX_PEERS)]
Indices = Annotated[tuple[Index, ...], Field(max_length=MAX_UPDATES, strict=False)]
Proof = Annotated[str, Field(pattern=r"^([0-9a-f]{192})?$")]
Round = Annotated[int, Field(ge=0, le=10**9)]
_Product = Annotated[float, Field(ge=-1e30, le=1e30)]
FoldValues = Annotated[tuple[_Product, ...], Field(max_length=82, strict=False)]
"""The summary on the folds. It has more than six candidates only in a plan that finds groups."""
_MOST_CANDIDATES = 32
ErrorsByCandidate = Annotated[
    dict[
        PartName, Annotated[tuple[_Product, ...], Field(max_length=_MOST_CANDIDATES, strict=False)]
    ],
    Field(max_length=_MOST_CANDIDATES),
]
"""For each candidate of a blend, the mean products of its residuals with those of the candidates
before it, and last with its own."""


class Reason(StrEnum):
    """Why a request was refused."""

    VERSION = "version"
    NOT_ADMITTED = "not-admitted"
    PLAN_MISMATCH = "plan-mismatch"
    MODEL_MISMATCH = "model-mismatch"
    SCHEMA_MISMATCH = "schema-mismatch"
    PERMUTATION_MISMATCH = "permutation-mismatch"
    BEHIND = "behind"
    INDEX_CLASH = "index-clash"
    INDEX_HELD = "index-held"
    DISPLACED = "displaced"
    FULL = "full"
    BUSY = "busy"
    NOT_YET = "not-yet"
    OTHERS_LAG = "others-lag"
    GONE = "gone"
    BAD_REQUEST = "bad-request"
    UNREACHABLE = "unreachable"


class Part(BaseModel):
    """A message, or a part of one. Unknown fields and wrong types are errors."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True, protected_namespaces=())


class PeerRecord(Part):
    """Who a peer is and where it listens; a higher incarnation replaces a lower one.

    `model` is the digest of its model's layout and w_0, `schema_digest` that of what its inputs and
    classes mean ("" where that is not known); `first_round` the round from which it takes part (1
    for those present at the start). `proof` is the peer's public key and its signature of
    all else, in a federation with keys; "" otherwise.
    """

    peer: PeerId
    index: Index
    control: Address
    data: Address
    incarnation: Annotated[int, Field(ge=0, lt=2**53)]
    first_round: Round
    model: Digest
    schema_digest: Digest = ""
    proof: Proof = ""


class State(StrEnum):
    """What membership believes of a peer."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"


class Status(Part):
    """How far a peer is: the round of its newest snapshot, its last finished round, and whether it
    is done. For observers: `accuracy` of its model on its own test set, and `precision` of its bag,
    where true clusters are known; None if it does not tell. `score` is the plan's headline metric
    on that test set, unless that metric is accuracy."""

    published: Round = 0
    finished: Round = 0
    done: bool = False
    accuracy: Annotated[float, Field(ge=0, le=1)] | None = None
    precision: Annotated[float, Field(ge=0, le=1)] | None = None
    score: Annotated[Score | None, OMITTED_IF_NONE] = None

    @property
    def reached(self) -> int:
        """The latest round that is published or finished; 0 before the first."""
        return max(self.published, self.finished)


class Update(Part):
    """A piece of gossip: what the sender believes of one peer."""

    record: PeerRecord
    state: Annotated[State, Field(strict=False)]
    status: Status


Updates = Annotated[tuple[Update, ...], Field(max_length=MAX_UPDATES, strict=False)]
Unanswered = Annotated[tuple[Address, ...], Field(max_length=2, strict=False)]


class Wanted(Part):
    """Which piece of a model a receiver wants: up to `size` bytes from an `offset` on. `base` is
    the digest of the sender's last model that it has."""

    base: Digest = ""
    offset: Annotated[int, Field(ge=0, le=2**41)] = 0
    size: Annotated[int, Field(ge=LEAST_PIECE, le=MOST_PIECE)] = LEAST_PIECE


class Piece(Part):
    """What a reply's chunks are: the bytes from an `offset` on, of a content with this `checksum`.

    With a `base`, that is a change against the model of this digest. `model` is the digest of the
    model itself, if it can be a base. See `peer.rounds.live.transfers`.
    """

    checksum: Digest
    offset: Annotated[int, Field(ge=0, le=2**41)]
    base: Digest = ""
    model: Digest = ""


class Work(StrEnum):
    """What a central coordinator can ask of a peer.

    draw: say which initial model of a draw is the best on your data. choose: the same for the
    models of a version. train: train one of them, and keep the result until it is fetched. close:
    the round is over, take over your model.
    """

    DRAW = "draw"
    CHOOSE = "choose"
    TRAIN = "train"
    CLOSE = "close"


ModelNumber = Annotated[int, Field(ge=0, lt=2 * MAX_PEERS)]
"""Number of a coordinator's model: of a node of the tree (cfl), of one of c models (ifca), or 0."""


class Task(Part):
    """What a peer must do in `round`, with the models of the coordinator after round `version`:
    with number `model`, or with all of them if it is None.

    Untrained models are not sent: all peers can compute the initial models of the `draw`.
    """

    work: Annotated[Work, Field(strict=False)]
    round: Round
    version: Round
    model: ModelNumber | None = None
    draw: Annotated[int, Field(ge=0, le=10_000)] = 0


class Stage(StrEnum):
    """Where a node is in the agreement on the encoding.

    no-table: it has nothing to agree on. waiting: it has a summary. fixed: it has the encoding.
    no-encoding: its model reads the data without a shared encoding, and can take none any more.
    """

    NO_TABLE = "no-table"
    WAITING = "waiting"
    FIXED = "fixed"
    NO_ENCODING = "no-encoding"


class Standing(Part):
    """A node's part in the agreement on the encoding.

    `summary`: digest of its summary. `leader`: id of the peer that it follows. `encoding`: digest
    of the encoding that it proposes, accepts or has fixed. `joined`: whether it has its model and
    is in the swarm. `binding`: whether it is there with a schema, or has trained.
    `is_about_classes`: it has no table, and the stage is that of an agreement on classes alone.
    """

    stage: Annotated[Stage, Field(strict=False)] = Stage.NO_TABLE
    summary: Digest = ""
    leader: Digest = ""
    encoding: Digest = ""
    joined: bool = False
    binding: bool = False
    is_about_classes: bool = False

    def for_tables(self) -> Standing:
        """Return what this means for the agreement on tables, which waits for no classes."""
        return self.model_copy(update={"stage": Stage.NO_TABLE}) if self.is_about_classes else self
