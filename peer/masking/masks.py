"""Pairwise masks that cancel in the sum of a whole group, and in no other.

They are those of K. Bonawitz et al., "Practical secure aggregation for privacy-preserving machine
learning", 2017, section 4.0.1. Nothing is secret-shared, so no mask is ever uncovered: a dropout
spoils the step instead. All primitives are those of `cryptography`.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np
import numpy.typing as npt
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from peer.errors import ProtocolError
from peer.masking.requests import Sum

Words = npt.NDArray[np.uint32]

_CHECK = 4
"""Words of zeros at the end. If they are not zero in a total, its masks have not cancelled."""
_LOW = 20
"""A large value travels as two words: so many low bits, and the rest. Neither part's sum over 1,000
members wraps around."""


def size_of(question: Sum) -> int:
    """Return the bytes of a member's masked answer, and of the total."""
    return 4 * (len(question.small) + 2 * len(question.large) + _CHECK)


def words_of(answer: Sum) -> Words:
    """Return a member's answer as words modulo 2^32."""
    large = answer.large
    parts = answer.small, large & (2**_LOW - 1), large >> _LOW, np.zeros(_CHECK, np.int64)
    return np.concatenate(parts).astype("<u4")


def opened(total: bytes, question: Sum) -> Sum | None:
    """Return the totals in the sum of all members' words; None if that sum is noise."""
    if len(total) != size_of(question) or any(total[-4 * _CHECK :]):
        return None
    words = np.frombuffer(total, "<i4").astype(np.int64)
    low, high = np.split(words[len(question.small) : -_CHECK], 2)
    return Sum(words[: len(question.small)], (high << _LOW) + low)


class Masks:
    """The masks of the holder of a fresh `key` in one group, whose public `keys` are by member.
    `listed` is the digest of the list of all members.

    Raises ProtocolError for a key with which nothing secret can be agreed.
    """

    def __init__(self, key: X25519PrivateKey, keys: Mapping[int, bytes], listed: bytes) -> None:
        self._listed, self._step = listed, -1
        self._own = key.public_key().public_bytes_raw()
        try:
            self._secrets = {
                other: key.exchange(X25519PublicKey.from_public_bytes(other))
                for other in keys.values()
                if other != self._own
            }
        except ValueError:
            raise ProtocolError("a key of low order") from None

    def masked(self, words: Words, step: int, history: bytes) -> bytes:
        """Return the `words` of a step plus or minus one stream for each other member.

        The streams depend on the `history`, a hash of all earlier totals. So a collector who has
        told members different totals gets noise (D. Pasquini, D. Francati and G. Ateniese, "Eluding
        secure aggregation in federated learning via model inconsistency", 2022). Raises ValueError
        for a step that is not later than the last one: no stream is used twice.
        """
        if step <= self._step:
            raise ValueError(f"the masks of step {step} are spent")
        self._step, total, zeros = step, words.copy(), bytes(words.nbytes)
        use = b"panmesh sum 1" + self._listed + step.to_bytes(8) + history + len(words).to_bytes(8)
        for other, secret in self._secrets.items():
            # Different public keys can give one secret, so both enter the stream's key. Otherwise a
            # member could offer the twin of another's key, and make two masks of a third cancel.
            pair = b"".join(sorted([self._own, other]))
            key = HKDF(hashes.SHA256(), 32, salt=None, info=use + pair).derive(secret)
            cipher = Cipher(algorithms.ChaCha20(key, bytes(16)), mode=None)
            stream = np.frombuffer(cipher.encryptor().update(zeros), "<u4")
            (np.add if self._own < other else np.subtract)(total, stream, out=total)
        return total.tobytes()
