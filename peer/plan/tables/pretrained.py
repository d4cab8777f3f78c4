"""The plan's tables about a pretrained model: how it reads its inputs, and its adapter."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from peer.plan.tables.common import PlanTable

REVISION = r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}(/[A-Za-z0-9][A-Za-z0-9._-]{0,63}){0,3}$"
USUAL_RANK = 8
"""[choice] Rank of a language model's adapter, unless the plan says."""


class PretrainedPlan(PlanTable):
    """The pretrained model, the *base*. Its weights never change, and never travel."""

    revision: str | None = Field(
        default=None,
        pattern=REVISION,
        description="commit, tag, branch or refs/pr/N on the hub; main if not given",
    )
    max_tokens: int = Field(
        default=256,
        ge=4,
        le=32_768,
        description="a text is cut after so many tokens, or after as many as the base takes",
    )
    image_size: int | None = Field(
        default=None,
        ge=16,
        le=2048,
        description="side in pixels to which the base's preprocessing brings images; its own if "
        "not given",
    )


class LoraPlan(PlanTable):
    """LoRA (Hu et al. 2022): a layer's weight W becomes W + alpha / r B A, and A and B are
    trained."""

    rank: int | None = Field(
        default=None,
        ge=1,
        le=1024,
        description="rank r of A and B; if not given, only a last layer is trained, but a language "
        f"model has rank {USUAL_RANK}",
    )
    alpha: float | None = Field(default=None, gt=0, le=1e4, description="2 * rank if not given")
    targets: tuple[Annotated[str, Field(pattern=r"^[A-Za-z0-9_.]{1,200}$")], ...] = Field(
        default=(),
        max_length=100,
        description="ends of the names of the adapted layers; if not given, those that PEFT takes "
        "for this kind of model, else all linear ones",
    )
