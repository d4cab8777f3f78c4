"""Makes a network of other labels fit for averaging, by reordering the rows of its head."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np
import numpy.typing as npt

Vector = npt.NDArray[np.float32]


def renamed(
    model: Vector,
    head: Sequence[slice],
    classes: int,
    renaming: Mapping[int, int],
    own_head: Sequence[Vector],
) -> Vector:
    """Return a copy of a `model` [e] that answers with the labels of one's own group.

    Each tensor of the `head` has a row for each of the `classes`. The `renaming` has, for some of
    one's own classes, the model's label of it. Where that is none of the classes, the row is taken
    from `own_head`, which has the values of each of these tensors.
    """
    result = model.copy()
    for part, own_values in zip(head, own_head, strict=True):
        rows = result[part].reshape(classes, -1)
        theirs = model[part].reshape(classes, -1)
        ours = own_values.reshape(classes, -1)
        for label, other in renaming.items():
            if label < classes:
                rows[label] = theirs[other] if 0 <= other < classes else ours[label]
    return result
