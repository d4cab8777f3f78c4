"""A site's threshold: of two classes, the probability from which the second one is the answer."""

from __future__ import annotations

from numbers import Real

import numpy as np

from peer.base.names import printable
from peer.data.dataset.card import ModelCard
from peer.errors import UserError


def checked_threshold(threshold: object, card: ModelCard) -> float:
    """Return a threshold for the model of a card.

    Raises UserError unless it is a number between 0 and 1, and the model has two classes.
    """
    if card.task != "classification":
        raise UserError(
            f"a threshold needs two classes, and this model has the task {card.task!r}",
            "leave out the threshold",
        )
    if card.schema.classes != 2:
        raise UserError(
            f"a threshold needs two classes, and this model has {card.schema.classes}",
            "leave out the threshold, and use the probabilities",
        )
    if not isinstance(threshold, Real | np.floating) or not 0 < float(threshold) < 1:
        raise UserError(
            f"the threshold {threshold!r} is no probability between 0 and 1",
            f"give 0.2, say, for the answer {_positive_class(card)!r} from 20 % on",
        )
    return float(threshold)


def threshold_text(card: ModelCard) -> str:
    """Say in a line what the threshold of a card does."""
    return (
        f"the answer is {_positive_class(card)!r} where its probability is at least "
        f"{card.threshold}"
    )


def _positive_class(card: ModelCard) -> str:
    """Return the name of the second of two classes, for a message."""
    names = card.schema.class_names
    return "1" if names is None else printable(names[1])
