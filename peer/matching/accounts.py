"""What a peer of `auto` tells the others in a round, so that all can add up their evidence."""

from __future__ import annotations

from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.profile import Profile

HEARD: Final = 32
"""[choice] A round hears so many accounts at most, however large the fleet is."""
NAMED: Final = 16
"""[choice] An account names so many members of a group at most."""
MOST_FINDINGS: Final = 16
UPDATE_VALUES: Final = 1024
"""[choice] An account has so many values of an update. Their cosines are exact to about 0.03."""
MOST_Z: Final = 3.0
"""[choice] No site's finding counts for more, so that it cannot outweigh many others."""


class Finding(NamedTuple):
    """By how many standard errors, `z`, a site does better for its border with a group, of which
    it names some `members`."""

    members: tuple[int, ...]
    z: float


class Account(NamedTuple):
    """A peer's evidence in round `t`.

    Rounds that divide have its `profile` and some values [at most `UPDATE_VALUES`] of its `update`,
    scaled to a largest of 1. A peer that has borders names some `mates` of its own group, and has
    the `findings` of its last search.
    """

    t: int
    profile: Profile | None = None
    update: npt.NDArray[np.float16] | None = None
    mates: tuple[int, ...] = ()
    findings: tuple[Finding, ...] = ()

    @property
    def arrays(self) -> list[npt.NDArray[np.float16]]:
        """The values of its profile and of its update, as far as it has them."""
        values = None if self.profile is None else self.profile.values
        return [array for array in (values, self.update) if array is not None]

    @property
    def size(self) -> int:
        """The bytes of its `arrays`."""
        return sum(array.nbytes for array in self.arrays)
