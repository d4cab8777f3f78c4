"""Under noise, the classes come from the plan alone, and each label is looked up by itself."""

from __future__ import annotations

import numpy as np

from peer.base.logs import warn_once
from peer.data.dataset.dataset import Samples
from peer.data.loading.reading import Reading
from peer.errors import UserError
from peer.wording import option

LIST_THEM = (
    'the operator lists them in the plan, as class_names = ["ill", "healthy"]; for labels from 0 '
    "on, classes = 10 is enough"
)


def no_classes() -> UserError:
    """Return the refusal of data whose classes a plan with noise does not list."""
    return UserError(
        "under noise the classes must come from the plan, not from this site's rows", LIST_THEM
    )


def check_classes(samples: Samples, reading: Reading) -> bool:
    """Tell whether the number of classes of arrays, images or a text is known without the samples.

    Raises UserError if their names would come from the samples. DP-SGD on class numbers only warns,
    so that programs of earlier releases go on; a floor refuses that.
    """
    request = reading.request
    if samples.text:
        if request.text.startswith("text:") and "vocabulary" not in request.options:
            raise UserError(
                "under noise the vocabulary must not come from this site's texts",
                "give all peers the same public list of words: " + option("vocabulary", "FILE"),
            )
        return True
    count, names = request.classes.count, request.classes.names
    if reading.card is not None:  # of a model to start from
        count, names = reading.card.schema.classes, reading.card.schema.class_names
    if count is None and all(np.isin(y, (0, 1)).all() for _, y in filter(None, samples[:2])):
        count = 2  # as for a table
    if samples.class_names not in (None, names) or (count is None and reading.plan.epsilon):
        raise no_classes()
    if count is None:
        warn_once(
            "privacy: the largest label decides the number of classes, which the others see "
            "without noise; state it in the plan, as in classes = 10"
        )
    return count is not None
