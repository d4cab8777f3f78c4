"""Patches that turn one member list into the next, so that a join sends only what it has changed.

A patch is the new text, compressed by Zstandard with the former text as its dictionary. It gives
back the very bytes that the bootstrap node has signed, so it needs no signature of its own.
"""

from __future__ import annotations

import base64
from typing import Annotated, Final

import zstandard
from pydantic import BaseModel, ConfigDict, Field

from peer.errors import ProtocolError
from peer.network.security.identity import SignedPurpose
from peer.network.security.member_list import Statement
from peer.network.wire.fields import MAX_PLAN, Proof

MAX_PATCHES: Final = 256
"""[choice] Changes by which a member may be behind; after more it gets the whole list."""


class ListPatches(BaseModel):
    """The `patches` from the asker's list to the newest, in Base64, and that list's `proof`."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    patches: Annotated[tuple[str, ...], Field(max_length=MAX_PATCHES)]
    proof: Proof

    def applied_to(self, base: Statement | None) -> Statement:
        """Return the newest list. Raises ProtocolError unless the result has its signature."""
        text = b"" if base is None else base.text.encode()
        # A few bytes can unpack to gigabytes, and a list that has doubled may as well come whole.
        limit = 2 * len(text) + MAX_PLAN
        try:
            for patch in self.patches:
                frame = base64.b64decode(patch, validate=True)
                if not 0 < zstandard.frame_content_size(frame) <= limit:
                    raise ProtocolError("a patch that makes the member list too long")
                text = zstandard.ZstdDecompressor(_dictionary(text)).decompress(frame)
            statement = Statement(text=text.decode(), proof=self.proof)
        except (ValueError, zstandard.ZstdError):
            raise ProtocolError("a patch of the member list that cannot be read") from None
        statement.signer(SignedPurpose.MEMBERS)
        return statement


class ListHistory:
    """The latest changes of one node's member list. Together they are shorter than the list."""

    def __init__(self) -> None:
        self._patches: dict[int, str] = {}
        """By the serial of the list that each applies to, the oldest first."""

    def add(self, serial: int, before: Statement, after: Statement) -> None:
        """Note that the list `before`, which has the `serial`, was replaced."""
        self._patches[serial] = _patch(before.text.encode(), after.text.encode())
        room = len(after.text)
        while len(self._patches) > MAX_PATCHES or sum(map(len, self._patches.values())) > room:
            del self._patches[next(iter(self._patches))]

    def since(self, serial: int, newest: Statement) -> ListPatches | None:
        """Return the way from the list of a serial to the `newest`; None if it is not known."""
        if serial not in self._patches:
            return None
        patches = tuple(patch for base, patch in self._patches.items() if base >= serial)
        return ListPatches(patches=patches, proof=newest.proof)


def _dictionary(text: bytes) -> zstandard.ZstdCompressionDict:
    return zstandard.ZstdCompressionDict(text, dict_type=zstandard.DICT_TYPE_RAWCONTENT)


def _patch(before: bytes, after: bytes) -> str:
    # The default window and table are too small to find the start of a long list again.
    bits = max(10, (len(before) + len(after)).bit_length())
    parameters = zstandard.ZstdCompressionParameters.from_level(
        3, window_log=bits, hash_log=bits - 1
    )
    coder = zstandard.ZstdCompressor(dict_data=_dictionary(before), compression_params=parameters)
    return base64.b64encode(coder.compress(after)).decode()
