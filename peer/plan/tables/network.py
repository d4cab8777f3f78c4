"""The plan's table about the network."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from peer.plan.tables.common import PlanTable


class NetworkPlan(PlanTable):
    """How models travel between peers, and how long a peer waits for others."""

    staleness: Annotated[int, Field(ge=0, le=1000)] | Literal["async"] = Field(
        default=0,
        description="rounds by which a fetched model may be behind: with 0 peers wait for each "
        "other, and with async they never do",
    )
    precision: Literal["float32", "float16", "bfloat16"] = Field(
        default="float32", description="number format in which models and updates are sent"
    )
    quantisation: float | None = Field(
        default=None,
        ge=0,
        le=16,
        description="compresses models by rounding them to steps of this many times the root mean "
        "square of their update; 0 is off; the method decides if not given",
    )
    history: int = Field(default=4, ge=2, le=64, description="recent models that a peer keeps")
    request_timeout: float = Field(
        default=10.0, gt=0, le=600, description="seconds until an unanswered request is given up"
    )
    round_timeout: float = Field(
        default=600.0,
        gt=0,
        description="seconds after which a round goes on without the peers that are late; "
        "a device without any gives up after twelve of them",
    )
    probe_interval: float = Field(
        default=1.0, gt=0, le=60, description="seconds between checks that a peer is alive"
    )
    probe_timeout: float = Field(
        default=0.5, gt=0, le=60, description="seconds until such a check has failed"
    )
    suspicion: float = Field(
        default=4.0,
        gt=0,
        le=600,
        description="seconds until a silent peer counts as dead, times max(1, log10 n)",
    )
    linger: float = Field(
        default=60.0, ge=0, description="seconds that a finished peer waits for the others"
    )
    norm_limit: float = Field(
        default=1e6, gt=0, description="a received model of a larger Euclidean norm is dropped"
    )
    ban_score: float = Field(
        default=100.0,
        gt=0,
        description="penalty points at which a peer is shut out for a while; a bad message costs "
        "30",
    )
