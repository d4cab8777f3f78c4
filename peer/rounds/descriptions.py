"""What a round tells a matcher that seeks groups of its own site."""

from __future__ import annotations

from itertools import accumulate
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.profile import Profile
from peer.base.rng import Purpose, generator
from peer.learning.learner import Learner, Manifest, Vector
from peer.matching.accounts import UPDATE_VALUES
from peer.rounds.finisher import Finisher


class SiteDescriptions(NamedTuple):
    """The `Descriptions` of a learner. It has the models [e] `before` and `after` a training."""

    learner: Learner
    finisher: Finisher
    seed: int
    before: Vector
    after: Vector

    def profile(self) -> Profile | None:
        """See `peer.matching.abilities.Descriptions`."""
        return self.finisher.profile(self.learner)

    def classes(self) -> int:
        """See `peer.matching.abilities.Descriptions`."""
        return self.finisher.classes(self.learner)

    def update(self) -> npt.NDArray[np.float16] | None:
        """See `peer.matching.abilities.Descriptions`."""
        places = _near_the_output(self.learner.manifest, self.seed)
        update = self.after[places] - self.before[places]
        largest = np.abs(update).max(initial=0)
        return (update / largest).astype(np.float16) if 0 < largest < np.inf else None


def _near_the_output(manifest: Manifest, seed: int) -> npt.NDArray[np.int64]:
    """Return up to `UPDATE_VALUES` places in a vector, which all peers share.

    [choice] They are drawn from the last matrix on, which is the head of most modules. Conflicts
    show there, whereas the noise of a site's samples is everywhere.
    """
    trained = [entry for entry in manifest.entries if entry.trainable]
    starts = accumulate((entry.size for entry in trained), initial=0)
    matrices = [start for entry, start in zip(trained, starts, strict=False) if entry.shape[1:]]
    end = manifest.trainable
    first = max(0, min(matrices[-1] if matrices else 0, end - UPDATE_VALUES))
    count = min(UPDATE_VALUES, end - first)
    return first + np.sort(generator(seed, Purpose.SKETCH).choice(end - first, count, False))
