"""The one rule by which every wait for other devices ends. It is given the time."""

from __future__ import annotations

import math
from typing import NamedTuple


class Quorum(NamedTuple):
    """A wait ends at once when a `full` number of devices is present. It ends with fewer, but not
    with fewer than `least`, once further ones have had `patience` seconds to come."""

    least: int
    full: float = math.inf
    patience: float = 0.0

    def is_met(self, present: int, waited: float = 0.0) -> bool:
        """Tell whether so many `present` devices may go on, having `waited` so many seconds."""
        return present >= self.full or (present >= self.least and waited >= self.patience)
