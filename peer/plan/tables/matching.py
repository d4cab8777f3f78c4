"""The plan's tables about whom to learn with: among peers, at a coordinator, and for CFL."""

from __future__ import annotations

from typing import Literal, Self

from pydantic import Field, model_validator

from peer.plan.tables.common import MAX_PEERS, PlanTable


class MatchingPlan(PlanTable):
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


class CentralPlan(PlanTable):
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


class CflPlan(PlanTable):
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
