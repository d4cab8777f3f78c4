"""The plan's table about the network."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from peer.plan.tables.common import PlanTable


class NetworkPlan(PlanTable):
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
