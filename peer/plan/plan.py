"""The plan: what a federation agrees on, and nothing that a device decides for itself.

A plan names methods, models and data sets from what is installed. It can carry neither code nor an
import path, so that taking a stranger's plan is no more than taking numbers.
"""

from __future__ import annotations

import weakref
from pathlib import Path
from typing import Annotated, Any, Literal, Self

import tomli_w
from pydantic import Field, ValidationError, field_validator, model_validator

from peer.base.files.formats import RUN
from peer.base.files.user_files import parse_toml, text_of
from peer.base.flower_app import dotted
from peer.errors import UserError
from peer.plan.adjusted_text import FOUNDED, read_comment, with_comment
from peer.plan.adjustment import changed_keys, obstacle, values_of, with_values
from peer.plan.catalog import FLOWER, LANGUAGE_MODEL, OWN, model_of
from peer.plan.digests import digest_of, without_new_defaults
from peer.plan.methods import AUTO, BY_SUMS, USUAL_GATE, MethodTraits, traits_of
from peer.plan.mistakes import DIGEST, MODEL, NAME, TITLE, describe, meant_key
from peer.plan.module_settings import app_weighting
from peer.plan.periods import ENDLESS, OPEN, Periods, seconds_of
from peer.plan.tables.common import LEAST_MEMBERS, MAX_PEERS, MODULE, ClassName, PlanTable
from peer.plan.tables.data import Encoding, TablePlan, TaskPlan
from peer.plan.tables.matching import CentralPlan, CflPlan, MatchingPlan
from peer.plan.tables.network import NetworkPlan
from peer.plan.tables.partition import PartitionPlan, clusters_by_sizes
from peer.plan.tables.pretrained import USUAL_RANK, LoraPlan, PretrainedPlan
from peer.plan.tables.protection import DefencePlan, PrivacyPlan
from peer.plan.tables.training import FinalPlan, TrainingPlan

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
Name = Annotated[str, Field(pattern=NAME)]


_DIGESTS: dict[tuple[int, MethodTraits], str] = {}
"""Those of the plans alive, by `id`: every message is checked against one. On the plan itself, a
digest would pass to its changed copies."""


class Plan(PlanTable):
    """What a federation agrees on. Equal plans have equal digests; others are refused.

    Examples:
        >>> from panmesh import Plan
        >>> plan = Plan(n=4, method="auto", data="own", table={"label": "diagnosis"})
        >>> Plan.from_toml(plan.to_toml()).digest == plan.digest
        True
    """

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
        description="how peers choose whom to learn with; take auto for your own data",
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
        description="the rules for a module of your own: auto forms only groups that pay, a blend "
        "ends with tuned networks, and the model alone stops early; bootstrap init and "
        "simulate_sites set it",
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

    # The founding values of the adjusted keys. They are no key, so no dump or digest has them.
    _founding_values: tuple[tuple[str, Any], ...] = ()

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
            given = {"data": OWN} | given
            if isinstance(matching := given.get("matching", {}), dict):
                given["matching"] = {"weighting": app_weighting(dotted(given))} | matching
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
    def _can_share(self) -> Self:
        if self.epsilon and not self.by_sums:
            raise ValueError('epsilon is the noise of sums: it needs share = "sums"')
        if self.epsilon and self.privacy.enabled:
            raise ValueError("epsilon and privacy.noise both add noise: leave out one of them")
        if self.by_sums and self.method not in BY_SUMS and not self.traits.is_alone:
            raise ValueError(
                f'{self.method} needs single models, which share = "sums" does not send: the '
                f"method must be {' or '.join(BY_SUMS)}"
            )
        if self.by_sums and self.n > OPEN_PLACES:
            raise ValueError(f'share = "sums" is for at most {OPEN_PLACES} peers')
        return self

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.min_peers is not None and self.min_peers > self.places:
            raise ValueError(f"min_peers = {self.min_peers} is more than n = {self.places}")
        if self.final.sums and self.n > OPEN_PLACES:
            raise ValueError(f"final.sums is for at most {OPEN_PLACES} peers: set it to false")
        names = self.class_names
        if names is not None and len({name.strip() for name in names}) < len(names):
            raise ValueError("class_names has a name twice")
        if names is not None and self.classes not in (None, len(names)):
            raise ValueError(f"class_names are {len(names)}, but classes = {self.classes}")
        if (sizes := self.partition.sizes) is not None and sum(sizes) != self.n:
            raise ValueError(f"partition.sizes are {sum(sizes)} peers in sum, not n = {self.n}")
        if (assigned := self.partition.assignment) is not None and not 0 < len(assigned) == self.n:
            raise ValueError(f"partition.assignment has {len(assigned)} peers, not n = {self.n}")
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
        if self.training.tailor and self.privacy.enabled:
            raise ValueError("[privacy] needs the same training at all peers: omit training.tailor")
        if self.ema and self.proximal:
            raise ValueError(
                "matching.ema and matching.proximal both make the exported model: leave out one"
            )
        if self.defence.rule != "mean" and self.matching.weighting != "uniform":
            raise ValueError(
                f"defence.rule = {self.defence.rule} counts all models equally: "
                f"matching.weighting = {self.matching.weighting} goes with mean only; "
                'set it to "uniform"'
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
        own = traits_of(self.method)
        return BY_SUMS.get(self.method, own) if self.by_sums else own

    @property
    def by_sums(self) -> bool:
        """Whether nothing that is computed from a site's rows leaves it but in masked sums."""
        return self.share == "sums"

    @property
    def averages(self) -> bool:
        """Whether all networks are averaged by masked sums. Under `epsilon` they stay at home."""
        return self.traits.family == "sums" and not self.epsilon

    @property
    def has_noise(self) -> bool:
        """Whether all that leaves a site is differentially private."""
        return bool(self.epsilon) or self.privacy.enabled

    @property
    def budget(self) -> float:
        """The epsilon that a site may spend, if the plan `has_noise`."""
        return self.epsilon or self.privacy.epsilon

    @property
    def hides_scores(self) -> bool:
        """Whether a site's scores, verdict and summary of errors stay on the device."""
        return self.by_sums or self.privacy.enabled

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
        least = min(LEAST_MEMBERS, self.places) if self.by_sums else 2
        return max(least, self.min_peers or self.n)

    @property
    def lockstep(self) -> bool:
        """Whether every exchange of round t uses exactly the snapshots of round t."""
        return self.network.staleness == 0

    @property
    def gated(self) -> bool:
        """Whether peers judge what they receive by samples that they hold out."""
        return self._has_gate and not self.traits.is_alone

    @property
    def judges_by_loss(self) -> bool:
        """Whether the method or a gate asks a learner for the losses of other peers' models."""
        return self.traits.chooses_by_loss or self.traits.gate is not None or self.gated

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
        """Cluster by which a peer's data are dealt and transformed: the assigned one, or else index
        mod K, or by the partition's sizes. [choice] These two balance any first m peers."""
        if self.partition.assignment is not None:
            return self.partition.assignment[index]
        if self.partition.sizes is None:
            return index % self.partition.clusters
        return clusters_by_sizes(self.partition.sizes, self.n)[index]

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
            return self.traits.outer_momentum if holds or self.tailors_blend else 0.0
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
        if self.model == FLOWER:  # an app gives no predictions
            return False
        if self.final.blend is not None:
            return self.final.blend or self.final.single_network
        can = self.task.kind != "custom" and not (self.privacy.enabled or self.adapter)
        return self.final.single_network or ((self.traits.blend or self._wants_sums) and can)

    @property
    def tailors_blend(self) -> bool:
        """Whether the peers end with the candidates for a user's module."""
        return self.tailored and self.blends and not self.has_noise

    @property
    def groups_by_gain(self) -> bool:
        """Whether the peers match by `peer.matching.auto.by_gain`, so that their bags are the
        groups that pay."""
        return self.tailors_blend and self.method == AUTO and not self.by_sums

    @property
    def has_sums(self) -> bool:
        """Whether peers fit common models from masked sums, if their data are of that kind."""
        is_apart = self.final.single_network or self.traits.is_alone or self.privacy.enabled
        return (self._wants_sums or self.by_sums) and self.blends and not is_apart

    @property
    def finds_groups(self) -> bool:
        """Whether a fit of the common models also looks for groups of sites."""
        return self.final.groups and self.has_sums and not self.epsilon

    @property
    def _wants_sums(self) -> bool:
        return self.final.sums or bool(self.epsilon)

    def renews_sums(self, after: int, t: int) -> bool:
        """Tell whether a peer sees to its common models before it trains in round t; its last round
        was `after`. It does so before it first weighs its candidates, and when a period ends."""
        return self.has_sums and (after <= self.validated_until < t or self.periods.ends(t))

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
        """How many of a peer's training samples validate a blend. [choice] A fifth, up to 2,000.

        An adaptive plan takes at least three from nine samples on. A site with fewer shares no
        errors, so sites that are all so small would each have to weigh their models alone.
        """
        least = 3 if self.adaptive and samples >= 9 and not self.has_noise else 0
        return min(max(samples // 5, least), 2000) if self.blends else 0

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
    def adjusted_keys(self) -> list[str]:
        """The dotted keys that have other values than the federation was founded with."""
        return [key for key, _ in self._founding_values]

    @property
    def founding(self) -> Self:
        """The plan before any key of training or of waiting was adjusted."""
        if not self._founding_values:
            return self
        plan = with_values(self, dict(self._founding_values))
        plan._founding_values = ()
        return plan

    def founded_as(self, founding: Plan) -> Self:
        """Return these values as an adjustment of `founding`, in those keys that allow it."""
        keys = [key for key in changed_keys(founding, self) if not obstacle(key, founding, self)]
        plan = self.model_copy()
        plan._founding_values = tuple(values_of(founding, keys).items())
        return plan

    @property
    def digest(self) -> str:
        """32 hex digits; equal iff the `founding` plans are, but for the `ADJUSTABLE` keys."""
        key = id(self), self.traits  # a method of one's own may be registered later
        if key not in _DIGESTS:
            _DIGESTS[key] = self.founding._digest()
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
        return self.commented(tomli_w.dumps(self._dump(exclude_none=True)))

    def commented(self, text: str) -> str:
        """Return a TOML text of this plan's keys, with its founding values if it was adjusted."""
        digest = self.digest if self._founding_values else ""
        return with_comment(text, digest, FOUNDED, dict(self._founding_values))

    def _as_commented(self, text: str) -> Self:
        if (stated := read_comment(text, self)) is None:
            return self
        digest, founding, in_use = stated
        plan = in_use.founded_as(founding)
        # The stated digest is never taken over. It only voids the comment in a file that has since
        # become another plan, as by bootstrap change.
        return plan if plan.digest == founding.digest == digest else self

    @classmethod
    def from_toml(cls, text: str, *, source: str = "the plan") -> Self:
        """Parse a plan. Raises UserError that names the key and what is wrong with it."""
        RUN.check_text(text, source)
        try:
            table = parse_toml(text)
        except ValueError as error:
            raise UserError(f"{source} is not valid TOML: {error}") from None
        try:
            return cls.model_validate(table)._as_commented(text)
        except ValidationError as error:
            hint = 'the manual\'s "Keys of a plan" lists every key'
            if any(item["type"] == "extra_forbidden" for item in error.errors()):
                hint += "; for a key of a newer release, upgrade panmesh on this machine"
            if meant := meant_key(error, cls):
                hint = f"{meant} {hint}"
            raise UserError(f"{source}: " + describe(error), hint) from None

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read a plan file. Raises UserError when it cannot be read or is not a plan."""
        return cls.from_toml(text_of(path, "the plan"), source=str(path))
