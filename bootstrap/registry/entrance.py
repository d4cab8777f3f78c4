"""How peers get in at a bootstrap node: by its address, or by tickets (`bootstrap.tickets`)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

from bootstrap.registry.device_log import DeviceLog
from peer.joining.preview import Preview
from peer.network.transport.transport import Transport
from peer.network.wire.devices import DeviceReport


class Entrance:
    """Lets in all whom the transport admits. Call `open`, enter `connected`, and start `run`."""

    keeps_places = False
    """Whether the index of an absent peer stays its own for ever."""

    preview: Callable[[], Awaitable[Preview]]
    """Finds out what the members have agreed on; the node sets it."""

    def open(self, **options: Any) -> Transport:
        """Make the node's transport, not entered yet; the `options` are those of `Transport`."""
        self._transport = Transport(**options)
        return self._transport

    def connected(self, toml: str) -> AbstractAsyncContextManager[object]:  # noqa: ARG002
        """Listen while the block runs; `toml` is the plan that the node serves."""
        return self._transport

    @property
    def address(self) -> str:
        """Where the node listens, tcp://HOST:PORT, once it is connected."""
        return self._transport.control

    @property
    def advertised(self) -> str:
        """Where peers find the node, for its log."""
        return self.address

    async def run(self) -> None:
        """Do what is due while the node serves."""

    def index_of(self, peer: str) -> int | None:  # noqa: ARG002
        """Return the index that is reserved for a peer, if there is one."""
        return None

    def allows(self, peer: str, index: int) -> bool:  # noqa: ARG002
        """Return whether a peer may have an index."""
        return True

    def reports(self, devices: DeviceLog) -> list[DeviceReport]:
        """Return the report of every device, by index."""
        return devices.reports()
