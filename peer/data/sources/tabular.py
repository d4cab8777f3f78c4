"""Data that only the reader of tables can take. A source recognises them, and passes them on."""

from __future__ import annotations

from collections.abc import Iterable, Mapping


def is_frame(value: object) -> bool:
    """Tell whether a value is a table of pandas, polars or pyarrow, or a dict of columns."""
    if isinstance(value, Mapping):
        return bool(value) and all(
            isinstance(column, Iterable)
            and hasattr(column, "__len__")
            and not isinstance(column, str | bytes | Mapping)
            and getattr(column, "ndim", 1) == 1
            for column in value.values()
        )
    return hasattr(type(value), "columns") and hasattr(value, "shape")
