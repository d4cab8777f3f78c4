"""What an engine tells its workers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.sources import Sources
from peer.data.dataset.card import ModelCard
from peer.data.dataset.partition import PeerData
from peer.data.encoding.own import OwnEncoding
from peer.learning.learner import Manifest
from peer.plan import Plan
from peer.plan.tables.data import Scale
from simulations.engine.common_samples import CommonTest
from simulations.engine.shares import Field

Rows = npt.NDArray[np.int64]


@dataclass(frozen=True)
class Job:
    """What every worker of an engine is told once."""

    plan: Plan
    card: ModelCard
    stacked: bool
    exact: bool
    """Whether peers are mixed one at a time, as on a device."""
    mixed: bool
    """Whether stacks compute in mixed precision."""
    manifest: Manifest
    digest: str
    """That of every peer's model at the start."""
    device: str
    layout: dict[str, Field]
    first: int
    """The plan's index of the engine's peer 0: all other indices count from there."""
    peers: tuple[int, int]
    """First and last-but-one of the peers that this worker trains and evaluates."""
    columns: tuple[int, int]
    """The same of the columns that it compares."""
    modules: tuple[str, ...]
    """Those that register metrics of one's own."""
    sources: Sources
    target: Scale | None
    own: dict[int, OwnEncoding | None]
    """The own encodings of this worker's peers, by the plan's index."""
    held: Sequence[PeerData]
    """The data of each holding, where the arena cannot have them."""
    common: Mapping[int, CommonTest]
    """The common test set by cluster, if the engine has one."""


class Pairs(NamedTuple):
    """Pairs (i, j): peer i wants to know how much peer j resembles it; each [number of pairs]."""

    i: Rows
    j: Rows


class Mixture(NamedTuple):
    """w_i = sum_j weight_ij w_j, the weights [entries] by rows (CSR), and where in them each row's
    own is [n]. Columns are those of the engine's models and the lent ones, by the plan's index.
    `momentum` is beta of `peer.rounds.rules.outer_step`; the rows `restarted` lose theirs."""

    starts: Rows
    columns: Rows
    weights: npt.NDArray[np.float64]
    own: Rows
    momentum: float = 0.0
    restarted: tuple[int, ...] = ()


class Lent(NamedTuple):
    """Models of other engines' peers, as they arrived, in the columns `start` to `stop`: they lie
    in the arena's array `lent`, by the plan's index. `before` of them come before the engine's."""

    models: int
    before: int
    start: int
    stop: int
