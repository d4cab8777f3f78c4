"""The plan's tables about protection: against harmful models, and of the training samples."""

from __future__ import annotations

from dataclasses import replace
from typing import Literal

from pydantic import Field

from peer.plan.methods import USUAL_GATE, Gate
from peer.plan.tables.common import MAX_PEERS, PlanTable


class DefencePlan(PlanTable):
    """What a peer, or a coordinator, does against models that were meant to harm.

    Lengths are in norms of one's own update of the round; at a coordinator, in the median norm of
    the updates that came from a cluster.
    """

    gate: bool | None = Field(
        default=None,
        description="accept a model only if its loss on held-out samples is at most gate_ratio "
        "times that of the peer's own, plus gate_margin; the method decides on all gate keys that "
        "are not given",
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
        description="a model's difference from the peer's own (at a coordinator, the cluster's) is "
        "clipped to this many times the length of an update; no limit if not given",
    )
    rule: Literal["mean", "median", "trimmed-mean", "krum", "multi-krum", "centred-clipping"] = (
        Field(
            default="mean",
            description="how models are combined; all rules but mean limit what a single model can "
            "do",
        )
    )
    byzantine: int = Field(
        default=1,
        ge=0,
        le=MAX_PEERS,
        description="how many of the models may be harmful (trimmed-mean, krum, multi-krum)",
    )
    radius: float = Field(default=1.0, gt=0, description="for centred-clipping, in updates")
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


class PrivacyPlan(PlanTable):
    """Differentially private training, by clipped and noisy gradients (DP-SGD)."""

    noise: float | None = Field(
        default=None,
        gt=0,
        le=1000,
        description="deviation of the noise, as a multiple of clip; without it training is not "
        "private",
    )
    clip: float = Field(
        default=1.0, gt=0, description="norm that each sample's gradient is clipped to"
    )
    delta: float = Field(
        default=1e-5,
        gt=0,
        lt=1,
        description="chance that the guarantee fails; keep it far below 1 / a peer's training "
        "samples",
    )
    epsilon: float = Field(
        default=8.0, gt=0, description="budget of each peer, at which it stops to train"
    )
    repeatable: bool = Field(
        default=False,
        description="draw the noise from the seed, for experiments; then nothing is private",
    )

    @property
    def enabled(self) -> bool:
        """Whether training is by DP-SGD."""
        return self.noise is not None
