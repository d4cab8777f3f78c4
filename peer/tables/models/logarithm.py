"""Models of a long-tailed label, which learn its logarithm and answer in its own scale."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any, NamedTuple, Self

import numpy as np

from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData

LINK = "link"
"""The name of an `Exponential`'s own tensor."""
_HEADROOM, _USUAL_REACH = 0.2, 3.5
"""[choice] A prediction's logarithm exceeds that of the site's largest label by so much at most, or
else their mean by so many deviations. The exponential of a far input would be absurd."""


@dataclass(frozen=True)
class Exponential:
    """An estimator whose `inner` one scores the logarithm. Of its `link` (rate, intercept, highest,
    floor), the score is exp(min(rate z + intercept, highest)) + floor for the inner score z."""

    inner: Any
    link: Any

    def _asdict(self) -> dict[str, Any]:
        return {**self.inner._asdict(), LINK: self.link}

    def _replace(self, **arrays: Any) -> Exponential:
        link = arrays.pop(LINK, self.link)
        return Exponential(self.inner._replace(**arrays), link)

    def scores(self, x: Any, xp: Any) -> Any:
        """Return standardised numbers [m, 1] of inputs [m, inputs]; `xp` is numpy or torch."""
        logarithm = self.link[0] * self.inner.scores(x, xp) + self.link[1]
        return xp.exp(xp.minimum(logarithm, self.link[2])) + self.link[3]

    def check(self, inputs: int, k: int) -> None:
        """Raise ValueError unless it is a model of so many inputs and of one number."""
        self.inner.check(inputs, k)
        if k != 1 or self.link.shape != (4,) or not (np.abs(self.link) < 1e30).all():
            raise ValueError("a link of another shape")


class LogLabels(NamedTuple):
    """A standardised label y is learned as z = (ln(y - floor) - centre) / scale."""

    floor: float
    centre: float
    scale: float

    @classmethod
    def of(cls, data: PeerData) -> Self | None:
        """Return how the data's labels are learned; None if the encoding takes no logarithm."""
        logs = None if data.encoding is None else data.encoding.log_target
        target = data.target
        if logs is None or target is None or data.train_y.dtype.kind != "f":
            return None
        floor = -(logs.shift + target.centre) / target.scale
        return cls(floor, logs.centre - math.log(target.scale), logs.scale)

    def logged(self, y: Array) -> Array:
        """Return z [m] of labels y [m]. One that has no logarithm counts as very small."""
        logarithm = np.log((y.astype(np.float64) - self.floor).clip(1e-300))
        return np.asarray(((logarithm - self.centre) / self.scale).clip(-6, 16), np.float32)

    def link(self, z: Array, residuals: Array) -> Array:
        """Return the link [4] of a model with these `residuals` [n], where the labels are z [m].

        The exponential of a mean logarithm is too low for a mean. The residuals tell by how much
        (N. Duan, "Smearing estimate: a nonparametric retransformation method", 1983).
        """
        centred = self.scale * (residuals - residuals.mean(dtype=np.float64))
        smearing = math.log(np.exp(centred.clip(max=10)).mean())
        reach = max(self.scale * float(z.max()) + _HEADROOM, self.scale * _USUAL_REACH)
        highest = self.centre + reach
        return np.array([self.scale, self.centre + smearing, min(highest, 60.0), self.floor])
