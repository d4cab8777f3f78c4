"""What a model records of its best single network: which it is, and what it costs."""

from __future__ import annotations

from typing import Literal

from pydantic import BaseModel, ConfigDict

from peer.base.names import printable
from peer.metrics.headline import headline_named

BRIER = "brier"


class NetworkCost(BaseModel):
    """The scores of a site's best single network and of its blend, on the same samples.

    Attributes:
        metric: the plan's headline metric; on validation samples, "brier" or "rmse".
        network: the score of the network as `network()` returns it. None if it is not defined.
        blend: the score of the blend, likewise.
        measured_on: "test", or "validation" at a site without test samples.
        samples: the number of these samples.
    """

    model_config = ConfigDict(frozen=True)

    metric: str
    network: float | None
    blend: float | None
    measured_on: Literal["test", "validation"]
    samples: int

    def __str__(self) -> str:
        headline = headline_named(self.metric)
        title = "Brier score" if self.metric == BRIER else printable(headline.title, 64)
        samples = f"{self.samples:,} {self.measured_on} samples"
        if self.network is None or self.blend is None:
            return f"the {samples} cannot compare the best single network with the ensemble"
        text = (
            f"the best single network has {title} {headline.format(self.network)} and the ensemble "
            f"{headline.format(self.blend)}, on {samples}"
        )
        if self.measured_on == "validation":
            text += " (there are no test samples, and these also chose both models)"
        return text


class SingleNetwork(BaseModel):
    """The network whose vector a peer exports.

    Attributes:
        candidate: its name among the candidates of a blend.
        cost: its score beside that of the blend.
        is_whole_blend: whether the blend has given all weight to it.
        prior_bias: the name of the tensor that can take in the class prior, if there is one.
        error: its error on the test samples as a verdict counts it, if that is known.
    """

    model_config = ConfigDict(frozen=True)

    candidate: str
    cost: NetworkCost
    is_whole_blend: bool
    prior_bias: str | None
    error: float | None = None
