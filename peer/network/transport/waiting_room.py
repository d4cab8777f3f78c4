"""Where requests wait that a resting member keeps open: for news, or for a coordinator's task.

A limit on all of them together would make the members beyond it poll, so each has its own seats.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

SEATS: Final = 8
"""[choice] Requests of one member that may wait. Observers on its machine use its key, too."""


class WaitingRoom:
    """Counts the requests that only wait, which a server does not count as work."""

    def __init__(self) -> None:
        self.taken = 0
        self._seats: Counter[str] = Counter()

    def has_seat(self, member: str) -> bool:
        """Tell whether a further request of the member of an id may wait."""
        return self._seats[member] < SEATS

    @contextmanager
    def seat(self, member: str) -> Iterator[None]:
        """Take a seat for a block. Only a known member may have one, or nothing bounds them."""
        self._seats[member] += 1
        self.taken += 1
        try:
            yield
        finally:
            self.taken -= 1
            self._seats[member] -= 1
            if not self._seats[member]:
                del self._seats[member]
