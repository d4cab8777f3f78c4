"""What the status commands would say, asked from inside a running event loop."""

import io
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any, NamedTuple

from bootstrap.cli.status import look_at
from bootstrap.tickets.directory import FederationDirectory
from peer.cli.observe import look_once
from peer.observing.directories import Directories
from peer.observing.federation_log import FederationLog
from peer.observing.members import FederationObserver
from peer.views.status_text import print_status

LAG = 75
"""Seconds by which status may lag."""
COPIED = "copied"
"""The cause of the finding that names a copied state."""
OTHER_CODE = "other-code"
"""That of the finding that names devices whose code differs, although its tensors are the same."""


class Said(NamedTuple):
    """A command's printed `lines`, its exit `code`, and the `summary` that --json prints."""

    lines: list[str]
    code: int
    summary: dict[str, Any]

    @property
    def text(self) -> str:
        """All that is printed, without the terminal's line breaks."""
        return " ".join(" ".join(self.lines).split())

    @property
    def fits(self) -> dict[int, tuple[int, ...]]:
        """The members whose rows a device's common models hold, by the device's index."""
        holders = [peer for peer in self.summary["peers"] if peer.get("fit")]
        return {peer["index"]: tuple(peer["fit"]["members"]) for peer in holders}

    @property
    def blamed(self) -> set[int]:
        """The indices of the devices that have a fault, but for copies and other code."""
        findings = self.summary["findings"]
        apart = {found["text"] for found in findings if found["cause"] in (COPIED, OTHER_CODE)}
        stuck = (found for found in findings if found["is_stuck"] and found["text"] not in apart)
        wrong = {own["index"] for own in self.summary["peers"] if own["wrong"] not in {"", *apart}}
        return wrong.union(*(found["peers"] for found in stuck))

    @property
    def code_without_copies(self) -> int:
        """The exit code that would be left without the copies, which outlast a story."""
        if not self.peers_with(COPIED):
            return self.code
        stuck = {found["cause"] for found in self.summary["findings"] if found["is_stuck"]}
        return int(bool(stuck - {COPIED} or self.blamed or self.summary["trouble"]))

    def peers_with(self, cause: str) -> set[int]:
        """Return the indices of the devices that the findings of a cause name."""
        findings = [found for found in self.summary["findings"] if found["cause"] == cause]
        return {index for found in findings for index in found["peers"]}


def said_of(log: FederationLog) -> Said:
    with redirect_stdout(io.StringIO()) as printed:
        is_healthy = print_status(log, as_json=False)
    return Said(printed.getvalue().splitlines(), 0 if is_healthy else 1, log.summary())


async def bootstrap_status(directory: Path) -> Said:
    """Run `bootstrap status --state DIRECTORY`. Await it on the node's host."""
    return said_of(await look_at(FederationDirectory.find(directory)))


async def status_by_address(address: str) -> Said:
    """Run `peer status --bootstrap ADDRESS`."""
    return said_of(await look_once(FederationObserver([address], brief=True)))


async def member_status(state: Path) -> Said:
    """Run `peer --state STATE status`. Await it on that device's host."""
    return said_of(await look_once(FederationObserver.of_state(state, brief=True)))


def peer_status(state: Path) -> Said:
    """Run `peer status --state STATE --local`. Raises UserError before the device has a plan."""
    observer = Directories([state])
    observer.look()
    return said_of(observer.log)
