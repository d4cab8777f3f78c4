"""For whom data are read, and what follows from that for their split."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.sources.spec import Request
from peer.plan import Plan
from peer.plan.catalog import DATA_SETS

Draw = Callable[[Array, Array, float, int], Array]
"""Classes [m], groups [m], a share and the seed -> which samples [m] are for testing."""


def takes_changes(plan: Plan) -> bool:
    """Tell whether the devices of a plan read their data again while they run."""
    return bool(plan.until is not None or plan.pace) and not plan.privacy.enabled


@dataclass(frozen=True)
class Reading:
    """For whom the data of `spec` are read: for all peers if `dealt`, else for peer `index`, whose
    stored model has the `card`."""

    spec: str
    request: Request
    plan: Plan
    dealt: bool = False
    index: int | None = None
    card: ModelCard | None = None
    is_new: bool = False
    """Whether that peer has learned nothing yet, so its card is that of a model to start from."""
    draw: Draw | None = None
    """What draws the test samples, in place of the usual rule."""

    @property
    def is_private(self) -> bool:
        """Whether noise is to protect these data: they are a device's own, and not built in."""
        is_built_in = self.request.text.partition(":")[0] in DATA_SETS
        return self.plan.has_noise and not (self.dealt or is_built_in)

    @property
    def splits_by_row(self) -> bool:
        """Whether each row's side of the split depends on that row alone. Simulated sites split as
        real ones do. Under DP-SGD, shards and a plain split keep their sides."""
        plan = self.plan
        is_of_sites = self.is_private or (plan.has_noise and plan.partition.kind == "sites")
        keeps_split = "shard" in self.request.options or self.request.has_plain_split
        keeps_split |= plan.partition.kind == "natural"
        return bool(plan.epsilon) or (is_of_sites and not keeps_split)
