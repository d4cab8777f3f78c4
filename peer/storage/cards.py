"""Model cards as JSON: written in today's version, read in every version."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from peer.base.files.formats import CARD
from peer.data.dataset.card import ModelCard
from peer.data.dataset.schema import COLOURS, Schema


@dataclass(frozen=True)
class _Card1:
    """A card of release f270cb2. It names no columns; `labels` are the names of the classes."""

    model: str
    factory: str | None
    shape: tuple[int, ...]
    classes: int
    labels: tuple[str, ...] | None
    scale: float
    seed: int
    left_out: tuple[str, ...] = ()
    text: bool = False


_CARD, _CARD_1, _OBJECT = TypeAdapter(ModelCard), TypeAdapter(_Card1), TypeAdapter(dict[str, Any])


def card_fields(card: ModelCard) -> dict[str, Any]:
    """Return a card as a JSON object with its version."""
    return {**CARD.fields, **_CARD.dump_python(card, mode="json")}


def card_text(card: ModelCard) -> str:
    """Return `card_fields` as one line."""
    return json.dumps(card_fields(card), ensure_ascii=False, separators=(",", ":"))


def read_card(text: bytes | str, source: Path) -> ModelCard:
    """Return the card in a JSON text of the file `source`.

    Raises NewerReleaseError, and ValidationError for what is no card.
    """
    fields = _OBJECT.validate_json(text)
    CARD.check(fields, source)
    if "shape" not in fields:
        return _CARD.validate_json(text)
    old = _CARD_1.validate_json(text)
    colour = COLOURS.get(old.shape[0]) if len(old.shape) == 3 else None
    schema = Schema(old.shape, old.classes, old.labels, None, colour, old.scale, old.text)
    return ModelCard(old.model, old.factory, old.seed, schema, old.left_out, data_version=1)
