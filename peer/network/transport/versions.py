"""Names whoever speaks another version of the protocol, and ends a peer that hears only such.

Nothing of their messages is read but the version, the sender and the plan, and they are answered
only by a refusal. So neither side learns anything wrong from the other, or changes its state.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NoReturn

from peer.base.condition import Cause, Condition
from peer.base.names import printable
from peer.base.tasks import wait_and_clear
from peer.errors import UserError, VersionError
from peer.network.wire.fields import PROTOCOL

if TYPE_CHECKING:
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)

PATIENCE = 3.0
"""Seconds for which a node of this peer's version may still answer."""
MAX_NAMED: Final = 1024
"""Senders that are named, once each. The messages of further ones are only counted."""
NOTICE_LASTS: Final = 600.0
"""[choice] Seconds after its last message for which a device's status names such a sender."""


@dataclass
class _Foreigner:
    """A sender of another `version`, and when it was last `heard` as one of this federation."""

    title: str
    version: int
    heard: float = -math.inf

    @property
    def difference(self) -> str:
        speaks = f"{self.title} speaks protocol version {self.version}"
        return f"{speaks}, and this panmesh version {PROTOCOL}"

    @property
    def remedy(self) -> str:
        return f"upgrade panmesh {'there' if self.version < PROTOCOL else 'on this machine'}"


class VersionWatch:
    """Collects the messages of other versions. The `credentials` know the senders' names.

    A reply is of this federation, because this peer has dialled that node. A request is so only if
    it names the digest `plan`: stray traffic is logged, but must not end a peer.

    Attributes:
        index_of: returns the index of a member's id, or None.
        on_member: is given the index, the id and the version of a member that has sent a request.
        has_company: tells whether a peer of this version is there, which has yet to answer.
    """

    def __init__(self, credentials: Credentials | None = None) -> None:
        self.plan: str | None = None
        self.index_of: Callable[[str], int | None] = lambda _: None
        self.on_member: Callable[[int, str, int], None] = lambda *_: None
        self.has_company: Callable[[], bool] = bool
        self._credentials = credentials
        self._foreigners: dict[str, _Foreigner] = {}  # by id; by place if they give none
        self._is_understood = False
        self._since = math.inf
        self._error: UserError | None = None
        self._changed = asyncio.Event()

    def understood(self, peer: str, place: str) -> None:
        """Note that another node has answered in this version: this peer stays from now on."""
        self._is_understood = True
        if (upgraded := self._foreigners.get(peer or place)) is not None:
            upgraded.heard = -math.inf
            self._changed.set()

    def note(
        self, error: VersionError, peer: str, place: str, now: float, *, dialled: bool
    ) -> None:
        """Note a message of another version, from the `peer` of an id at a `place`, at `now`
        seconds of the event loop. The id is empty if the sender gives none."""
        if error.version is None:
            return
        if not dialled and (index := self.index_of(peer)) is not None:
            self.on_member(index, peer, error.version)
        heard = _Foreigner(self._title(peer, place, dialled=dialled), error.version)
        foreigner = self._named(peer or place, heard)
        if not dialled and (self.plan is None or error.plan != self.plan):
            return
        foreigner.heard, self._since = now, min(self._since, now)
        is_alone = not (self._is_understood or self.has_company())
        if is_alone and now - self._since >= PATIENCE:
            hint = f"{foreigner.remedy}, then start both again: their states are kept"
            self._error = UserError(foreigner.difference, hint)
        self._changed.set()

    def _named(self, key: str, heard: _Foreigner) -> _Foreigner:
        """Return what is kept of a sender, and log it if it is new."""
        if key not in self._foreigners and len(self._foreigners) < MAX_NAMED:
            self._foreigners[key] = heard
            log.warning("%s: %s", heard.difference, heard.remedy)
        foreigner = self._foreigners.get(key, heard)
        foreigner.version = heard.version
        return foreigner

    def _title(self, peer: str, place: str, *, dialled: bool) -> str:
        is_node = dialled and not peer
        if self._credentials is not None:
            if name := self._credentials.name_of(peer):
                return printable(name)
            if dialled and peer == self._credentials.federation.bootstrap.peer:
                return "the bootstrap node"
        if (index := self.index_of(peer)) is not None:
            return f"peer {index} at {place}"
        return f"the bootstrap node at {place}" if is_node else f"a peer at {place}"

    async def run(self, condition: Condition) -> NoReturn:
        """Keep a device's notice of other versions up to date. Raises UserError once only nodes of
        another version were heard for a while."""
        while self._error is None:
            oldest = asyncio.get_running_loop().time() - NOTICE_LASTS
            recent = [own for own in self._foreigners.values() if own.heard > oldest]
            if recent:
                condition.note(Cause.OTHER_PROTOCOL, _notice_of(recent))
            else:
                condition.clear(Cause.OTHER_PROTOCOL)
            await wait_and_clear(self._changed, NOTICE_LASTS / 10 if recent else None)
        raise self._error


def _notice_of(foreigners: list[_Foreigner]) -> str:
    """Return a line on the sender of the highest version, since that decides what to upgrade."""
    newest = max(foreigners, key=lambda foreigner: foreigner.version)
    further = f" (the log names {len(foreigners) - 1} more)" if len(foreigners) > 1 else ""
    return f"{newest.difference}: {newest.remedy}{further}"
