"""What a round gives to a mean of all members, and what it gets back."""

from __future__ import annotations

from enum import IntEnum
from typing import Any, NamedTuple

import numpy.typing as npt

from peer.learning.learner import Manifest


class Of(IntEnum):
    """What a mean is of, in the order in which a round takes them."""

    FIRST_HEAT = 0
    FINAL_HEAT = 1
    NETWORKS = 2
    ERRORS = 3
    FOLDS = 4
    VERDICTS = 5


class Part(NamedTuple):
    """What a member gives to a mean: its `values`, if it has any, with a whole `weight`. `sizes`
    are those that the values can have, and are the same for all members. A network has its
    `manifest`."""

    sizes: tuple[int, ...]
    values: npt.NDArray[Any] | None = None
    weight: int = 1
    manifest: Manifest | None = None


class Mean(NamedTuple):
    """The weighted mean of the `values` that so many `givers` among the `members` had."""

    values: npt.NDArray[Any]
    weight: int
    givers: int
    members: tuple[int, ...]
