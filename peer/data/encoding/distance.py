"""What a site gives to the sum from which a column's scale comes."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import numpy.typing as npt

from peer.plan.tables.common import MANY_MEMBERS

_ROUND_OFFSETS = (1, 3, 10)
_ROUND_DISTANCES = (1, 1.2, 1.5, 2, 2.5, 3, 4, 5, 6, 8, 10)
"""[choice] An offset is the secret, and gets wide steps. The scale needs finer ones."""


def distance_from_centre(
    offset: npt.ArrayLike, deviation: npt.ArrayLike, givers: npt.ArrayLike
) -> npt.NDArray[np.float64]:
    """Return the root mean square distance of a site's values from the common mean.

    The site's own mean lies `offset` from that one, its values have a standard `deviation`, and so
    many `givers` take part in the sum. The arguments and the result have one shape.

    The members know the sum of their means already, so among few this sum would be the second
    equation for them. They therefore give only the rough size of their offsets. They round the
    result, too: a deviation has two digits, and a member could try them all against an exact total.
    """
    rough_offset = _rounded(np.abs(offset), _ROUND_OFFSETS)
    rough = _rounded(np.hypot(rough_offset, deviation), _ROUND_DISTANCES)
    return np.where(np.less(givers, MANY_MEMBERS), rough, np.hypot(offset, deviation))


def _rounded(sizes: npt.NDArray[np.float64], steps: Sequence[float]) -> npt.NDArray[np.float64]:
    """Return for each size the nearest of the `steps` times a power of ten. 0 and NaN stay."""
    is_positive = sizes > 0
    exponent, fraction = np.divmod(np.log10(np.where(is_positive, sizes, 1)), 1)
    nearest = np.abs(np.subtract.outer(fraction, np.log10(steps))).argmin(axis=-1)
    return np.where(is_positive, np.take(steps, nearest) * 10**exponent, sizes)
