"""What a node keeps of its place in a federation with tickets. It holds no secret."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Self

from pydantic import Field, model_validator

from peer.base.files.checksummed import Checksummed
from peer.errors import ProtocolError, StateError
from peer.migrate import member_lists
from peer.network.reach.board import News, Places
from peer.network.reach.overlay import Listening, Overlay
from peer.network.security.identity import KEY_FILE, IdentityKey
from peer.network.security.member_list import ListedCredentials
from peer.network.security.membership_file import Card
from peer.network.transport.endpoint import Shaper
from peer.network.wire.address import parse_address
from peer.network.wire.fields import Digest
from peer.storage.owner.spare import read_record, write_record
from peer.storage.run_directory import ADMISSION, NODE_KEY


class Admission(Checksummed):
    """The bootstrap `node` and its `addresses`, this device's `name`, the id of the `ticket` that
    it redeemed, the `port` of its gateway, its board, and whether it knows that it is revoked."""

    node: Card
    addresses: Places
    name: Annotated[str, Field(max_length=100)] = ""
    ticket: Digest = ""
    port: Annotated[int, Field(ge=0, le=65_535)] = 0
    board: News = News()
    is_revoked: bool = False

    _convert = model_validator(mode="before")(member_lists.converted_admission)

    @classmethod
    def of(cls, state: Path) -> Self | None:
        """Return the admission in a state directory, if there is one. Raises StateError."""
        return read_record(cls, ADMISSION, state, None)

    def keep(self, state: Path) -> None:
        """Write it to a state directory. Raises StateError."""
        write_record(self, ADMISSION, state, None)

    def overlay(
        self,
        key: IdentityKey,
        listening: Listening | None,
        *,
        data: bool = True,
        shaper: Shaper | None = None,
    ) -> Overlay:
        """Return the overlay of the member that has `key`, with the stored board.

        Raises StateError when the board's signatures are wrong.
        """
        overlay = Overlay(
            ListedCredentials(key, self.node, self.name),
            [*map(parse_address, self.addresses)],
            listening,
            data=data,
            shaper=shaper,
        )
        try:
            overlay.board.take(self.board)
        except ProtocolError as error:
            raise StateError(f"{ADMISSION} holds {error}") from None
        return overlay


def key_in(state: Path) -> IdentityKey:
    """Return the secret key in the directory of a device or a bootstrap node. Raises UserError."""
    return IdentityKey.load(state / (NODE_KEY if (state / NODE_KEY).exists() else KEY_FILE))
