"""A device's checkpoints.

| state | release | state | release |
|---|---|---|---|
| 0, with another checksum | f270cb2 | 12 | 0.5.0 |
| 1, which states none | 0.1.0 | 13 | 0.6.0 |
| 3 | 0.2.0 | 14 | 0.7.0 |
| 7 | 0.3.0 | 15 | 0.8.0 |
| 9 | 0.4.0 | | |
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from peer.migrate import local_states
from peer.migrate.plans import first_digests

if TYPE_CHECKING:
    from numpy.typing import NDArray

    Tensors = dict[str, NDArray[Any]]

_LOCAL: Final = "local/"


@dataclass
class Stored:
    """A whole checkpoint: its JSON, its tensors by their names in the file, and its `folder`.

    The tensors include those on the shelf. A step may replace them, but cannot write into them.
    """

    meta: dict[str, Any]
    tensors: Tensors
    folder: Path
    plan: Callable[[], Any]
    """Reads the `Plan` beside it, and returns None if there is none."""

    def convert_local(self, step: Callable[[Tensors], Tensors]) -> None:
        """Pass the learner's local state through a `step`, with the names that the learner gave."""
        names = [name for name in self.tensors if name.startswith(_LOCAL)]
        local = {name.removeprefix(_LOCAL): self.tensors.pop(name) for name in names}
        self.tensors |= {_LOCAL + name: tensor for name, tensor in step(local).items()}


def version_by_checksum(metadata: Mapping[str, str], tensors: Tensors) -> int:
    """Return the version of a file that fails today's checksum. Raises ValueError if it is damaged.

    Release f270cb2 had a single tensor, and did not hash its name, type and shape.
    """
    if tensors.keys() == {"model"}:
        content = metadata["meta"].encode() + tensors["model"].tobytes()
        if hashlib.sha256(content).hexdigest() == metadata["sha256"]:
            return 0
    raise ValueError("its checksum does not fit")


def _to_1(stored: Stored) -> None:
    """Release f270cb2 stored neither a schema nor a local state, and had other digests."""
    meta, plan = stored.meta, stored.plan()
    meta["is_bare"] = True
    if plan is not None and meta["plan"] in first_digests(plan):
        if plan.permutes:
            meta["matcher"]["permuted_by"] = meta["plan"]
        meta["plan"] = plan.digest


def _to_8(stored: Stored) -> None:
    """Up to release 0.3.0, a split ignored groups, copies and time."""
    stored.meta["has_plain_split"] = True


def _name_permutation(stored: Stored) -> None:
    """A tree that f270cb2 began keeps the permutation of that release's digest. Up to 0.8.0, a
    checkpoint only said that, and did not name the digest."""
    matcher = stored.meta["matcher"]
    if matcher.pop("permutation", None) and (plan := stored.plan()) is not None:
        for digest in first_digests(plan):
            matcher["permuted_by"] = digest


def _learner_to_8(stored: Stored) -> None:
    if (stored.meta.get("data_schema") or {}).get("classes") == 1:
        stored.convert_local(local_states.regression_to_8)


def _learner_to_16(stored: Stored) -> None:
    stored.convert_local(local_states.to_16)
    stored.meta["matcher"] = local_states.matcher_to_16(stored.meta["matcher"])


_STEPS: Final[tuple[tuple[int, Callable[[Stored], None]], ...]] = (
    (1, _to_1),
    (8, _to_8),
    (8, _learner_to_8),
    (16, _learner_to_16),
    (16, _name_permutation),
)
"""Each step with the version that it leads to, in the order in which they run."""


def convert(stored: Stored, version: int) -> None:
    """Bring a checkpoint of an earlier `version` into today's format.

    A step raises KeyError, TypeError or ValueError for a checkpoint that is damaged.
    """
    for target, step in _STEPS:
        if version < target:
            step(stored)
