"""Finds the package of Lightning that an object comes from, and keeps that package quiet."""

from __future__ import annotations

import re
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from peer.base.rng import GLOBAL_RNG

_PACKAGES: Final = ("lightning.pytorch", "pytorch_lightning")
_OWN_DEPRECATION: Final = ("ignore", None, FutureWarning, re.compile(r".*lightning.*\._pytree"), 0)
"""A filter for what torch says of Lightning's own code, which no user can mend."""


def library_of(given: object, kind: str = "LightningModule") -> Any:
    """Return the package of whose class `kind` an object is; None if it is of neither's."""
    for name in _PACKAGES:
        library = sys.modules.get(name)
        if isinstance(given, getattr(library, kind, ())):
            return library
    return None


def nothing(*_: object, **__: object) -> None:
    """Stand for a method that must not run."""


@contextmanager
def lent(owner: object, **members: object) -> Iterator[None]:
    """Give an object other attributes during a block."""
    attributes = vars(owner)
    before = {name: attributes[name] for name in members if name in attributes}
    attributes.update(members)
    try:
        yield
    finally:
        for name in members:
            attributes.pop(name, None)
        attributes.update(before)


@contextmanager
def quiet() -> Iterator[None]:
    """Drop Lightning's banners, and its advice on a Trainer that the user may not have made.

    `warnings.catch_warnings` would undo the filters that other threads set meanwhile.
    """
    with GLOBAL_RNG:
        messages = sys.modules["lightning_utilities.core.rank_zero"]
        warn = messages._warn

        def warn_unless_advice(message: object, stacklevel: int = 2, **options: Any) -> None:
            if getattr(options.get("category"), "__name__", "") != "PossibleUserWarning":
                warn(message, stacklevel=stacklevel + 1, **options)

        filters: Any = warnings.filters
        filters.insert(0, _OWN_DEPRECATION)
        try:
            with lent(messages, _info=nothing, _warn=warn_unless_advice):
                yield
        finally:
            with suppress(ValueError):  # the user's code has reset the filters
                filters.remove(_OWN_DEPRECATION)
