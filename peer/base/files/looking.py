"""How often a process looks at a file that a command may change beside it."""

from __future__ import annotations

import time
from typing import Final

SLOWEST: Final = 5.0
"""Seconds between two looks at a file that has not changed for long."""
_SHARE_OF_QUIET: Final = 0.01


def pause_since(changed: float, quickest: float) -> float:
    """Return the seconds until the next look at a file that last `changed` at a monotonic time.

    Commands come in bursts, so looks are quick after a start or a change, and then become rare.
    """
    quiet = time.monotonic() - changed
    return max(quickest, min(SLOWEST, quiet * _SHARE_OF_QUIET))
