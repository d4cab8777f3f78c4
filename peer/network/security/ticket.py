"""A ticket: one word that admits one device, or a number of them, to a federation.

It holds the id of the bootstrap node, which pins that node's key, the node's addresses, and a
secret. The device proves that it has the secret by a signature, so the secret is never sent. No
message of this module quotes a ticket.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import os
import re
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Self

import msgpack

from peer.errors import UserError
from peer.network.wire.address import HostPort, is_ip, parse_address

PREFIX: Final = "panmesh1"
SECRET_BYTES: Final = 16
MAX_ADDRESSES: Final = 4
MAX_TICKET_FILE: Final = 16_384
_CHECK_BYTES: Final = 4
_NOISE: Final = re.compile(r"""[\s"'`<>\ufeff\u200b\u2018\u2019\u201c\u201d]|\.\s*$""")
"""What mail programs and editors put around and into a long word."""


@dataclass(frozen=True)
class Ticket:
    """`node` is the bootstrap node's id, 32 hexadecimal digits."""

    node: str
    addresses: tuple[HostPort, ...]
    secret: bytes = field(repr=False)

    def text(self) -> str:
        """Return the ticket in small letters and digits, which no shell changes."""
        hosts = [(ip_address(h).packed if is_ip(h) else h, port) for h, port in self.addresses]
        body = bytes.fromhex(self.node) + self.secret + msgpack.packb(hosts)
        return PREFIX + _letters(body + _check(body))

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the one ticket in a text: wrapped or quoted, or whole among other words.

        Raises UserError.
        """
        found = set()
        for word in re.findall(f"{PREFIX}[a-z2-7]+", text.lower()):
            with suppress(UserError):
                found.add(cls._of(word))
        if len(found) > 1:
            raise UserError(f"there are {len(found)} tickets", "give this device its own")
        return found.pop() if found else cls._of(_NOISE.sub("", text).lower())

    @classmethod
    def load(cls, path: Path) -> Self:
        """Return the ticket in a file. Raises UserError."""
        text = ticket_text(path)
        _check_holds_ticket(text, path)
        return cls.parse(text)

    @classmethod
    def _of(cls, word: str) -> Self:
        letters = word.removeprefix(PREFIX)
        try:
            content = base64.b32decode(letters.upper() + "=" * (-len(letters) % 8))
            body = content[:-_CHECK_BYTES]
            if PREFIX + _letters(body + _check(body)) != word:
                raise ValueError("its checksum")
            addresses = tuple(map(_address, msgpack.unpackb(body[16 + SECRET_BYTES :])))
            if not 0 < len(addresses) <= MAX_ADDRESSES:
                raise ValueError("its addresses")
        except (ValueError, TypeError, UserError, binascii.Error, msgpack.UnpackException):
            raise UserError(
                "the ticket is damaged: a character is wrong or missing",
                f"copy all that bootstrap invite printed: one word that begins with {PREFIX}",
            ) from None
        return cls(body[:16].hex(), addresses, body[16 : 16 + SECRET_BYTES])


def ticket_text(path: Path) -> str:
    """Return the text of a ticket's file, in any encoding. Raises UserError."""
    try:
        with path.open("rb") as file:
            content = file.read(MAX_TICKET_FILE)
    except OSError as error:
        raise UserError(f"cannot read the ticket {path}: {error.strerror}") from None
    # A ticket is ASCII, which UTF-16 (as PowerShell writes it) only spaces out with zeros.
    return content.replace(b"\0", b"").decode("ascii", "ignore")


def check_ticket_file(path: Path) -> None:
    """Raise UserError for a file that holds nothing like a ticket.

    One that is gone or cannot be read passes: a device that has joined no longer needs it. So does
    a pipe, which can be read only once.
    """
    if os.access(path, os.R_OK) and path.is_file():
        _check_holds_ticket(ticket_text(path), path)


def _check_holds_ticket(text: str, path: Path) -> None:
    if PREFIX not in _NOISE.sub("", text).lower():
        raise UserError(
            f"the file {path} holds no ticket",
            f"a ticket is one word that begins with {PREFIX}, and bootstrap invite writes it; "
            "for a host, write tcp://HOST:PORT",
        )


def is_ticket(text: str) -> bool:
    """Tell whether a text is meant as a ticket, whole or not: no host has so long a name."""
    word = _NOISE.sub("", text).lower()
    if re.search(f"{PREFIX}[a-z2-7]{{24}}", word):
        return True
    return re.search("[a-z0-9]{64}", word) is not None and not re.search("[@/]", word)


def _address(entry: tuple[bytes | str, int]) -> HostPort:
    host, port = entry
    name = host if isinstance(host, str) else str(ip_address(host))
    return parse_address(str(HostPort(name, port)))


def _letters(content: bytes) -> str:
    return base64.b32encode(content).decode().rstrip("=").lower()


def _check(body: bytes) -> bytes:
    return hashlib.sha256(PREFIX.encode() + body).digest()[:_CHECK_BYTES]
