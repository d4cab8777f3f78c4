"""The attributes of panmesh's own torch modules, as a pickle of `module()` has them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


def fitted_attributes(stored: dict[str, Any], with_link: Callable[[Any], Any]) -> dict[str, Any]:
    """Return today's attributes of an estimator's module. `with_link` wraps an estimator of a
    label's logarithm.

    Up to release 0.6.0 they had the estimator's class, and not an estimator without arrays.
    """
    if "_blank" in stored:
        return stored
    attributes = dict(stored)
    blank = attributes.pop("_kind")(**dict.fromkeys(attributes.pop("_names")))
    has_link = attributes.pop("_has_link", False)
    return attributes | {"_blank": with_link(blank) if has_link else blank}
