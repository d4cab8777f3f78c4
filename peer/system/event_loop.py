"""An event loop that can watch sockets, as ZeroMQ and MQTT need. Windows' usual one cannot."""

from __future__ import annotations

import asyncio
import selectors
import sys
import time
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

Result = TypeVar("Result")

_AT_A_TIME: Final = 500
"""Python's `select` takes 512 sockets on Windows."""
_TURN: Final = 0.01
"""[choice] Seconds between two looks at more sockets than that."""


def run(work: Coroutine[Any, Any, Result]) -> Result:
    """Do what `asyncio.run` does, in a loop that `can_watch_sockets`."""
    if sys.platform == "win32":
        with asyncio.Runner(
            loop_factory=lambda: asyncio.SelectorEventLoop(new_selector())
        ) as runner:
            return runner.run(work)
    else:
        return asyncio.run(work)


def new_selector() -> selectors.BaseSelector:
    """Return a selector for any number of sockets, also for none."""
    return BatchSelector() if sys.platform == "win32" else selectors.DefaultSelector()


def can_watch_sockets() -> bool:
    """Tell whether the running loop has `add_reader`."""
    if sys.platform == "win32":
        return not isinstance(asyncio.get_running_loop(), asyncio.ProactorEventLoop)
    else:
        return True


class BatchSelector(selectors.SelectSelector):
    """Asks for the sockets in batches, where one call would fail. Strangers may open hundreds."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Return the keys that are ready, with their events. Wait `timeout` seconds at most."""
        if 0 < len(self.get_map()) <= _AT_A_TIME:
            return super().select(timeout)
        keys = [*self.get_map().values()]
        ready = []
        for start in range(0, len(keys), _AT_A_TIME):
            with selectors.SelectSelector() as batch:
                for key in keys[start : start + _AT_A_TIME]:
                    batch.register(key.fileobj, key.events, key.data)
                ready += batch.select(0)
        if not ready:  # the caller then asks again
            time.sleep(_TURN if timeout is None else min(_TURN, max(0, timeout)))
        return ready
