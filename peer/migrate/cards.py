"""Model cards, as they stand in `model.json`, its copy, exports, starts and pickles.

| card | release | what it brought |
|---|---|---|
| 1, which states none | f270cb2 | a shape and the names of the classes |
| 2, which states none | 0.1.0 | `schema` in their place |
| 3 | 0.2.0 | `encoding`, `dialect`, `task`, `data_version` |
| 4 | 0.3.0 | `base`, `fields` |
| 5 | 0.4.0 | a dialect's rules |
| 6 and 7 | 0.5.0 | `site`, `lacking`, `threshold` |
| 8 | 0.6.0 | `calling` |
| 9 | 0.7.0 | `is_opaque`, `calling.keeps_base` |
| 10 | | `buffers`, `site.split`, two properties in place of `data_version` |

Versions 3 to 9 only added keys, whose absence still means what it did, so they need no step. A
module's card without `calling` has its data read as a built-in model's are. The steps go by the
keys, because the copy of a card and a pickled one state no version.
"""

from __future__ import annotations

from typing import Any, Final

Fields = dict[str, Any]

_COLOURS: Final = {1: "grey", 3: "rgb", 4: "rgba"}


def _to_2(card: Fields) -> Fields:
    """Release f270cb2 named no columns, and its `labels` are the names of the classes."""
    shape = card["shape"]
    if not isinstance(shape, list):
        return card  # the reader refuses it
    is_image = len(shape) == 3 and isinstance(shape[0], int)
    schema = {
        "shape": shape,
        "class_names": card.get("labels"),
        "colour": _COLOURS.get(shape[0]) if is_image else None,
    }
    schema |= {key: card[key] for key in ("classes", "scale", "text") if key in card}
    kept = {key: card[key] for key in ("model", "factory", "seed", "left_out") if key in card}
    return kept | {"schema": schema, "data_version": 1}


def _to_10(card: Fields) -> Fields:
    """`data_version` was the option `version` of the data: 1 stood for the readers of f270cb2, and
    1 to 3 for the split up to 0.3.0. `with_identifiers` served programs for 0.1.0."""
    card = dict(card)
    card.pop("with_identifiers", None)
    version = card.pop("data_version", None)
    if version == 1:
        card["reads_by_position"] = True
    if version in (1, 2, 3):
        card["has_plain_split"] = True
    return card


def converted(card: Fields) -> Fields:
    """Return the fields of a card of any version in today's format."""
    return _to_10(_to_2(card) if "shape" in card else card)
