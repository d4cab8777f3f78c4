"""What the messages in a device's audit have held."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

from peer.network.wire.contents import Content, contents_of
from peer.plan import Plan
from peer.storage.state import stored_card


def contents_sent(state: Path, plan: Plan, kinds: Collection[str]) -> dict[str, Content]:
    """Return what each kind holds at the device of a state, which has sent these `kinds`.

    An opaque device sends less, but its audit may be of a time when panmesh read its data.
    """
    card = stored_card(state)
    of_opaque = contents_of(plan, is_opaque=True)
    usual = contents_of(plan)
    only_of_others = {"columns", *(usual.keys() - of_opaque.keys())}
    if card is not None and card.is_opaque and only_of_others.isdisjoint(kinds):
        return of_opaque
    return usual
