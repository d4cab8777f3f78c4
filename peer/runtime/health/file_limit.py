"""The limit of open files: every connection is one, and libzmq aborts at its start without some."""

from __future__ import annotations

import logging
import resource
from contextlib import suppress
from typing import Final

from peer.errors import UserError

log = logging.getLogger(__name__)

FEWEST: Final = 64
"""Without so many no peer and no bootstrap node starts; a peer alone has 21 open (measured)."""
MORE_OF_A_REPLICA: Final = 16
OF_ANOTHER: Final = 6
"""For every other peer: two connections to it, which are two files each, and two from it."""
MOST_CONNECTED: Final = 512
_OPEN_MAX: Final = 10_240
"""What macOS grants, where it calls the hard limit infinite and refuses to set that."""
_HINT: Final = "ulimit -n 4096, LimitNOFILE= of a service, --ulimit of a container"


def allow_open_files(replicas: int = 1) -> None:
    """Raise the limit of open files to the system's: strangers may hold many connections, and a
    peer without a free file cannot write its state.

    Raises UserError if that is too few for the peers of this process.
    """
    now, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (most, max(now, _OPEN_MAX)):
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, most))
            break
    needed = FEWEST + MORE_OF_A_REPLICA * (replicas - 1)
    if (allowed := _allowed()) is not None and allowed < needed:
        raise UserError(
            f"this process may open {allowed} files, and needs {needed}: every connection is one",
            f"raise the limit: {_HINT}",
        )


def warn_of_few_files(n: int, hosted: int = 1) -> None:
    """Log when the `hosted` peers of this process, among n, can need too many open files."""
    connections = hosted * OF_ANOTHER * min(n - 1, MOST_CONNECTED)
    needed = FEWEST + MORE_OF_A_REPLICA * (hosted - 1) + connections
    if (allowed := _allowed()) is not None and allowed < needed:
        log.warning(
            "this process may open %d files, and %s among %d can need %d; raise the limit: %s",
            allowed,
            "a peer" if hosted == 1 else f"{hosted} peers",
            n,
            needed,
            _HINT,
        )


def _allowed() -> int | None:
    """Return how many files this process may open, None without a limit."""
    allowed, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return None if allowed == resource.RLIM_INFINITY else allowed
