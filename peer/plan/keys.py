"""The keys at the top of a plan. Those of its tables are in `peer.plan.tables`."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import Field, field_validator, model_validator

from peer.base.flower_app import dotted
from peer.plan.catalog import CUSTOM, FLOWER, OWN
from peer.plan.methods import AUTO
from peer.plan.mistakes import DIGEST, MODEL, NAME, TITLE
from peer.plan.module_settings import REPLACED, app_weighting, mark_of_mean
from peer.plan.periods import ENDLESS, OPEN, seconds_of
from peer.plan.tables.common import MAX_PEERS, MODULE, ClassName, PlanTable
from peer.plan.tables.data import Encoding, TablePlan, TaskPlan
from peer.plan.tables.matching import CentralPlan, CflPlan, MatchingPlan
from peer.plan.tables.network import NetworkPlan
from peer.plan.tables.partition import PartitionPlan
from peer.plan.tables.pretrained import LoraPlan, PretrainedPlan
from peer.plan.tables.protection import DefencePlan, PrivacyPlan
from peer.plan.tables.training import FinalPlan, TrainingPlan

OPEN_PLACES = 1000
"""Devices of a federation without n, at most."""
RENEWAL = 10
"""[choice] Rounds between two usable models of a rolling plan."""
Name = Annotated[str, Field(pattern=NAME)]


class PlanKeys(PlanTable):
    """The keys of a plan, with their defaults and bounds."""

    name: str = Field(
        default="panmesh",
        pattern=TITLE,
        min_length=1,
        max_length=64,
        description="name of the federation",
    )
    n: int = Field(
        default=0,
        ge=0,
        le=MAX_PEERS,
        description="number of peers (indices 0 to n - 1); 0: devices with their own data join at "
        f"any time, up to {OPEN_PLACES:,}",
    )
    min_peers: int | None = Field(
        default=None,
        ge=2,
        description="learning begins when so many peers are present; if not given, all n, or 2 "
        'without n; at least 3 with share = "sums"',
    )
    seed: int = Field(default=0, ge=0, lt=2**63, description="seed of every random draw")
    rounds: int = Field(
        default=40,
        ge=1,
        le=1_000_000,
        description="rounds until the first usable model, and the last round unless until is "
        'given; may be raised later. "open" is short for until = "open"',
    )
    until: Annotated[int, Field(ge=1, lt=ENDLESS)] | Literal["open"] | None = Field(
        default=None,
        description="devices go on learning after `rounds`: up to this round, or without end "
        "(open)",
    )
    pace: float = Field(
        default=0.0,
        ge=0,
        le=1e7,
        description='least time between two rounds, in seconds or as "10m"; a slower device is '
        "left out; with `rolling`, the first `rounds` rounds have no pauses",
    )
    renew: int | None = Field(
        default=None,
        ge=1,
        le=1_000_000,
        description="rounds from one usable model and verdict to the next, after the first; if not "
        f"given, `rounds`, or {RENEWAL} with `rolling`",
    )
    rolling: bool | None = Field(
        default=None,
        description="whether a model slowly forgets what it learned more than `rounds` rounds ago, "
        "or four times as many if `tailored`; on if not given and the rounds are open",
    )
    devices: tuple[Annotated[str, Field(max_length=100)], ...] = Field(
        default=(),
        max_length=MAX_PEERS,
        description="names of the invited devices by index; panmesh fills them in",
    )
    generation: int = Field(
        default=1,
        ge=1,
        le=1_000_000,
        description="a higher number makes the members of a federation with tickets learn a new "
        "model; bootstrap change raises it",
    )
    start: str | None = Field(
        default=None,
        pattern=DIGEST,
        description="hash of the model that training starts from; bootstrap init --start-from sets "
        "it",
    )
    method: Name = Field(
        default="panm-grad",
        description="how peers choose whom to learn with; the default for a custom model or a "
        "Flower app is auto, which suits your own data, too",
    )
    share: Literal["models", "sums"] = Field(
        default="models",
        description="what leaves a site: its models, or only masked sums, which need three sites; "
        "with sums the method is auto if not given",
    )
    epsilon: float | None = Field(
        default=None,
        ge=0.01,
        le=100,
        description="budget of differential privacy for one row or subject, at privacy.delta; "
        'smaller is stricter. It implies share = "sums", and a table needs an [encoding]',
    )
    model: str = Field(
        default="mlp",
        pattern=MODEL,
        description="a built-in model; hf:NAME, a pretrained one; custom: every peer names its "
        "own with --model; or flower: every peer runs an app with --flower",
    )
    model_digest: str | None = Field(
        default=None, pattern=DIGEST, description="hash of the model's layers and initial weights"
    )
    module: str | None = Field(
        default=None,
        pattern=MODULE,
        description="hash of the layers of the custom module that is being rolled out; devices "
        "with another one wait. bootstrap change --module-of sets it",
    )
    app_server: str | None = Field(
        default=None,
        pattern=f"{DIGEST}|^{REPLACED}$",
        description="hash of a Flower app whose own server code a simulation has found to do what "
        f"this plan does, or {REPLACED} if defence.rule takes its place; panmesh sets it",
    )
    data: Name = Field(
        default="digits", description="a built-in data set, or own: every peer names its own"
    )
    classes: int | None = Field(
        default=None,
        ge=2,
        le=100_000,
        description="number of classes, if a site's data may lack some",
    )
    class_names: tuple[ClassName, ...] | None = Field(
        default=None,
        min_length=2,
        max_length=10_000,
        description="names of all classes in the order of their numbers, if a site may lack some",
    )
    adaptive: bool = Field(
        default=False,
        description="fit the encoding and the models of a table to long tails, large offsets, idle "
        "columns and many classes; bootstrap init and simulate sites set it",
    )
    tailored: bool = Field(
        default=False,
        description="the rules for a module of your own: auto sends only changes, the "
        "ensemble has fine-tuned networks, and the model alone is kept from overfitting; bootstrap "
        "init and simulate_sites set it",
    )
    task: TaskPlan = TaskPlan()
    table: TablePlan = TablePlan()
    encoding: Encoding = Encoding()
    pretrained: PretrainedPlan = PretrainedPlan()
    lora: LoraPlan = LoraPlan()
    matching: MatchingPlan = MatchingPlan()
    partition: PartitionPlan = PartitionPlan()
    central: CentralPlan = CentralPlan()
    cfl: CflPlan = CflPlan()
    defence: DefencePlan = DefencePlan()
    training: TrainingPlan = TrainingPlan()
    final: FinalPlan = FinalPlan()
    privacy: PrivacyPlan = PrivacyPlan()
    network: NetworkPlan = NetworkPlan()

    @model_validator(mode="before")
    @classmethod
    def _open_rounds(cls, given: object) -> object:
        if isinstance(given, dict) and given.get("rounds") == OPEN:
            return {key: own for key, own in given.items() if key != "rounds"} | {"until": OPEN}
        return given

    @model_validator(mode="before")
    @classmethod
    def _implied(cls, given: object) -> object:
        if isinstance(given, dict) and given.get("epsilon") is not None:
            given = {"share": "sums"} | given
        if isinstance(given, dict) and given.get("share") == "sums":
            given = {"method": AUTO} | given
        if isinstance(given, dict) and given.get("model") == FLOWER:
            given = {"data": OWN} | mark_of_mean(dotted(given)) | given
            if isinstance(matching := given.get("matching", {}), dict):
                given["matching"] = {"weighting": app_weighting(dotted(given))} | matching
        return given

    @model_validator(mode="after")
    def _method_for_own_code(self) -> Self:
        """Make `auto` the default for a user's code. The key does not count as given, so that a
        federation which has begun with another method can keep that."""
        if self.model in (CUSTOM, FLOWER) and "method" not in self.model_fields_set:
            vars(self)["method"] = AUTO
        return self

    @model_validator(mode="before")
    @classmethod
    def _alike_under_privacy(cls, given: object) -> object:
        """Epsilon holds only if all peers train alike, so "auto" is the value it starts from."""
        if not isinstance(given, dict):
            return given
        privacy, training = given.get("privacy"), given.get("training")
        if isinstance(privacy, dict) and privacy.get("noise") and isinstance(training, dict):
            return given | {"training": {"tailor": ()} | training}
        return given

    @field_validator("n")
    @classmethod
    def _several(cls, n: int) -> int:
        if n == 1:
            raise ValueError("Input should be greater than or equal to 2")
        return n

    @field_validator("pace", mode="before")
    @classmethod
    def _duration(cls, given: object) -> object:
        return seconds_of(given) if isinstance(given, str) else given
