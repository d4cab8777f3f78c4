"""The plan's tables about whom to learn with: among peers, at a coordinator, and for CFL."""

from __future__ import annotations

from typing import Literal, Self

from pydantic import Field, model_validator

from peer.plan.tables.common import MAX_PEERS, PlanTable


class MatchingPlan(PlanTable):
    """How a peer finds similar peers and averages with them. The defaults suit most uses."""

    l: int = Field(  # noqa: E741
        default=6,
        ge=1,
        le=MAX_PEERS,
        description="peers to compare with; PANM's first stage draws them from outside the last "
        "neighbours",
    )
    k: int = Field(default=3, ge=1, le=MAX_PEERS, description="peers to average with in a round")
    t1: int | None = Field(
        default=None,
        ge=1,
        description="rounds of the first stage (T1), before a peer keeps a list of similar peers; "
        "if not given, half of the rounds, and a third with auto",
    )
    tau: int = Field(default=5, ge=1, description="rounds between two updates of that list")
    naem: Literal["guarded", "paper"] = Field(
        default="guarded",
        description="guarded changes that list only if the similarities form two clear groups; "
        "paper takes every result of the paper's fit (panm-loss, panm-grad)",
    )
    alpha: float = Field(
        default=0.5,
        ge=0,
        le=1,
        description="share of the similarity that comes from the round's updates (g); the rest "
        "comes from the models' change since the start (h)",
    )
    fade: float = Field(
        default=0.1,
        ge=0,
        le=1,
        description="alpha shrinks in proportion once the length of g is below this share of that "
        "of h; 0 never shrinks it, as in the paper",
    )
    evidence: Literal["sketch", "exact"] = Field(
        default="sketch", description="whether peers compare short sketches or whole updates"
    )
    sketch_buckets: int | None = Field(
        default=None,
        ge=16,
        le=65_536,
        description="length of a sketch; if not given, a 16th of the weights, from 64 to 4096",
    )
    loss_samples: int = Field(
        default=100, ge=1, description="training samples that loss-based similarity is computed on"
    )
    weighting: Literal["uniform", "samples"] = Field(
        default="uniform", description="average models equally or by their sample counts"
    )
    merge: Literal["none", "bag", "all"] | None = Field(
        default=None,
        description="whom to average with in the last rounds: as usual (none), all similar peers "
        "(bag), or everybody; the method decides if not given",
    )
    merge_rounds: int = Field(
        default=3, ge=1, le=1_000_000, description="number of those last rounds"
    )
    outer_momentum: float | None = Field(
        default=None,
        ge=0,
        lt=1,
        description="share of a model's last change that is added to the next average; the method "
        "decides if not given",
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
        description="how strongly the shared model attracts the personal one (ditto); 0.1 if not "
        "given",
    )


class CentralPlan(PlanTable):
    """Numbers of the methods that a coordinator runs."""

    clusters: int | None = Field(
        default=None,
        ge=1,
        le=1000,
        description="number of models (ifca); that of the true clusters if not given",
    )
    fraction: float = Field(
        default=1.0, gt=0, le=1, description="share of the peers that take part in a round"
    )
    redraws: int = Field(
        default=20,
        ge=0,
        le=10_000,
        description="how often ifca may redraw its initial models, until each suits some peer best",
    )
    quorum: float = Field(
        default=0.5,
        gt=0,
        le=1,
        description="share of the peers asked that must have answered by a round's deadline",
    )
    quantisation: float | None = Field(
        default=None,
        ge=0,
        le=16,
        description="peers and coordinator send only a round's change, rounded to steps of this "
        "many times its root mean square; new plans for a module have 2; models are exact if it "
        "is 0 or not given",
    )


class CflPlan(PlanTable):
    """When the method cfl splits a cluster of peers in two. Brackets name the rule of a key."""

    rule: Literal["contrast", "paper"] = Field(
        default="contrast",
        description="contrast splits if updates are more alike within the halves than across them; "
        "paper uses only the paper's test",
    )
    eps1: float | None = Field(
        default=None,
        gt=0,
        description="a split needs a mean update below this; if not given, 0.1 of the largest seen "
        "(paper), or 0.6 of it but at least 0.4 of the largest member's update, and the first "
        "split may wait for the common model to learn (contrast)",
    )
    eps2: float | None = Field(
        default=None,
        gt=0,
        description="a split needs some member's update above this; if not given, 0.1 (contrast) "
        "or 0.3 (paper) of the largest mean seen",
    )
    scale: Literal["relative", "absolute"] = Field(
        default="relative",
        description="whether eps1 and eps2 are shares of the largest mean update seen in the "
        "cluster (paper), or in it and those that it came from (contrast)",
    )
    gamma: float | None = Field(
        default=None,
        ge=0,
        lt=1,
        description="largest relative error of a member's update (paper); estimated from the "
        "cosines if not given",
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
        default=3,
        ge=1,
        le=1000,
        description="rounds in a row that must agree on a split (contrast)",
    )
    min_half: int = Field(
        default=2, ge=2, le=MAX_PEERS, description="least size of the smaller half (contrast)"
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
