"""Gives a stored card its model and task again, where these have no import path."""

from __future__ import annotations

import pickle
from dataclasses import replace

from peer.base.sources import Sources
from peer.base.user_code import HELD, user_code_errors
from peer.data.dataset.card import ModelCard

_of_stored_cards: dict[tuple[str | None, str], Sources | None] = {}
"""Programs call `load_model(state)` after `run(model=lambda: ...)`, without naming it again."""


def _lacks_path(card: ModelCard) -> bool:
    return card.task.startswith(HELD) or (card.factory or "").startswith(HELD)


def remember_code(card: ModelCard) -> None:
    """Let this process load the model of a card that it stores."""
    if _lacks_path(card):
        _of_stored_cards[card.factory, card.task] = card.code


def pickled_code(card: ModelCard) -> bytes | None:
    """Return the code that a pickle of the card's model must hold, if it needs and can hold any."""
    if not _lacks_path(card):
        return None
    import cloudpickle

    try:
        return bytes(cloudpickle.dumps(card.code))
    except Exception:
        remember_code(card)
        return None


def with_code(card: ModelCard, pickled: bytes | None = None) -> ModelCard:
    """Return a stored card with its `pickled_code`, or else with the remembered one, if any."""
    if pickled is None:
        return replace(card, code=_of_stored_cards.get((card.factory, card.task)))
    with user_code_errors("the code of the pickled model cannot be loaded"):
        return replace(card, code=pickle.loads(pickled))  # noqa: S301 - part of a pickle
