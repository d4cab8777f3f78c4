"""The one place at which a stored model's kind of data is chosen."""

from __future__ import annotations

from collections.abc import Callable

from peer.base.parts import part
from peer.data.dataset.card import ModelCard
from peer.export.inputs.kind import InputKind
from peer.export.inputs.pretrained import PretrainedKind


def kind_of(card: ModelCard) -> InputKind:
    """Return the kind of data that the model of a card has learned from.

    No field of a card names it. Only the reader of tables leaves a dialect or names of columns.
    """
    has_columns = card.schema.features is not None or (card.base and card.base.columns)
    if has_columns or card.dialect is not None:
        table_kind: Callable[[ModelCard], InputKind] = part("table kind")
        return table_kind(card)
    return InputKind(card) if card.base is None else PretrainedKind(card)
