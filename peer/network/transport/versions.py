"""Decides when a peer exits because the others speak another version of the protocol."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import NoReturn

from peer.errors import UserError, VersionError
from peer.network.wire.fields import PROTOCOL

PATIENCE = 3.0
"""Seconds for which a node of this peer's version may still answer."""


class VersionWatch:
    """Collects the messages of other versions, until a node of this version answers.

    A reply counts, because this peer dialled that node. A request counts only if it names one of
    the digests in `plans`, so that stray traffic does not end a peer.
    """

    def __init__(self) -> None:
        self.plans: Collection[str] = ()
        self._understood = False
        self._since: float | None = None
        self._error: UserError | None = None
        self._hopeless = asyncio.Event()

    def understood(self) -> None:
        """Note that another node has answered in this version: the peer stays from now on."""
        self._understood = True

    def note(self, error: VersionError, who: str, now: float, *, dialled: bool) -> None:
        """Note a message of another version from `who`, at `now` seconds."""
        if self._understood or error.version is None or not (dialled or error.plan in self.plans):
            return
        if self._since is None:
            self._since = now
        if now - self._since >= PATIENCE:
            version = error.version
            where = "there" if version < PROTOCOL else "on this machine"
            self._error = UserError(
                f"{who} speaks protocol version {version}, and this panmesh version {PROTOCOL}",
                f"upgrade panmesh {where}, then start both again: their states are kept",
            )
            self._hopeless.set()

    async def run(self) -> NoReturn:
        """Wait, and raise UserError once only nodes of another version were heard for a while."""
        await self._hopeless.wait()
        assert self._error is not None
        raise self._error
