"""What a model says of the rules by which its site mends the table, and which it has stored."""

from __future__ import annotations

from peer.base.names import name_key
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dialect import Dialect
from peer.tables.files.rules import Rule, options_text, rules_of
from peer.tables.files.table import Table

_MENDED = "mended as the model has stored it"
"""How `peer.tables.files.rules.fitted` begins its note on stored rules, after the table's name."""


def conversions(card: ModelCard) -> list[Rule]:
    """Return the stored rules that change the unit or the words of a column, or of the label."""
    rules = rules_of(card.dialect or Dialect())
    return [rule for rule in rules if rule.key in ("recode", "convert")]


def standing_notes(card: ModelCard) -> list[str]:
    """Return the notes that correct rows get, too, because they tell of the model."""
    return [*_of_label(card), *_of_columns(card)]


def notes_on(table: Table, card: ModelCard, *, is_file: bool) -> list[str]:
    """Return the notes on a table to predict. Only a file is told of an option that switches the
    stored rules off, since other rows have no options."""
    notes = _of_label(card)
    for note in table.notes:
        is_advice = not is_file and note.startswith(f"{table.source}: {_MENDED}")
        notes += _of_columns(card) if is_advice else [note]
    return notes


def _label_rules(card: ModelCard) -> list[Rule]:
    names = set(map(name_key, card.labels))
    for rule in rules_of(card.dialect or Dialect()):
        if rule.key == "rename" and rule.parts[0] in card.labels:
            names.add(name_key(rule.column))
    return [rule for rule in conversions(card) if name_key(rule.column) in names]


def _of_label(card: ModelCard) -> list[str]:
    if not (rules := _label_rules(card)):
        return []
    return [
        "predictions are in the federation's unit and words, as your labels are after "
        + options_text(rules)
    ]


def _of_columns(card: ModelCard) -> list[str]:
    of_label = _label_rules(card)
    if not (rules := [rule for rule in conversions(card) if rule not in of_label]):
        return []
    return [
        "give rows in the units and words of this site's own table: the model mends them by "
        + options_text(rules)
    ]
