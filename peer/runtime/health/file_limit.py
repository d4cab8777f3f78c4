"""The limit of open files: every connection is one, and libzmq aborts at its start without some."""

from __future__ import annotations

import logging
from typing import Final

from peer.errors import UserError
from peer.system.limits import file_limit, raise_file_limit

log = logging.getLogger(__name__)

FEWEST: Final = 64
"""Without so many no peer and no bootstrap node starts; a peer alone has 21 open (measured)."""
MORE_OF_A_REPLICA: Final = 16
OF_ANOTHER: Final = 6
"""For every other peer: two connections to it, which are two files each, and two from it."""
MOST_CONNECTED: Final = 512
_HINT: Final = "ulimit -n 4096, LimitNOFILE= of a service, --ulimit of a container"


def allow_open_files(replicas: int = 1) -> None:
    """Raise the limit of open files to the system's: strangers may hold many connections, and a
    peer without a free file cannot write its state.

    Raises UserError if that is too few for the peers of this process.
    """
    raise_file_limit()
    needed = FEWEST + MORE_OF_A_REPLICA * (replicas - 1)
    if (allowed := file_limit()) is not None and allowed < needed:
        raise UserError(
            f"this process may open {allowed} files, and needs {needed}: every connection is one",
            f"raise the limit: {_HINT}",
        )


def warn_of_few_files(n: int, hosted: int = 1) -> None:
    """Log when the `hosted` peers of this process, among n, can need too many open files."""
    connections = hosted * OF_ANOTHER * min(n - 1, MOST_CONNECTED)
    needed = FEWEST + MORE_OF_A_REPLICA * (hosted - 1) + connections
    if (allowed := file_limit()) is not None and allowed < needed:
        log.warning(
            "this process may open %d files, and %s among %d can need %d; raise the limit: %s",
            allowed,
            "a peer" if hosted == 1 else f"{hosted} peers",
            n,
            needed,
            _HINT,
        )
