"""The card of a model that leaves its site: the common model, or one to start a federation from.

It is built from lists of allowed fields, so a new field stays at the site until it is listed here.
"""

from __future__ import annotations

from typing import Final

from peer.base.user_code import BARE, HELD
from peer.data.dataset.card import BaseCard, ModelCard
from peer.data.dataset.dialect import Dialect

SHARED: Final = (
    "model", "seed", "task", "schema", "encoding", "statistics", "fields", "labels", "data_version",
    "calling",
)  # fmt: skip
"""The fields of a card without which nobody could tell what inputs and outputs mean."""
SHARED_OF_BASE: Final = ("name", "digest", "reads", "options", "lora", "columns")


def card_for_others(card: ModelCard, *, with_folder: bool = False) -> ModelCard:
    """Return a card that says how to use the model, and nothing else of its site.

    `with_folder` keeps the path of a pretrained model, for a file that must find that by itself.
    """
    base = None
    if card.base is not None:
        of_base = {name: getattr(card.base, name) for name in SHARED_OF_BASE}
        base = BaseCard(folder=card.base.folder if with_folder else None, **of_base)
    factory = None
    if card.factory is not None:
        # Whoever opens the file brings the code, and must know only how it is called.
        factory = f"{HELD}model" + BARE * card.factory.endswith(BARE)
    dialect = None
    if card.dialect is not None and card.dialect.header == "no":
        dialect = Dialect(header="no")  # the names of the columns are then their places
    shared = {name: getattr(card, name) for name in SHARED}
    return ModelCard(factory=factory, base=base, dialect=dialect, left_out=card.labels, **shared)
