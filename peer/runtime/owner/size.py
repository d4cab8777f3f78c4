"""Keeps a device from learning from the stump of its table."""

from __future__ import annotations

from pathlib import Path

from peer.storage.owner.known_table import KnownTable, ShrunkError, Size


def check_size(name: str, size: Size, state: Path, *, is_trial: bool) -> None:
    """Raise ShrunkError if the data of a `name` have lost most of the rows that a state knows.

    Unless it `is_trial`, the question is stored for `peer agree`. Raises StateError.
    """
    stored = KnownTable.stored(state)
    loss = size.loss_from(stored.size)
    known = stored.asking(size if loss else None)
    if not is_trial:
        known.keep(state)
    if loss is None:
        return
    remedy = f"run: {known.command(state)}"
    if is_trial and known != stored:
        remedy = "start the peer, which shows the command to confirm it by"
    raise ShrunkError(
        f"{name.removeprefix('table:')} has shrunk: it has {loss}",
        f"bring the rows back; or, if the smaller table is right, {remedy}",
    )
