"""The states of earlier releases, whose data must go on being read by the rules of then."""

from __future__ import annotations

from dataclasses import replace

from peer.data.dataset.card import ModelCard
from peer.data.dataset.schema import Schema
from peer.data.sources.spec import split_spec
from peer.plan.catalog import DATA_SETS
from peer.storage.checkpoint import Checkpoint
from peer.storage.state import StateDirectory


def with_version(spec: str, version: int) -> str:
    """Return a spec that reads its data by the rules of an earlier version."""
    return f"{spec}{'&' if '#' in spec else '#'}version={version}"


def has_former_split(spec: str, checkpoint: Checkpoint | None) -> bool:
    """Tell whether a checkpoint's rows were split as by version 3, which the spec does not say.

    Raises UserError for a spec that cannot be read.
    """
    _, source, options = split_spec(spec)
    if checkpoint is None or not checkpoint.has_former_split:
        return False
    return source not in DATA_SETS and "version" not in options


def spec_of_state(spec: str, card: ModelCard | None, checkpoint: Checkpoint | None) -> str:
    """Return the spec that reads the data of a state's model. Its card then keeps the version."""
    if card is None and checkpoint is not None and checkpoint.is_version_1:
        return with_version(spec, 1)
    return with_version(spec, 3) if has_former_split(spec, checkpoint) else spec


def card_of_version_1(state: StateDirectory) -> ModelCard | None:
    """Return a card that release f270cb2 left in round 1: others may have finished it."""
    card = state.card()
    return card if card is not None and card.data_version == 1 else None


def schema_of_version_1(
    card: ModelCard | None, checkpoint: Checkpoint, colour: str | None
) -> Schema | None:
    """Return the schema of a checkpoint of release f270cb2, which has none of its own; None of any
    other. Its card only guesses the `colour` mode, so that of the data holds."""
    if card is None or not checkpoint.is_version_1:
        return None
    return replace(card.schema, colour=colour)
