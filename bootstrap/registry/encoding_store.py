"""The encoding that a coordinator's models were trained with.

A coordinator has a model for a newcomer even when all members are gone, and the newcomer needs
the encoding to use it. The coordinator only passes the text on; it never sees a summary.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import ClassVar

from peer.base.files.checksummed import Checksummed
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.joining.agreement.requests import encoding_at
from peer.migrate import nodes
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT, Transport
from peer.network.wire.coding import shared
from peer.network.wire.counters import Fault
from peer.network.wire.fields import PeerRecord, Reason, Stage, Standing
from peer.network.wire.messages import Response, Share

log = logging.getLogger(__name__)

FILE = "encoding.json"


class _Saved(Checksummed):
    stage: Stage
    digest: str = ""
    text: str = ""

    converted: ClassVar = staticmethod(nodes.encoding)


class EncodingStore:
    """Gets the encoding from a member, and keeps it in the directory `state`, if there is one."""

    def __init__(self, transport: Transport, state: Path | None) -> None:
        self._transport = transport
        self._path = None if state is None else state / FILE
        self._saved: _Saved | None = None
        self._asked: dict[int, PeerRecord] = {}

    @property
    def standing(self) -> Standing:
        """What this node tells a peer that looks for the encoding."""
        saved = self._saved or _Saved(stage=Stage.NO_TABLE)
        return Standing(stage=saved.stage, encoding=saved.digest, joined=True)

    @property
    def text(self) -> str:
        """The encoding as JSON; empty without one."""
        return "" if self._saved is None else self._saved.text

    def load(self) -> None:
        """Take over the stored encoding, if any. Raises StateError when it is damaged."""
        if self._path is not None and self._path.exists():
            self._saved = _Saved.load(self._path)

    def share(self, request: Share) -> Response:
        """Answer a `Share`. Raises RefusedError."""
        if self._saved is None or request.digest != self._saved.digest:
            raise RefusedError(Reason.GONE, "nothing to share")
        return shared(self._saved.text.encode())

    async def learn(self, member: PeerRecord) -> None:
        """Ask a member for the encoding, once, unless the encoding is known."""
        if self._saved or not member.schema_digest or self._asked.get(member.index) == member:
            return
        self._asked[member.index] = member
        try:
            saved = await self._ask(member.control)
            if self._saved is None:
                self._saved = saved
                if self._path is not None and saved.stage is not Stage.NO_TABLE:
                    saved.write(self._path)
        except (RefusedError, UnreachableError) as error:
            log.debug("peer %d shows no encoding: %s", member.index, error)
            if isinstance(error, UnreachableError):
                self._asked.pop(member.index, None)
        except (ProtocolError, UnicodeError):
            detail = f"peer {member.index} sent no valid encoding"
            self._transport.blame(Fault.CONTENT, ("shared", member.peer), detail)
        except OSError as error:
            log.error("cannot write %s: %s", self._path, error.strerror)

    async def _ask(self, address: str) -> _Saved:
        met, text = await encoding_at(self._transport, address, RENDEZVOUS_TIMEOUT)
        if met.standing.stage is Stage.WAITING:
            raise RefusedError(Reason.NOT_YET, "it has started again")
        return _Saved(stage=met.standing.stage, digest=text and met.standing.encoding, text=text)
