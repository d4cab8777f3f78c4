"""The plan: what a federation agrees on, and nothing that a device decides for itself.

A plan names methods, models and data sets from what is installed. It can carry neither code nor an
import path, so that taking a stranger's plan is no more than taking numbers.
"""

from __future__ import annotations

import weakref
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Annotated, Any, Literal, Self

import tomli_w
from pydantic import Field, ValidationError, field_validator, model_validator
from pydantic_core import ErrorDetails

from peer.base.files.formats import RUN
from peer.base.files.user_files import parse_toml, text_of
from peer.errors import UserError
from peer.plan.catalog import HUB, HUB_NAME, LANGUAGE_MODEL, OWN, model_of
from peer.plan.digests import digest_of, without_new_defaults
from peer.plan.methods import USUAL_GATE, Gate, MethodTraits, traits_of
from peer.plan.periods import ENDLESS, OPEN, Periods, seconds_of
from peer.plan.tables.data import METRIC_NAME, Encoding, TablePlan, TaskPlan
from peer.plan.tables.data import PlanTable as _Table
from peer.plan.tables.pretrained import REVISION, USUAL_RANK, LoraPlan, PretrainedPlan

MAX_PEERS = 100_000
OPEN_PLACES = 1000
"""Devices of a federation without n, at most."""
RENEWAL = 10
"""[choice] Rounds between two usable models of a rolling plan."""
ADJUSTABLE = ("until", "pace", "renew", "rolling", "devices")
"""Keys that may change while a federation runs: they are no part of its digest."""
LEAST_GATED = 4
"""Training samples from which on a peer can hold out one for the gate."""
_OPTIONAL_KEYS = (
    ("matching", "outer_momentum"),
    ("matching", "ema"),
    ("matching", "proximal"),
    ("network", "quantisation"),
)
"""Keys that are no part of a plan's digest while they are off: older plans keep their digests."""
ClassName = Annotated[str, Field(min_length=1, max_length=200)]
_NAME, _DIGEST = r"^[a-z0-9][a-z0-9_-]{0,63}$", r"^[0-9a-f]{32}$"
_MODEL = rf"{_NAME}|^{HUB}{HUB_NAME}$"
Name = Annotated[str, Field(pattern=_NAME)]
_IN_WORDS = {
    _NAME: "at most 64 small letters, digits, - and _, with a letter or digit first (pumps-north)",
    _MODEL: f"the name of a built-in model, custom, or {HUB}OWNER/NAME; a folder or a "
    "function goes into --model",
    REVISION: "a commit, a tag or a branch of at most 64 letters, digits, ., - and _",
    _DIGEST: "32 hexadecimal digits in small letters",
    r"^[a-z0-9][a-z0-9_-]{0,31}$": "at most 32 small letters, digits, - and _, not - or _ first",
    r"^[0-9a-f]{64}$": "64 hexadecimal digits in small letters",
    METRIC_NAME: "at most 64 letters, digits, - and _, with a letter first",
}
"""The patterns of texts that people write."""


class MatchingPlan(_Table):
    """Numbers of the method, in the papers' symbols."""

    l: int = Field(default=6, ge=1, le=MAX_PEERS, description="candidate list size")  # noqa: E741
    k: int = Field(default=3, ge=1, le=MAX_PEERS, description="aggregation list size")
    t1: int | None = Field(
        default=None,
        ge=1,
        description="rounds of stage 1 (T1); if not given half of the rounds, of auto a third",
    )
    tau: int = Field(default=5, ge=1, description="NAEM interval")
    alpha: float = Field(
        default=0.5, ge=0, le=1, description="weight of cos(g_i, g_j) against cos(h_i, h_j)"
    )
    fade: float = Field(
        default=0.1,
        ge=0,
        le=1,
        description="alpha counts in full while ||g_i|| is at least this share of ||h_i||, and "
        "less in proportion below; 0: always, as in the paper",
    )
    evidence: Literal["sketch", "exact"] = Field(
        default="sketch", description="what gradient-based similarity is computed from"
    )
    sketch_buckets: int | None = Field(
        default=None,
        ge=16,
        le=65_536,
        description="CountSketch length; min(4096, e // 16), at least 64, if not given",
    )
    loss_samples: int = Field(
        default=100, ge=1, description="training samples that loss-based similarity is computed on"
    )
    weighting: Literal["uniform", "samples"] = Field(
        default="uniform", description="average models equally or by their sample counts"
    )
    merge: Literal["none", "bag", "all"] | None = Field(
        default=None,
        description="whom to average with in the last rounds: as in all rounds, the whole bag, or "
        "all; as the method has it if not given",
    )
    merge_rounds: int = Field(default=3, ge=1, le=1_000_000, description="how many those are")
    outer_momentum: float | None = Field(
        default=None,
        ge=0,
        lt=1,
        description="beta, the share of a model's last change that is added to the next average; "
        "as the method has it if not given",
    )
    ema: float | None = Field(
        default=None,
        ge=0,
        lt=1,
        description="peers evaluate and export a moving average of their models over the rounds, "
        "in which the past has this weight; the last model if not given",
    )
    proximal: float | None = Field(
        default=None,
        gt=0,
        le=100,
        description="lambda, how strongly the shared model attracts the personal one (ditto); 0.1 "
        "if not given",
    )


class PartitionPlan(_Table):
    """How the named data set is dealt to the peers."""

    kind: Literal["none", "rotation", "label-swap", "label-permutation", "natural", "sites"] = (
        Field(
            default="none",
            description="how clusters differ; none: all peers share one distribution; sites: "
            "each peer has all rows of one site, and no clusters are known",
        )
    )
    names: tuple[ClassName, ...] | None = Field(
        default=None, description="name of each peer's site, by index (sites)"
    )
    clusters: int = Field(default=1, ge=1, le=1000, description="number of true clusters, K")
    sizes: tuple[Annotated[int, Field(ge=1, le=MAX_PEERS)], ...] | None = Field(
        default=None, description="peers of each cluster, n in sum; equal if not given"
    )
    skew: Literal["none", "dirichlet", "quantity"] = Field(
        default="none", description="how shares differ beside their clusters"
    )
    concentration: float = Field(
        default=0.5,
        gt=0,
        le=1e6,
        description="of the Dirichlet draw of a skew; smaller: more uneven",
    )
    train_per_peer: int | None = Field(
        default=None,
        ge=1,
        description="class-balanced training samples a peer; an equal share if not given",
    )
    test_per_peer: int = Field(
        default=1000,
        ge=1,
        description="test samples a peer, from its cluster's pool (all when fewer)",
    )

    @model_validator(mode="after")
    def _clusters_fit(self) -> Self:
        allowed = {"none": (1,), "sites": (1,), "rotation": (1, 2, 4), "label-swap": (1, 2, 4)}
        if self.kind in allowed and self.clusters not in allowed[self.kind]:
            known = " or ".join(", ".join(map(str, allowed[self.kind])).rsplit(", ", 1))
            raise ValueError(f"{self.kind} knows clusters = {known}")
        if self.sizes is not None and len(self.sizes) != self.clusters:
            raise ValueError(f"sizes has {len(self.sizes)} numbers for clusters = {self.clusters}")
        return self

    @property
    def makes_clusters(self) -> bool:
        """Whether the partition says which peers belong together."""
        return self.kind not in ("none", "sites")

    @property
    def label(self) -> str:
        """How summaries call it: rotation-4, or none-1+dirichlet-0.1."""
        if self.kind == "sites":
            return self.kind
        skew = "" if self.skew == "none" else f"+{self.skew}-{self.concentration:g}"
        sizes = "" if self.sizes is None else f"({','.join(map(str, self.sizes))})"
        return f"{self.kind}-{self.clusters}{sizes}{skew}"


class CentralPlan(_Table):
    """Numbers of the methods that a coordinator runs."""

    clusters: int | None = Field(
        default=None,
        ge=1,
        le=1000,
        description="number of models, c (ifca); that of true clusters if not given",
    )
    fraction: float = Field(
        default=1.0, gt=0, le=1, description="share of the peers that take part in a round"
    )
    redraws: int = Field(
        default=20,
        ge=0,
        le=10_000,
        description="times that initial models are drawn anew until each is somebody's best",
    )
    quorum: float = Field(
        default=0.5,
        gt=0,
        le=1,
        description="share of those asked whose answers suffice at a live round's deadline",
    )


class CflPlan(_Table):
    """When CFL splits a cluster, in the paper's symbols, and whether updates are permuted."""

    rule: Literal["contrast", "paper"] = Field(
        default="contrast",
        description="what makes a cut sound: cosines inside its halves against those across, "
        "or the paper's gate alone",
    )
    eps1: float | None = Field(
        default=None,
        gt=0,
        description="the mean update is small below it; 0.6 (contrast) or 0.1 (paper) of the "
        "largest seen if not given",
    )
    eps2: float | None = Field(
        default=None,
        gt=0,
        description="a member's update is large above it; 0.1 (contrast) or 0.3 (paper) of the "
        "largest mean seen if not given",
    )
    scale: Literal["relative", "absolute"] = Field(
        default="relative",
        description="whether eps1 and eps2 are shares of the largest mean update seen",
    )
    gamma: float | None = Field(
        default=None,
        ge=0,
        lt=1,
        description="gamma_max, the members' largest relative error, for the gate (paper); "
        "estimated from the cosines if not given",
    )
    contrast: float = Field(
        default=0.7,
        ge=0,
        description="a half of m members is coherent when its mean cosine inside exceeds that "
        "across by contrast / sqrt(m) (contrast)",
    )
    level: float = Field(
        default=1e-3,
        gt=0,
        le=1,
        description="largest chance, by a t test, of a coherent half (contrast)",
    )
    level_both: float = Field(
        default=1e-12,
        ge=0,
        le=1,
        description="largest chance, by a t test, of two halves that need no contrast (contrast)",
    )
    patience: int = Field(
        default=3, ge=1, le=1000, description="sound cuts running that must agree (contrast)"
    )
    min_half: int = Field(
        default=2, ge=2, le=MAX_PEERS, description="members of the smaller half (contrast)"
    )
    permute: bool = Field(
        default=False,
        description="peers permute their updates by a secret that the coordinator does not have",
    )

    @model_validator(mode="after")
    def _scaled(self) -> Self:
        if self.scale == "absolute" and (self.eps1 is None or self.eps2 is None):
            raise ValueError("scale = absolute needs both eps1 and eps2")
        return self


class DefencePlan(_Table):
    """What a peer, or a coordinator, does against models that were meant to harm.

    Lengths are in norms of one's own update of the round; at a coordinator, in the median norm of
    the updates that came from a cluster.
    """

    gate: bool | None = Field(
        default=None,
        description="take a model only if its loss on one's own held-out samples is at most "
        "gate_ratio times that of one's own model, plus gate_margin; as the method has it if not "
        "given, as are its numbers",
    )
    gate_samples: int | None = Field(
        default=None, ge=1, description="training samples that are held out for the gate"
    )
    gate_share: float | None = Field(
        default=None,
        gt=0,
        le=0.5,
        description="share of its training samples that a peer holds out at most",
    )
    gate_ratio: float | None = Field(default=None, ge=0, description="see gate")
    gate_margin: float | None = Field(default=None, ge=0, description="see gate, in nats")
    clip: float | None = Field(
        default=None,
        gt=0,
        description="a model's difference from one's own, or at a coordinator from the cluster's, "
        "is shortened to so many lengths; as long as it is if not given",
    )
    rule: Literal["mean", "median", "trimmed-mean", "krum", "multi-krum", "centred-clipping"] = (
        Field(
            default="mean",
            description="what is made of one's own model and those taken, or at a coordinator of "
            "those that came from a cluster",
        )
    )
    byzantine: int = Field(
        default=1,
        ge=0,
        le=MAX_PEERS,
        description="f, how many of them may be attackers' (trimmed-mean, krum, multi-krum)",
    )
    radius: float = Field(default=1.0, gt=0, description="of centred-clipping, in lengths")
    steps: int = Field(default=3, ge=1, le=1000, description="iterations of centred-clipping")

    @property
    def enabled(self) -> bool:
        """Whether models are mixed in any other way than by their mean."""
        return bool(self.gate) or self.is_robust

    @property
    def is_robust(self) -> bool:
        """Whether clipping or a rule bounds the influence of a single model."""
        return self.clip is not None or self.rule != "mean"

    def gate_numbers(self, usual: Gate = USUAL_GATE) -> Gate:
        """Return the numbers of the gate, those of `usual` where they are not given."""
        given = {name: getattr(self, f"gate_{name}") for name in vars(usual)}
        return replace(usual, **{k: value for k, value in given.items() if value is not None})

    @property
    def measures(self) -> bool:
        """Whether lengths of updates count."""
        return self.clip is not None or self.rule == "centred-clipping"

    @property
    def needs(self) -> int:
        """How many models the rule's guarantee asks for, with f attackers' among them.

        Krum: 2 f + 3 (Blanchard et al. 2017); the trimmed mean: 2 f + 1 (Yin et al. 2018).
        """
        match self.rule:
            case "krum" | "multi-krum":
                return 2 * self.byzantine + 3
            case "trimmed-mean":
                return 2 * self.byzantine + 1
        return 1


UNDEFENDED = DefencePlan()
"""No defence: models are mixed by their mean."""


class PrivacyPlan(_Table):
    """Local training by DP-SGD, in the paper's symbols (Abadi et al. 2016)."""

    noise: float | None = Field(
        default=None,
        gt=0,
        le=1000,
        description="noise multiplier, sigma; without it training is not private",
    )
    clip: float = Field(
        default=1.0, gt=0, description="norm that each sample's gradient is clipped to, C"
    )
    delta: float = Field(
        default=1e-5, gt=0, lt=1, description="far below 1 / (a peer's training samples)"
    )
    epsilon: float = Field(
        default=8.0, gt=0, description="budget of each peer, at which it stops to train"
    )
    repeatable: bool = Field(
        default=False,
        description="noise and batches from the seed, for experiments: then nothing is private",
    )

    @property
    def enabled(self) -> bool:
        """Whether training is by DP-SGD."""
        return self.noise is not None


class TrainingPlan(_Table):
    """Local training: momentum SGD or AdamW, a fresh optimiser every round."""

    optimiser: Literal["sgd", "adamw"] = Field(default="sgd", description="the optimiser")
    steps: int | None = Field(
        default=None,
        ge=1,
        le=1_000_000,
        description="batches per round, whatever a peer's size; whole epochs if not given",
    )
    epochs: int = Field(default=2, ge=1, le=1000, description="local epochs, E")
    batch: int = Field(default=50, ge=1, description="batch size")
    lr: float = Field(default=0.05, gt=0, description="learning rate of round 1")
    lr_decay: float = Field(default=0.99, gt=0, le=1, description="factor a round")
    momentum: float = Field(default=0.9, ge=0, lt=1, description="momentum")
    weight_decay: float = Field(default=0.0, ge=0, description="L2 penalty")
    statistics: Literal["average", "local"] = Field(
        default="average",
        description="running statistics (of BatchNorm): averaged with the neighbours' as weights "
        "are, or each peer's own",
    )
    personal: tuple[Annotated[str, Field(min_length=1, max_length=200)], ...] = Field(
        default=(),
        max_length=100,
        description="tensors that each peer trains and keeps to itself: names of tensors or "
        "layers, with * for any text, or the words head and normalisation",
    )
    prior: bool | None = Field(
        default=None,
        description="each peer adds the logarithms of its own class shares to the logits, in "
        "training and prediction; as the method has it if not given",
    )
    fine_tune: int = Field(
        default=0,
        ge=0,
        le=100,
        description="rounds of local training that each peer adds alone after the last round; it "
        "evaluates and exports their result",
    )

    @field_validator("personal", mode="before")
    @classmethod
    def _one_or_several(cls, given: object) -> object:
        """The layers of an nn.Sequential have numbers as their names."""
        listed = given if isinstance(given, list | tuple) else [given]
        return [str(item) if type(item) is int else item for item in listed]


class FinalPlan(_Table):
    """What each peer makes of the federated model at the end, on its device."""

    blend: bool | None = Field(
        default=None,
        description="export a weighted mean of the federated model, its tuned forms and the "
        "peer's own models; as the method has it if not given",
    )
    single_network: bool = Field(
        default=False, description="export the best network of the blend's candidates instead"
    )
    verdict: bool | None = Field(
        default=None,
        description="train alone as well, and compare on the test samples; if not given, with a "
        "blend and on live peers with their own data",
    )


class NetworkPlan(_Table):
    """How models and evidence travel."""

    staleness: Annotated[int, Field(ge=0, le=1000)] | Literal["async"] = Field(
        default=0, description="0: lockstep; s: a snapshot at most s rounds old; async: the newest"
    )
    precision: Literal["float32", "float16", "bfloat16"] = Field(
        default="float32", description="of models and exact evidence on the wire"
    )
    quantisation: float | None = Field(
        default=None,
        ge=0,
        le=16,
        description="peers round their models to steps of so many times the root mean square of "
        "their update, and send a few bits a value; 0: off; as the method has it if not given",
    )
    history: int = Field(default=4, ge=2, le=64, description="snapshots a peer keeps")
    request_timeout: float = Field(
        default=10.0, gt=0, le=600, description="seconds until an unanswered request is given up"
    )
    round_timeout: float = Field(
        default=600.0,
        gt=0,
        description="seconds after which even lockstep goes on without the late",
    )
    probe_interval: float = Field(
        default=1.0, gt=0, le=60, description="seconds between failure-detection probes"
    )
    probe_timeout: float = Field(
        default=0.5, gt=0, le=60, description="seconds until a probe counts as failed"
    )
    suspicion: float = Field(
        default=4.0,
        gt=0,
        le=600,
        description="seconds a suspect has to refute, times max(1, log10 n)",
    )
    linger: float = Field(
        default=60.0, ge=0, description="seconds a finished peer serves on for those that have not"
    )
    norm_limit: float = Field(
        default=1e6, gt=0, description="a received model of a larger Euclidean norm is dropped"
    )
    ban_score: float = Field(
        default=100.0,
        gt=0,
        description="points of offences from which a peer is left out of exchanges for a while",
    )


_DIGESTS: dict[tuple[int, MethodTraits], str] = {}
"""Those of the plans alive, by `id`: every message is checked against one. On the plan itself, a
digest would pass to its changed copies."""


class Plan(_Table):
    """What a federation agrees on. Equal plans have equal digests; others are refused."""

    name: Name = Field(default="panmesh", description="name of the federation")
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
        description="start when so many are present; all n if not given, and 2 without n",
    )
    seed: int = Field(default=0, ge=0, lt=2**63, description="of every random draw")
    rounds: int = Field(
        default=40,
        ge=1,
        le=1_000_000,
        description='T, rounds to run; may be raised later. "open" is short for until = "open"',
    )
    until: Annotated[int, Field(ge=1, lt=ENDLESS)] | Literal["open"] | None = Field(
        default=None,
        description="live peers go on after round T: up to this round, or without end (open)",
    )
    pace: float = Field(
        default=0.0,
        ge=0,
        le=1e7,
        description='seconds from one live round to the next at least, or a text such as "10m"; '
        "in a rolling plan not during a device's first T rounds",
    )
    renew: int | None = Field(
        default=None,
        ge=1,
        le=1_000_000,
        description="after round T, rounds between two usable models and verdicts; T if not "
        f"given, and {RENEWAL} in a rolling plan",
    )
    rolling: bool | None = Field(
        default=None,
        description="after round T a model keeps about T rounds of learning, and forgets older "
        "ones; on if not given and the rounds are open",
    )
    devices: tuple[Annotated[str, Field(max_length=100)], ...] = Field(
        default=(),
        max_length=MAX_PEERS,
        description="names of the invited devices by index; panmesh fills them in",
    )
    start: str | None = Field(
        default=None,
        pattern=_DIGEST,
        description="digest of the model that replaces w_0; bootstrap init --start-from sets it",
    )
    method: Name = Field(default="panm-grad", description="how peers choose whom to learn with")
    model: str = Field(
        default="mlp",
        pattern=_MODEL,
        description="a built-in model; hf:NAME, a pretrained one; or custom: every peer names its "
        "own with --model",
    )
    model_digest: str | None = Field(
        default=None, pattern=_DIGEST, description="digest of the model's layout and w_0"
    )
    data: Name = Field(
        default="digits", description="a built-in data set, or own: every peer names its own"
    )
    classes: int | None = Field(
        default=None,
        ge=2,
        le=100_000,
        description="number of classes, where own data may lack some",
    )
    class_names: tuple[ClassName, ...] | None = Field(
        default=None,
        min_length=2,
        max_length=10_000,
        description="names of all classes in the order of their numbers, where own data name them",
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

    @model_validator(mode="after")
    def _has_peers_and_rounds(self) -> Self:
        if not self.n and (self.data != OWN or self.partition.kind != "none"):
            raise ValueError('n is missing: only data = "own" without a partition needs none')
        if not self.n and self.traits.needs_n:
            raise ValueError(f"n is missing: {self.method} draws a graph of all n peers")
        if self.last < self.rounds:
            raise ValueError(f"until = {self.until} is less than rounds = {self.rounds}")
        if self.rolls and self.privacy.enabled:
            raise ValueError("[privacy] needs a number of rounds: its epsilon is spent only once")
        return self

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.min_peers is not None and self.min_peers > self.places:
            raise ValueError(f"min_peers = {self.min_peers} is more than n = {self.places}")
        names = self.class_names
        if names is not None and len({name.strip() for name in names}) < len(names):
            raise ValueError("class_names has a name twice")
        if names is not None and self.classes not in (None, len(names)):
            raise ValueError(f"class_names are {len(names)}, but classes = {self.classes}")
        if (sizes := self.partition.sizes) is not None and sum(sizes) != self.n:
            raise ValueError(f"partition.sizes are {sum(sizes)} peers in sum, not n = {self.n}")
        if (sites := self.partition.names) is not None and not len(set(sites)) == len(
            sites
        ) == self.n:
            raise ValueError(f"partition.names must be n = {self.n} different names")
        if self.matching.t1 is not None and self.matching.t1 > self.rounds:
            raise ValueError(
                f"matching.t1 = {self.matching.t1} is more than rounds = {self.rounds}"
            )
        if self.network.quantisation and self.network.precision != "float32":
            raise ValueError(
                f"network.quantisation and network.precision = {self.network.precision} both "
                "round models: leave out one of them"
            )
        if self.ema and self.proximal:
            raise ValueError(
                "matching.ema and matching.proximal both make the exported model: leave out one"
            )
        if self.defence.rule != "mean" and self.matching.weighting != "uniform":
            raise ValueError(
                f"defence.rule = {self.defence.rule} counts all models equally: "
                f"matching.weighting = {self.matching.weighting} goes with mean only"
            )
        return self

    @property
    def places(self) -> int:
        """The number of indices: n, or `OPEN_PLACES` where the membership is open."""
        return self.n or OPEN_PLACES

    @property
    def last(self) -> int:
        """The last round of live peers: T unless they go on, `ENDLESS` with open rounds."""
        return ENDLESS if self.until == "open" else self.until or self.rounds

    @property
    def horizon(self) -> int:
        """The last round that an honest peer can be in. Once a plan goes on, its end may move."""
        return self.rounds if self.until is None else ENDLESS

    @property
    def rolls(self) -> bool:
        """Whether models forget what they learned more than about T rounds ago."""
        return self.until == OPEN if self.rolling is None else self.rolling

    @property
    def periods(self) -> Periods:
        """The rounds that end with a usable model."""
        every = self.renew or (RENEWAL if self.rolls else self.rounds)
        return Periods(self.rounds, every, self.last)

    @property
    def t1(self) -> int:
        """T1: rounds of stage 1; the method's share of the rounds unless the plan says."""
        return self.matching.t1 or max(1, int(self.rounds * self.traits.t1_share))

    @property
    def traits(self) -> MethodTraits:
        """What the plan's method is."""
        return traits_of(self.method)

    @property
    def c(self) -> int:
        """Number of models that a coordinator keeps from the start: of IFCA as many as the
        partition has clusters unless the plan says, else one."""
        several = self.central.clusters or self.partition.clusters
        return several if self.traits.several_models else 1

    @property
    def permutes(self) -> bool:
        """Whether peers permute what they send to the coordinator."""
        return self.traits.sends_updates and self.cfl.permute

    @property
    def quorum(self) -> int:
        """How many peers must be present before round 1."""
        return self.min_peers or self.n or 2

    @property
    def lockstep(self) -> bool:
        """Whether every exchange of round t uses exactly the snapshots of round t."""
        return self.network.staleness == 0

    @property
    def gated(self) -> bool:
        """Whether peers judge what they receive by samples that they hold out."""
        return self._has_gate and not self.traits.is_alone

    @property
    def _has_gate(self) -> bool:
        if self.defence.gate is None:
            # A method's own blend has validation samples, which serve it in the gate's place.
            replaced = self.traits.blend and self.blends
            return self.traits.gate is not None and not self.privacy.enabled and not replaced
        return self.defence.gate

    @property
    def defence_in_use(self) -> DefencePlan:
        """The defence, with the method's own gate and its numbers where the plan says nothing.

        With privacy no method has a gate of its own: its answers are not covered by epsilon.
        """
        numbers = vars(self.defence.gate_numbers(self.traits.gate or USUAL_GATE))
        update = {f"gate_{name}": value for name, value in numbers.items()}
        return self.defence.model_copy(update={"gate": self._has_gate, **update})

    def held_out(self, samples: int) -> int:
        """How many of a peer's training samples are held out, for the gate or for the method.

        [choice] Of at least 4 samples at least one; of fewer none.
        """
        if not (self.gated or self.traits.validates) or samples < LEAST_GATED:
            return 0
        numbers = self.defence.gate_numbers(self.traits.gate or USUAL_GATE)
        return min(numbers.samples, max(1, int(samples * numbers.share)))

    def cluster_of(self, index: int) -> int:
        """Cluster by which a peer's data are dealt and transformed: index mod K, or by the
        partition's sizes. [choice] In both ways any first m peers are balanced."""
        if self.partition.sizes is None:
            return index % self.partition.clusters
        return _dealt(self.partition.sizes, self.n)[index]

    @property
    def knows_clusters(self) -> bool:
        """Whether the partition makes the true clusters. Of data that peers bring themselves, and
        that it neither transforms nor deals by their groups, nobody knows them."""
        return self.partition.makes_clusters or (self.partition.kind == "none" and self.data != OWN)

    @property
    def describes_data(self) -> bool:
        """Whether the plan has [task], [table] or sites. Then tables are always scaled, and only
        the labels that occur are classes."""
        return self.partition.kind == "sites" or (self.task, self.table) != (
            TaskPlan(),
            TablePlan(),
        )

    def name_of(self, index: int) -> str:
        """Name of a peer for people: that of its site, else its index."""
        names = self.devices or self.partition.names or ()
        return (names[index] if index < len(names) else "") or str(index)

    @property
    def has_names(self) -> bool:
        """Whether peers have names of devices or of sites."""
        return bool(self.devices or self.partition.names)

    def true_cluster(self, index: int) -> int | None:
        """True cluster of a peer, None where nobody knows it."""
        return self.cluster_of(index) if self.knows_clusters else None

    def sketch_buckets(self, trainable: int) -> int:
        """CountSketch length for a model of `trainable` values.

        [choice] min(4096, e // 16), at least 64, unless the method has its own: g's and h's sketch
        together then cost an eighth of a model or less, and hidden label swaps, whose clusters
        differ by little, are still seen.
        """
        given = self.matching.sketch_buckets or self.traits.sketch_buckets
        return given or max(64, min(4096, trainable // 16))

    @property
    def merge(self) -> str | None:
        """Whom peers average with in the last rounds: the `bag` or `all`; None: as always."""
        own = self.matching.merge or self.traits.merge
        return None if own == "none" or not self.traits.reads("matching.merge") else own

    @property
    def outer_momentum(self) -> float:
        """beta of `peer.rounds.rules.outer_step`, 0 where there is none."""
        own = self.matching.outer_momentum
        if own is None or not self.traits.reads("matching.outer_momentum"):
            holds = self.traits.momentum_with_adamw or self.training.optimiser != "adamw"
            return self.traits.outer_momentum if holds else 0.0
        return own

    def outer_momentum_in(self, t: int) -> float:
        """beta in round t: 0 in those that merge at the end."""
        merging = self.merge is not None and self.periods.merges(t, self.matching.merge_rounds)
        return 0.0 if merging else self.outer_momentum

    @property
    def ema(self) -> float:
        """Weight of the past in the moving average of a peer's models, 0 where there is none."""
        return (self.matching.ema or 0.0) if self._gossip_reads("matching.ema") else 0.0

    @property
    def proximal(self) -> float:
        """lambda of Ditto's personal model, 0 where there is none."""
        given = self.matching.proximal if self._gossip_reads("matching.proximal") else None
        return given or self.traits.proximal

    @property
    def has_personal_model(self) -> bool:
        """Whether a peer evaluates and exports another model than the one that it shares."""
        return bool(self.ema or self.proximal)

    @property
    def adapter(self) -> LoraPlan | None:
        """The LoRA adapter with its rank and alpha; None where a base is frozen, or there is
        none."""
        rank = self.lora.rank or (USUAL_RANK if self.task.kind == LANGUAGE_MODEL else 0)
        if not rank:
            return None
        # [choice] alpha = 2 r, so that the adapter's scale does not depend on its rank.
        return self.lora.model_copy(update={"rank": rank, "alpha": self.lora.alpha or 2.0 * rank})

    @property
    def prior(self) -> bool:
        """Whether peers have a personal prior. A method's own is off where none can be."""
        if self.training.prior is not None:
            return self.training.prior
        can = self.task.kind == "classification" and model_of(self.model).library != "sklearn"
        return self.traits.prior and can and not (self.privacy.enabled or self.adapter)

    @property
    def blends(self) -> bool:
        """Whether peers choose their final model among candidates. A method's own blend is off
        where none can be."""
        if self.final.blend is not None:
            return self.final.blend or self.final.single_network
        can = self.task.kind != "custom" and not (self.privacy.enabled or self.adapter)
        return self.final.single_network or (self.traits.blend and can)

    @property
    def validated_until(self) -> int:
        """The last round that leaves out the validation samples of a blend; 0 without one.

        [choice] Half of the rounds: the other half is left to learn from these samples, too. A
        rolling plan weighs its candidates again and again, so its rounds never train on them.
        """
        if not self.blends:
            return 0
        return ENDLESS if self.rolls else (self.rounds + 1) // 2

    def validation(self, samples: int) -> int:
        """How many of a peer's training samples validate a blend. [choice] A fifth, up to 2,000."""
        return min(samples // 5, 2000) if self.blends else 0

    @property
    def has_verdict(self) -> bool:
        """Whether peers train alone as well, and compare."""
        return self.blends if self.final.verdict is None else self.final.verdict

    @property
    def quantisation(self) -> float:
        """The step of `peer.network.wire.quantisation`, 0 where models are not quantised."""
        if not self.traits.reads("network.quantisation") or self.network.precision != "float32":
            return 0.0
        given = self.network.quantisation
        return self.traits.quantisation if given is None else given

    @property
    def options(self) -> dict[str, str | float]:
        """The keys that are on, of those that any method among peers can have."""
        names = ("merge", "outer_momentum", "ema", "quantisation")
        found = {name: getattr(self, name) for name in names if not self.traits.is_central}
        return {name: value for name, value in found.items() if value}

    def _gossip_reads(self, key: str) -> bool:
        return not self.traits.is_central and self.traits.reads(key)

    def _dump(self, *, exclude_none: bool = False) -> dict[str, Any]:
        """Return the plan's keys, of those after release 5db6c07 only the ones not at a default."""
        table = self.model_dump(mode="json", exclude_none=exclude_none)
        return without_new_defaults(table, self.model_dump(mode="json", exclude_defaults=True))

    @property
    def digest(self) -> str:
        """32 hex digits; equal iff the plans are, but for the `ADJUSTABLE` keys."""
        key = id(self), self.traits  # a method of one's own may be registered later
        if key not in _DIGESTS:
            _DIGESTS[key] = self._digest()
            weakref.finalize(self, _DIGESTS.pop, key, None)
        return _DIGESTS[key]

    def _digest(self) -> str:
        table = {key: own for key, own in self._dump().items() if key not in ADJUSTABLE}
        if final := table.pop("final", None):  # a verdict changes no model
            final.pop("verdict", None)
            table |= {"final": final} if final else {}
        if self.partition.sizes is None:  # plans from before this key keep their digest
            del table["partition"]["sizes"]
        # What the method decides counts as if the plan said it.
        table["matching"] |= {
            "sketch_buckets": self.matching.sketch_buckets or self.traits.sketch_buckets,
            "merge": self.merge,
        }
        table["defence"] = self.defence_in_use.model_dump(mode="json", include={*table["defence"]})
        if self.defence_in_use.gate_share == USUAL_GATE.share:
            del table["defence"]["gate_share"]
        if self.merge is None:
            del table["matching"]["merge"], table["matching"]["merge_rounds"]
        for part, key in _OPTIONAL_KEYS:
            table[part][key] = getattr(self, key)
            if not table[part][key]:
                del table[part][key]
        return digest_of(table)

    def to_toml(self) -> str:
        """Return the plan as TOML that `from_toml` reads back."""
        return tomli_w.dumps(self._dump(exclude_none=True))

    @classmethod
    def from_toml(cls, text: str, *, source: str = "the plan") -> Self:
        """Parse a plan. Raises UserError that names the key and what is wrong with it."""
        RUN.check_text(text, source)
        try:
            table = parse_toml(text)
        except ValueError as error:
            raise UserError(f"{source} is not valid TOML: {error}") from None
        try:
            return cls.model_validate(table)
        except ValidationError as error:
            hint = "docs/reference/plan.md lists every key"
            if any(item["type"] == "extra_forbidden" for item in error.errors()):
                hint += "; for a key of a newer release, upgrade panmesh on this machine"
            raise UserError(f"{source}: {describe(error)}", hint) from None

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read a plan file. Raises UserError when it cannot be read or is not a plan."""
        return cls.from_toml(text_of(path, "the plan"), source=str(path))


def cause_of(item: ErrorDetails) -> str:
    """Return why pydantic refuses a value, with a pattern in words."""
    rule = _IN_WORDS.get(item.get("ctx", {}).get("pattern", ""))
    return f"write {rule}" if rule else item["msg"].removeprefix("Value error, ")


def describe(error: ValidationError) -> str:
    """Return one line that names each wrong key and why, for people."""
    parts = []
    for item in error.errors(include_url=False):
        key = ".".join(str(part) for part in item["loc"]) or "plan"
        message = cause_of(item)
        parts.append(
            "unknown key " + key if item["type"] == "extra_forbidden" else f"{key}: {message}"
        )
    return "; ".join(parts)


@lru_cache(maxsize=8)
def _dealt(sizes: tuple[int, ...], n: int) -> list[int]:
    """Return each peer's cluster: the one that lags its share most, ties to the first."""
    dealt, found = [0] * len(sizes), []
    for i in range(1, n + 1):
        cluster = max(range(len(sizes)), key=lambda c: sizes[c] * i - dealt[c] * n)
        dealt[cluster] += 1
        found.append(cluster)
    return found
