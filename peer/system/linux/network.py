"""Passes bytes between sockets inside the kernel, and asks it about addresses and devices."""

from __future__ import annotations

import errno
import os
import socket
import struct
import sys
import weakref
from contextlib import suppress
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

if sys.platform == "linux":
    import fcntl

_PASSING: Final = 0x01 | 0x20 | 0x08
"""IFA_F_TEMPORARY, IFA_F_DEPRECATED and IFA_F_DADFAILED of linux/if_addr.h."""
_ATTACH: Final = 0x400454CA
_BARE_FRAMES: Final = 0x0002 | 0x1000
"""TUNSETIFF, and IFF_TAP with IFF_NO_PI, of linux/if_tun.h."""


class Pipe:
    """Holds one read of up to `size` bytes in the kernel, until `empty`.

    Raises OSError where a socket cannot be spliced to a pipe.
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._out, self._in = os.pipe()
        for end in (self._out, self._in):
            weakref.finalize(self, os.close, end)
        if sys.platform == "linux":
            fcntl.fcntl(self._in, fcntl.F_SETPIPE_SZ, 2 * size)
        one, other = socket.socketpair()
        with one, other:  # some sandboxes lack the call, too
            one.send(b"?")
            self.empty(other, self.fill(other))

    def fill(self, source: socket.socket) -> int:
        """Read, and return how many bytes came. Raises OSError."""
        return _splice(source.fileno(), self._in, self._size)

    def empty(self, sink: socket.socket, size: int) -> bytes:
        """Send them, and return those that the sink does not take now, for whatever reason."""
        with suppress(OSError):
            size -= _splice(self._out, sink.fileno(), size)
        rest = b""
        while len(rest) < size:
            rest += os.read(self._out, size - len(rest))
        return rest


def _splice(source: int, sink: int, size: int) -> int:
    if sys.platform == "linux":
        return os.splice(source, sink, size, flags=os.SPLICE_F_NONBLOCK)
    else:
        raise OSError(errno.ENOSYS, "only Linux can splice")


def passing_addresses() -> set[IPv6Address]:
    """Return the addresses that Linux will drop before a ticket expires: those that are temporary
    (RFC 8981), deprecated, or also another machine's."""
    try:
        lines = Path("/proc/net/if_inet6").read_text("ascii", "replace").splitlines()
    except OSError:
        return set()
    flags = {IPv6Address(int(own[0], 16)): int(own[4], 16) for own in map(str.split, lines)}
    return {address for address, own in flags.items() if own & _PASSING}


def open_tap(name: str) -> int:
    """Return the descriptor of a TAP device, which reads and writes whole Ethernet frames. Raises
    OSError."""
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    if sys.platform == "linux":
        fcntl.ioctl(descriptor, _ATTACH, struct.pack("16sH22x", name.encode(), _BARE_FRAMES))
    return descriptor


def has_tcp_port(pid: int, port: int) -> bool:
    """Tell whether a TCP socket in the network namespace of a process has a port."""
    tables = (Path(f"/proc/{pid}/net", name) for name in ("tcp", "tcp6"))
    return any(f":{port:04X} " in table.read_text("ascii") for table in tables if table.exists())


def bytes_moved(pid: int) -> dict[str, int]:
    """Return the bytes that each device in the network namespace of a process has received and
    sent. Raises OSError."""
    lines = Path(f"/proc/{pid}/net/dev").read_text("ascii").splitlines()[2:]
    rows = (line.replace(":", " ").split() for line in lines)
    return {row[0]: int(row[1]) + int(row[9]) for row in rows}
