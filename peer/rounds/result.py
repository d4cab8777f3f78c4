"""What a peer's run returns, with any method."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy.typing as npt

from peer.errors import UserError
from peer.learning.learner import Scores, Vector, columns_of
from peer.learning.trial import APP_HINT, SCALE_HINT
from peer.metrics.headline import ACCURACY, Headline
from peer.metrics.rows import MetricRow


@dataclass(frozen=True)
class Result:
    """What a peer has learned: its `model` as one vector [e], and its `scores` on its test set.

    `site` is its name, if the sites have names. `bag` has the peers that it learns with, `state` is
    its directory, and `headline` is the plan's metric. Training `diverged` in so many rounds, and a
    peer is `untrained` if it did in all. It predicts on `device`. `keeps` is internal.

    Examples:
        >>> from panmesh import Plan, run
        >>> result = run(Plan(n=2, rounds=1, data="digits"))[0]
        >>> print(f"accuracy {result.score:.2f} after {result.rounds} round")
        accuracy 0... after 1 round
        >>> result.export("digits.safetensors")
    """

    index: int
    rounds: int
    model: Vector = field(repr=False)
    scores: Scores
    bag: frozenset[int]
    state: Path
    keeps: object = field(default=None, repr=False, compare=False)
    diverged: int = 0
    untrained: bool = False
    headline: Headline = ACCURACY
    site: str | None = None
    device: str = field(default="cpu", repr=False)

    @property
    def score(self) -> float | None:
        """The main metric on the peer's test set; None where that set does not define it."""
        return self.headline.of(
            MetricRow(t=self.rounds, index=self.index, **columns_of(self.scores))
        )

    def predict(self, inputs: Any) -> npt.NDArray[Any]:
        """Return the class number [m] of each input, or in regression a value in the label's unit.

        Inputs are a data frame of raw rows, or [m, *shape], scaled as the training inputs were.
        """
        from peer.export.model import load_model

        return load_model(self.state, device=self.device).predict(inputs)

    def export(
        self,
        out: Path | str,
        form: str | None = None,
        *,
        network: bool = False,
        with_state: bool = False,
    ) -> None:
        """Write the model for use elsewhere: .safetensors, .pt2 (torch.export) or .onnx.

        A Flower app's arrays go to .safetensors or .npz. `export_model` says what `network` and
        `with_state` do.
        """
        from peer.export.model import export_model

        export_model(
            self.state, out, form, device=self.device, network=network, with_state=with_state
        )


def check_trained(results: Sequence[Result]) -> None:
    """Raise UserError when every training of one of these peers diverged."""
    lost = [result.index for result in results if result.untrained]
    if lost:
        peers = f"peer {lost[0]}" if len(lost) == 1 else f"peers {', '.join(map(str, lost))}"
        hint = APP_HINT if results[0].scores.by_app else SCALE_HINT
        raise UserError(f"training diverged in every round of {peers}", hint)
