"""Gives a stored card its model and task again, where these have no import path."""

from __future__ import annotations

from dataclasses import replace

from peer.base.sources import Sources
from peer.base.user_code import HELD
from peer.data.dataset.card import ModelCard

_of_stored_cards: dict[tuple[str | None, str], Sources | None] = {}
"""Programs call `load_model(state)` after `run(model=lambda: ...)` without naming it again, and
they pickle such models. Neither a state nor a pickle holds any code."""


def remember_code(card: ModelCard) -> None:
    """Let this process load the model of a card that it stores."""
    if card.task.startswith(HELD) or (card.factory or "").startswith(HELD):
        _of_stored_cards[card.factory, card.task] = card.code


def with_code(card: ModelCard) -> ModelCard:
    """Return a stored card with the code that this process remembers of it, if any."""
    return replace(card, code=_of_stored_cards.get((card.factory, card.task)))
