"""The messages of panmesh. `peer.network.wire.coding` turns them into bytes, and back.

A message on the wire is a multipart ZeroMQ message `[header, chunk, chunk, ...]`. The header is a
MessagePack map of at most `MAX_HEADER` bytes that is validated into one of the classes below:
unknown fields, wrong types and numbers out of range are errors. Chunks are raw bytes (sketches,
models) that this module never looks into; `peer.network.wire.vectors` decodes them.

Every request carries an `id` that its reply repeats. Every message, replies and refusals too, names
its sender by its peer id ("" from a node that is no peer), and carries the digest of the sender's
plan ("" from one that has no plan yet). Who asks a peer takes an answer from nobody else.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Final, Generic, Literal, TypeVar

from pydantic import ConfigDict, Field

from peer.metrics.difference import Overall
from peer.metrics.verdict import OMITTED_IF_NONE, Verdict
from peer.network.wire.conditions import ToldChoice
from peer.network.wire.fields import (
    CHUNK,
    MAX_DESCRIPTION,
    MAX_PLAN,
    MAX_UPDATES,
    PROTOCOL,
    Address,
    Buffer,
    Digest,
    ErrorsByCandidate,
    FoldValues,
    Index,
    Indices,
    ModelNumber,
    Part,
    Piece,
    Proof,
    Reason,
    Round,
    Standing,
    Status,
    Task,
    Unanswered,
    Update,
    Updates,
    Wanted,
)
from peer.plan.tables.common import MAX_PEERS

_Label = Annotated[int, Field(ge=0, lt=2**31)]
_Count = Annotated[int, Field(ge=1, le=1000)]
_Width = Annotated[int, Field(ge=1, le=48)]


class Message(Part):
    """What all messages have. A subclass with a `kind` is known to `decode` from then on."""

    v: Literal[3] = PROTOCOL
    id: Annotated[int, Field(ge=0, lt=2**32)] = 0
    sender: Annotated[str, Field(pattern=r"^([0-9a-f]{32})?$")] = ""
    plan: Digest = ""
    if TYPE_CHECKING:  # as a field here, it would change the order of keys on the wire
        kind: str

    @classmethod
    def __pydantic_init_subclass__(cls, **_: Any) -> None:
        kind = cls.model_fields.get("kind")
        if kind is not None and not issubclass(cls, KINDS.setdefault(kind.default, cls)):
            raise TypeError(f"another message has the kind {kind.default} already")


KINDS: Final[dict[str, type[Message]]] = {}
"""The class of every message, by its kind."""


class Reply(Message):
    """The answer to a request."""


ReplyT = TypeVar("ReplyT", bound=Reply)


class Request(Message, Generic[ReplyT]):
    """A request names its reply: `Request[Pong]` is answered by a `Pong`, or by `Refused`."""

    # `Request[Pong]` is a class too, which needs no validator of its own at every start.
    model_config = ConfigDict(defer_build=True)

    reply: ClassVar[type[Reply]]
    is_for_observers: ClassVar[bool] = False
    """Whether a node without keys answers it only on its own machine, unless it is observable."""

    @classmethod
    def __pydantic_init_subclass__(cls, **_: Any) -> None:
        super().__pydantic_init_subclass__()
        if arguments := cls.__pydantic_generic_metadata__["args"]:
            cls.reply = arguments[0]
        else:
            cls.model_rebuild()


Response = tuple[Reply, Sequence[Buffer]]
"""A reply and its chunks. They are not copied, so they must not change any more."""


class Enrolled(Reply):
    """The plan as TOML and the index that is now the sender's."""

    kind: Literal["enrolled"] = "enrolled"
    index: Index
    toml: Annotated[str, Field(max_length=MAX_PLAN)]


class Enrol(Request[Enrolled]):
    """To the bootstrap node: give me the plan and an index (the one I had, if I say it)."""

    kind: Literal["enrol"] = "enrol"
    index: Index | None = None


class Known(Reply):
    """The peers that the sender knows: all, or a random draw of as many as fit.

    `unanswered`: the receiver's own addresses at which the sender finds nobody.
    """

    kind: Literal["known"] = "known"
    updates: Updates
    unanswered: Unanswered = ()


class Announce(Request[Known]):
    """To the bootstrap node, now and then: I am here, so far."""

    kind: Literal["announce"] = "announce"
    update: Update


class Members(Request[Known]):
    """Ask for those the receiver knows."""

    kind: Literal["members"] = "members"


class Pong(Reply):
    """Reply to `Ping`; `updates`: gossip, the sender's own first; `unanswered` as in `Known`."""

    kind: Literal["pong"] = "pong"
    updates: Updates
    unanswered: Unanswered = ()


class Ping(Request[Pong]):
    """Ask for a sign of life; `updates`: gossip, the sender's first (none of a bootstrap node)."""

    kind: Literal["ping"] = "ping"
    updates: Updates


class PingRequest(Request[Pong]):
    """Ping `target` for me; answered by its Pong, or refused as unreachable."""

    kind: Literal["ping-request"] = "ping-request"
    target: Address


class Done(Reply):
    """Reply to `Leave`, `Conclusion`, `TellCondition` and `Guess`: noted."""

    kind: Literal["done"] = "done"


class Leave(Request[Done]):
    """I am going: do not wait for me. The state is left, or dead if an error ends the sender."""

    kind: Literal["leave"] = "leave"
    update: Update


class Sketches(Reply):
    """Reply to `Probe`: one chunk, the float32 sketches of g and of h, one after the other."""

    kind: Literal["sketches"] = "sketches"
    round: Round
    buckets: Annotated[int, Field(ge=1, le=65_536)]


class Probe(Request[Sketches]):
    """Send the sketches of g and h of your snapshot of `round`.

    `staleness` None takes the newest snapshot; s one of rounds `round - s` to `round` or newer; the
    answer may wait up to `wait` seconds for it to be published.
    """

    kind: Literal["probe"] = "probe"
    round: Round
    staleness: Annotated[int, Field(ge=0, le=1000)] | None
    wait: Annotated[float, Field(ge=0, le=60)]


class Entries(Reply):
    """Reply to `Lookup`: chunks that hold the short sketch of each of the `owners`, all of `round`.

    The first owner is the sender. `proofs`: each owner's public key and signature, "" without keys.
    """

    kind: Literal["entries"] = "entries"
    round: Round
    owners: Indices
    proofs: Annotated[tuple[Proof, ...], Field(max_length=MAX_UPDATES, strict=False)]


class Lookup(Request[Entries]):
    """Send your directory entry of `round`, and those of `others` that you have; see `Probe`."""

    kind: Literal["lookup"] = "lookup"
    round: Round
    staleness: Annotated[int, Field(ge=0, le=1000)] | None
    wait: Annotated[float, Field(ge=0, le=60)]
    others: Indices = ()


class Model(Reply):
    """Reply to `Pull`: the chunks are a `piece` of the model's `model_bytes` and g's
    `gradient_bytes`, which follow them.

    `samples` is the sender's number of training samples, for averages weighted by it.
    """

    kind: Literal["model"] = "model"
    round: Round
    model_bytes: Annotated[int, Field(ge=1, le=2**40)]
    gradient_bytes: Annotated[int, Field(ge=0, le=2**40)] = 0
    samples: Annotated[int, Field(ge=1, le=2**40)]
    piece: Piece


class Pull(Request[Model]):
    """Send the `wanted` piece of your snapshot of `round`: of the model, and of the local update g
    with it if asked for."""

    kind: Literal["pull"] = "pull"
    round: Round
    staleness: Annotated[int, Field(ge=0, le=1000)] | None
    wait: Annotated[float, Field(ge=0, le=60)]
    gradient: bool = False
    wanted: Wanted = Wanted()


class _WithSummary(Message):
    """The errors of a blend's candidates on so many validation `rows`, and on the `folds`."""

    rows: Annotated[Annotated[float, Field(ge=0, le=1e30)] | None, OMITTED_IF_NONE] = None
    errors_by_candidate: Annotated[ErrorsByCandidate | None, OMITTED_IF_NONE] = None
    folds: Annotated[FoldValues | None, OMITTED_IF_NONE] = None


class Summary(_WithSummary, Reply):
    """Reply to `Consult`; it has no `errors_by_candidate` if the sender gives none."""

    kind: Literal["summary"] = "summary"


class Consult(Request[Summary]):
    """Send the summary of your blend's candidates, as your snapshot of `round` has it; see `Probe`.

    Only plans with a blend have it.
    """

    kind: Literal["consult"] = "consult"
    round: Round
    staleness: Annotated[int, Field(ge=0, le=1000)] | None
    wait: Annotated[float, Field(ge=0, le=60)]


class ToldProfile(Part):
    """A `peer.base.profile.Profile` without its values."""

    classes: Annotated[tuple[_Label, ...], Field(min_length=2, max_length=128, strict=False)]
    counts: Annotated[tuple[_Count, ...], Field(max_length=128, strict=False)]
    widths: Annotated[tuple[_Width, ...], Field(min_length=1, max_length=2, strict=False)]
    unit: Annotated[float, Field(ge=1e-50, le=1e50)]


class ToldFinding(Part):
    """A `peer.matching.accounts.Finding`."""

    members: Indices
    z: Annotated[float, Field(ge=-3, le=3)]


class ToldAccount(Reply):
    """Reply to `Confer`: the sender's account of `round`. The chunks are in float16: the values of
    its `profile`, and then so many `update_values`."""

    kind: Literal["account"] = "account"
    round: Round
    profile: Annotated[ToldProfile | None, OMITTED_IF_NONE] = None
    update_values: Annotated[int, Field(ge=0, le=1024)] = 0
    mates: Indices = ()
    findings: Annotated[tuple[ToldFinding, ...], Field(max_length=16, strict=False)] = ()


class Confer(Request[ToldAccount]):
    """Send the account that your snapshot of `round` has; see `Probe`. Only `auto` has it."""

    kind: Literal["confer"] = "confer"
    round: Round
    staleness: Annotated[int, Field(ge=0, le=1000)] | None
    wait: Annotated[float, Field(ge=0, le=60)]


class RaceResult(Reply):
    """Reply to `AskRace`: by recipe, the sender's `errors` on so many validation `samples`, if it
    gives any; and what it has `chosen`, if it has and may tell."""

    kind: Literal["race-result"] = "race-result"
    errors: Annotated[
        dict[Annotated[str, Field(max_length=32)], Annotated[float, Field(ge=0, le=1)]],
        Field(max_length=16),
    ] = Field(default_factory=dict)
    samples: Annotated[int, Field(ge=0, le=2**40)] = 0
    chosen: Annotated[ToldChoice | None, OMITTED_IF_NONE] = None


class AskRace(Request[RaceResult]):
    """Send your errors in a `heat` of `peer.rounds.race`, or without one your choice. Wait up to
    `wait` seconds for that, and then refuse. With no time to wait, say what you have."""

    kind: Literal["ask-race"] = "ask-race"
    heat: Annotated[int, Field(ge=0, le=1)] | None
    wait: Annotated[float, Field(ge=0, le=60)]


class Posted(Reply):
    """Reply to `Collect`: the chunks are what the sender has posted."""

    kind: Literal["posted"] = "posted"


class Collect(Request[Posted]):
    """Send what you have posted under `topic` for the masked sums, and wait up to `wait` seconds
    for it. See `peer.masking.session`. Only plans with sums have it. `mean` numbers the sums of
    the rounds, under `share = "sums"`."""

    kind: Literal["collect"] = "collect"
    topic: Annotated[str, Field(pattern=r"^[a-z]{1,8}( [0-9a-f]{1,64}){0,2}$")]
    wait: Annotated[float, Field(ge=0, le=60)]
    mean: Annotated[Annotated[int, Field(ge=0, lt=2**40)] | None, OMITTED_IF_NONE] = None


class Reached(Reply):
    """Reply to `Await`: how far the sender is."""

    kind: Literal["reached"] = "reached"
    status: Status


class Await(Request[Reached]):
    """Answer when you have finished `round` (or after `wait` seconds, however far you are)."""

    kind: Literal["await"] = "await"
    round: Round
    wait: Annotated[float, Field(ge=0, le=60)]


class AllReached(Reply):
    """Reply to `AwaitAll`. The `status` has the last round that all have finished, except those
    that nobody waits for. Some peer has already `passed_over` these for being late."""

    kind: Literal["all-reached"] = "all-reached"
    status: Status
    passed_over: Indices = ()


class AwaitAll(Request[AllReached]):
    """Answer when all peers but the `excused` have finished `round`, or refuse after `wait` s.

    With `branch`, only those count that are below you in the tree of `peer.rounds.live.barrier`,
    and you.
    """

    kind: Literal["await-all"] = "await-all"
    round: Round
    wait: Annotated[float, Field(ge=0, le=60)]
    branch: bool
    excused: Indices = ()


class Assignment(_WithSummary, Reply):
    """Reply to `Report`: the receiver's task, None while there is none. `data_port`: where the
    coordinator serves its models, on the same host.

    A task to close a round has one chunk: for each of the n peers the number of its model, then for
    each the number of the model that it trained in this round (int32, little-endian, -1: none).
    That of the last round comes with the peers' pooled summary, if they have given any.
    """

    kind: Literal["assignment"] = "assignment"
    data_port: Annotated[int, Field(ge=1, le=65_535)]
    task: Task | None = None


class Report(_WithSummary, Request[Assignment]):
    """Tell the coordinator what was done, and ask for the next task.

    `size` and `trainable`: numbers of values of the sender's model; `samples`: of its training
    samples; `fingerprint`: of its permutation, "" without one. `done`: the last finished task;
    `choice`: the model that it chose; `failed`: there is nothing to fetch. The answer may wait up
    to `wait` seconds for a task. It has the summary of its blend's candidates, once there is one.
    """

    kind: Literal["report"] = "report"
    update: Update
    size: Annotated[int, Field(ge=1, le=2**40)]
    trainable: Annotated[int, Field(ge=1, le=2**40)]
    samples: Annotated[int, Field(ge=1, le=2**40)]
    fingerprint: Annotated[str, Field(pattern=r"^([0-9a-f]{16})?$")] = ""
    done: Task | None = None
    choice: ModelNumber | None = None
    failed: bool = False
    wait: Annotated[float, Field(ge=0, le=60)] = 0.0


class Parcel(Reply):
    """Reply to `Fetch`: the chunks are a `piece` of the `size` bytes of one vector. There is no
    piece of a model that is still the initial one."""

    kind: Literal["parcel"] = "parcel"
    round: Round
    number: ModelNumber
    size: Annotated[int, Field(ge=0, le=2**40)]
    piece: Annotated[Piece | None, OMITTED_IF_NONE] = None


class Fetch(Request[Parcel]):
    """To the coordinator: send your model `number` of version `round`. From the coordinator: send
    your result of `round` for model `number`. What is `wanted` is as in a `Pull`."""

    kind: Literal["fetch"] = "fetch"
    round: Round
    number: ModelNumber
    wanted: Wanted = Wanted()


class Description(Reply):
    """Reply to `Describe`: chunks that hold the canonical JSON of the schema of peer `index`."""

    kind: Literal["description"] = "description"
    index: Index
    size: Annotated[int, Field(ge=1, le=MAX_DESCRIPTION)]


class Describe(Request[Description]):
    """Ask a peer or a bootstrap node for its schema, the meaning of inputs and classes. Peers that
    are refused for another schema get an answer, too."""

    kind: Literal["describe"] = "describe"


class Met(Reply):
    """Reply to `Meet`; `updates`: peers that the sender knows, a peer's own first. `present`: how
    many it knows."""

    kind: Literal["met"] = "met"
    standing: Standing
    updates: Updates
    present: Annotated[int, Field(ge=0, le=MAX_PEERS)]


class Meet(Request[Met]):
    """Exchange standings; `update` is the sender's, without a model (None from a coordinator)."""

    kind: Literal["meet"] = "meet"
    update: Update | None = None
    standing: Standing = Standing()


class Shared(Reply):
    """Reply to `Share`, `Sync`, `ShowDevices` and `FetchStart`: chunks that hold the content."""

    kind: Literal["shared"] = "shared"


class Share(Request[Shared]):
    """Send the summary or the encoding that your standing names by `digest`."""

    kind: Literal["share"] = "share"
    digest: Digest


class ShownPlan(Reply):
    """Reply to `ShowPlan`: the plan as TOML."""

    kind: Literal["shown-plan"] = "shown-plan"
    toml: Annotated[str, Field(max_length=MAX_PLAN)]


class ShowPlan(Request[ShownPlan]):
    """An observer asks a bootstrap node for the plan, and takes no index."""

    is_for_observers = True
    kind: Literal["show-plan"] = "show-plan"


class ShowDevices(Request[Shared]):
    """An observer asks a bootstrap node for its `peer.network.wire.devices.DeviceReport` of every
    device."""

    is_for_observers = True
    kind: Literal["show-devices"] = "show-devices"


class Conclusion(Request[Done]):
    """To the bootstrap node: my verdict after `round`, and whom I learned with. Under `share =
    "sums"` there is only the verdict over all sites."""

    kind: Literal["conclusion"] = "conclusion"
    round: Round
    verdict: Verdict | None = None
    partners: Indices = ()
    overall: Overall | None = None


class TellCondition(Request[Done]):
    """To the bootstrap node: my `condition` as JSON, and the Unix `time` by my clock."""

    kind: Literal["tell-condition"] = "tell-condition"
    condition: Annotated[str, Field(max_length=24_000)] = "{}"
    time: Annotated[float, Field(ge=0, le=1e11)]


class HeldCondition(Reply):
    """Reply to `CheckCondition`: the `digest` of the receiver's condition as the sender has it;
    empty if it has none, or wants it again."""

    kind: Literal["held-condition"] = "held-condition"
    digest: Digest = ""


class CheckCondition(Request[HeldCondition]):
    """To the bootstrap node: which of my conditions do you have?"""

    kind: Literal["check-condition"] = "check-condition"


class Guess(Request[Done]):
    """To the bootstrap node: what my label holds, and how many rows I have. See `task.infer`."""

    kind: Literal["guess"] = "guess"
    is_quantity: bool = False
    has_names: bool = False
    rows: Annotated[int, Field(ge=0, le=2**40)] = 0


class Sync(Request[Shared]):
    """Take my signed `routes`, and send what is newer than the member list of `serial` and the
    `position` of your `epoch`; wait up to `wait` seconds for it. See `peer.network.reach.board`."""

    kind: Literal["sync"] = "sync"
    serial: Annotated[int, Field(ge=0, lt=2**63)]
    epoch: Digest = ""
    position: Annotated[int, Field(ge=0, lt=2**63)] = 0
    routes: Annotated[str, Field(max_length=8192)] = ""
    wait: Annotated[float, Field(ge=0, le=60)] = 0.0


class FetchStart(Request[Shared]):
    """To the bootstrap node: send up to `MAX_SHARED` bytes of the model that replaces w_0.

    To a peer: the same of the last digits of your w_0; see `peer.learning.last_digits`.
    """

    kind: Literal["fetch-start"] = "fetch-start"
    offset: Annotated[int, Field(ge=0, le=2**40)]


class Observed(Reply):
    """Reply to `Observe`: one chunk, lines as `peer.storage.journal` has them; none if empty.

    `left_out`: whom the sender leaves out of exchanges, because of offences.
    """

    kind: Literal["observed"] = "observed"
    index: Index
    size: Annotated[int, Field(ge=0, le=CHUNK)]
    left_out: Indices = ()


class Observe(Request[Observed]):
    """An observer asks a peer for the rows of its rounds after round `after`."""

    is_for_observers = True
    kind: Literal["observe"] = "observe"
    after: Round


class Refused(Reply):
    """The request is not answered, and why; `detail` is printable ASCII, as it ends up in logs."""

    kind: Literal["refused"] = "refused"
    reason: Annotated[Reason, Field(strict=False)]
    detail: Annotated[str, Field(pattern=r"^[ -~]{0,300}$")] = ""
