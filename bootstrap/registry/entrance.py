"""How peers get in at a bootstrap node: by its address, or by tickets (`bootstrap.tickets`)."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from bootstrap.registry.device_log import DeviceLog
from peer.network.transport.transport import Transport
from peer.network.wire.devices import DeviceReport


class Entrance(ABC):
    """Call `open`, enter `connected`, and keep `run` running. The defaults let anybody in whom
    the transport admits."""

    keeps_places = False
    """Whether the index of an absent peer stays its own for ever."""

    @abstractmethod
    def open(self, *, data: bool) -> Transport:
        """Return the node's transport, not entered yet; with `data` it has a data socket."""

    @abstractmethod
    def connected(self, toml: str) -> AbstractAsyncContextManager[object]:
        """Listen while the block runs; `toml` is the plan that the node serves."""

    @property
    @abstractmethod
    def address(self) -> str:
        """Where the node listens, tcp://HOST:PORT, once it is connected."""

    @property
    def advertised(self) -> str:
        """Where peers find the node, for its log."""
        return self.address

    async def run(self) -> None:  # noqa: B027 - optional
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


class ByAddress(Entrance):
    """Peers dial the transport that `make` returns for the keyword `data`."""

    def __init__(self, make: Callable[..., Transport]) -> None:
        self._make = make

    def open(self, *, data: bool) -> Transport:
        self._transport = self._make(data=data)
        return self._transport

    def connected(self, toml: str) -> Transport:  # noqa: ARG002
        return self._transport

    @property
    def address(self) -> str:
        return self._transport.control
