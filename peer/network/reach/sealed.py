"""A long, secret message from or to a gateway, for a caller that has no CURVE connection.

Call and answer are signed, and each carries an X25519 key that is made for it alone. The content
follows the answer, encrypted by ChaCha20-Poly1305 under the secret of these two keys.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from peer.base import audit, traffic
from peer.errors import DeniedError, ProtocolError, UnreachableError
from peer.network.reach import calls
from peer.network.reach.calls import Denial, Verb
from peer.network.reach.gateway import Gateway, Visit
from peer.network.security.identity import IdentityKey
from peer.network.wire.address import HostPort

MAX_SEALED: Final = 64 * 1024 * 1024
TRANSFER: Final = 60.0
"""Bytes of the content, and seconds for it, at most."""
_TAG: Final = 16
_NONCE: Final = bytes(12)  # each key encrypts one message


def _cipher(own: X25519PrivateKey, other: str) -> ChaCha20Poly1305:
    """Raises ValueError unless `other` is a public key in hexadecimal digits."""
    secret = own.exchange(X25519PublicKey.from_public_bytes(bytes.fromhex(other)))
    return ChaCha20Poly1305(HKDF(SHA256(), 32, None, b"panmesh 1 sealed answer").derive(secret))


async def answer_sealed(gateway: Gateway, visit: Visit, content: bytes) -> None:
    """Answer the call of `ask_sealed`. Raises DeniedError or OSError."""
    own = X25519PrivateKey.generate()
    try:
        sealed = _cipher(own, *visit.arguments(1)).encrypt(_NONCE, content, None)
    except ValueError:
        raise DeniedError(Denial.UNKNOWN) from None
    await gateway.answer(visit, own.public_key().public_bytes_raw().hex(), str(len(sealed)))
    async with asyncio.timeout(TRANSFER):
        await asyncio.get_running_loop().sock_sendall(visit.connection, sealed)


async def ask_sealed(
    key: IdentityKey, node: str, addresses: Iterable[HostPort], verb: Verb
) -> bytes:
    """Return the content of a gateway's `answer_sealed`. Raises as `calls.call`."""
    own = X25519PrivateKey.generate()
    public = own.public_key().public_bytes_raw().hex()
    connection, values = await calls.call(key, node, addresses, verb, public)
    try:
        other, size = values
        async with asyncio.timeout(TRANSFER):
            sealed = await calls.read(connection, min(int(size), MAX_SEALED))
        return _cipher(own, other).decrypt(_NONCE, sealed, None)
    except (OSError, ValueError, InvalidTag):
        raise UnreachableError("the gateway's answer cannot be read") from None
    finally:
        connection.close()


async def tell_sealed(
    key: IdentityKey, node: str, addresses: Iterable[HostPort], verb: Verb, content: bytes
) -> None:
    """Send `content` to a gateway's `hear_sealed`, and wait until that has dealt with it.

    Raises as `calls.call`.
    """
    own = X25519PrivateKey.generate()
    public = own.public_key().public_bytes_raw().hex()
    connection, values = await calls.call(key, node, addresses, verb, public, str(len(content)))
    loop = asyncio.get_running_loop()
    try:
        (other,) = values
        sealed = _cipher(own, other).encrypt(_NONCE, content, None)
        audit.record(node, "handshake", len(sealed))
        traffic.count(len(sealed))
        async with asyncio.timeout(TRANSFER):
            await loop.sock_sendall(connection, sealed)
            await loop.sock_recv(connection, 1)  # the gateway closes the connection
    except (OSError, ValueError):
        raise UnreachableError("the gateway broke off the transfer") from None
    finally:
        connection.close()


async def hear_sealed(gateway: Gateway, visit: Visit, limit: int) -> bytes:
    """Return the content of `tell_sealed`, of at most `limit` bytes.

    Raises DeniedError before the call is answered, and ProtocolError or OSError after that.
    """
    own = X25519PrivateKey.generate()
    other, announced = visit.arguments(2)
    try:
        cipher = _cipher(own, other)
        size = int(announced)
    except ValueError:
        raise DeniedError(Denial.STRANGER) from None
    if not 0 < size <= limit:
        raise DeniedError(Denial.UNKNOWN)
    await gateway.answer(visit, own.public_key().public_bytes_raw().hex())
    async with asyncio.timeout(TRANSFER):
        sealed = await calls.read(visit.connection, size + _TAG)
    try:
        return cipher.decrypt(_NONCE, sealed, None)
    except InvalidTag:
        raise ProtocolError("a sealed message that cannot be opened") from None
