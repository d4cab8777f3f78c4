"""What a process remembers of its proxy: where it has led to, and what it has refused."""

from __future__ import annotations

import logging
import time
from typing import Final, NamedTuple

from peer.base.logs import warn_once
from peer.errors import ProxyRefusalError
from peer.network.reach.proxy import Proxy
from peer.network.wire.address import HostPort

log = logging.getLogger(__name__)

PREFERRED: Final = 600.0
"""Seconds for which the proxy is tried first where it was needed. Otherwise every call would wait
for a firewall that drops it, or leave a thread waiting for a silent name server."""
REFUSED: Final = 60.0
"""Seconds for which a refused request is not repeated. Devices retry every second, which would fill
the proxy's log with failed logins."""


class Passage(NamedTuple):
    """A proxy that has led to a node's `address`, and is tried first `until` a monotonic time."""

    proxy: Proxy
    address: HostPort
    until: float


class ProxyMemory:
    """`passages` has the ids of the nodes whose last call went through a proxy."""

    def __init__(self) -> None:
        self.passages: dict[str, Passage] = {}
        # Until when, the message and the hint. A refused login has None for its address.
        self._refusals: dict[tuple[Proxy, HostPort | None], tuple[float, str, str]] = {}

    def preferred_address(self, node: str) -> HostPort | None:
        """Return the address of a node for which the proxy is asked before any direct attempt."""
        passage = self.passages.get(node)
        return passage.address if passage and time.monotonic() < passage.until else None

    def note_passage(self, node: str, proxy: Proxy, address: HostPort) -> None:
        """Remember that a node has greeted through a proxy."""
        if node not in self.passages:
            log.info("reaching %s through %s", address, proxy)
        if self.preferred_address(node) != address:
            self.passages[node] = Passage(proxy, address, time.monotonic() + PREFERRED)

    def note_refusal(self, proxy: Proxy, address: HostPort, error: ProxyRefusalError) -> None:
        """Remember a refusal, and forget those that are over."""
        now = time.monotonic()
        self._refusals = {key: kept for key, kept in self._refusals.items() if now < kept[0]}
        refused = None if error.is_of_login else address
        self._refusals[proxy, refused] = now + REFUSED, error.message, error.hint
        # Most proxies forbid the ports of other devices, which is no trouble.
        if error.is_of_login or any(own.address == address for own in self.passages.values()):
            warn_once(f"{error}; {error.hint}")

    def check(self, proxy: Proxy, address: HostPort) -> None:
        """Raise ProxyRefusalError if a proxy has just refused the login or this address."""
        for refused in (None, address):
            if (kept := self._refusals.get((proxy, refused))) is not None:
                until, message, hint = kept
                if time.monotonic() < until:
                    raise ProxyRefusalError(message, hint, is_of_login=refused is None)
