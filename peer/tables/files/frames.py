"""Tables whose columns have types: data frames, and the files that become one."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.base.logs import warn_once
from peer.base.names import printable
from peer.base.user_code import user_code_errors
from peer.data.encoding.cells import clean, clock, written
from peer.data.encoding.column import Column
from peer.data.sources.tabular import is_frame
from peer.errors import UserError
from peer.tables.files.columns import typed
from peer.tables.files.layout import INDEX, is_blank, named
from peer.tables.files.mending import converted
from peer.tables.files.options import Options, check_shape
from peer.tables.files.table import Table
from peer.wording import either, option

_PERIODS: dict[str, Any] = {
    "Y": "Y", "A": "Y", "M": "M", "D": "D", "h": "m", "H": "m", "min": "m", "T": "m", "s": "s",
}  # fmt: skip
"""numpy's unit for each frequency of pandas."""


def read_frame(
    frame: Any, options: Options, cells: Mapping[str, Sequence[object]] | None = None
) -> Table:
    """Return the table of a data frame, with all of its rows. `cells` replace those of some of its
    columns. Raises UserError."""
    source = options.source
    if not is_frame(frame):
        raise UserError(f"{source} is no data frame", "give a data frame or a dict of columns")
    if hasattr(type(frame), "to_arrow") and not hasattr(frame, "iloc"):
        with user_code_errors(f"cannot read {source}", "cast that column to Float64 or String"):
            frame = frame.to_arrow()
    pairs = list(
        frame.items()
        if hasattr(frame, "items")
        else zip(frame.schema.names, frame.columns, strict=True)
    )
    if cells:
        pairs = [(name, cells.get(name, values)) for name, values in pairs]
    lengths = {len(values) for _, values in pairs}
    if len(lengths) != 1:
        cause = "columns of different lengths" if lengths else "no columns"
        raise UserError(f"{source} has {cause}", "every column has a value for every row")
    check_shape(source, max(lengths), len(pairs))
    names = named([clean(str(name)) for name, _ in pairs], source)
    options = options.among(names)
    header, columns = [], []
    for j, (name, (_, values)) in enumerate(zip(names, pairs, strict=True)):
        if name not in options.skip:
            # A stored model may have taken a period's ordinal as a number.
            periods = None if name in options.numbers else _periods(frame, j, values, name)
            column = _column(name, values if periods is None else periods, options)
            if name.startswith("Unnamed: ") and (
                is_blank(column.levels) if column.kind == "text" else np.isnan(column.values).all()
            ):
                continue
            columns.append(column)
        header.append(name)
    places = np.arange(1, max(lengths) + 1, dtype=np.int64)
    numbering = frozenset(
        {*filter(INDEX.fullmatch, header), *_pandas_index(frame)}.intersection(header)
    )
    raw = Table(source, tuple(header), tuple(columns), places, "row", numbering)
    return converted(typed(raw, options), options)


def as_numpy(array: Any, dtype: Any = np.float64, null: Any = np.nan) -> npt.NDArray[Any]:
    """Return the values of a pyarrow array of `dtype`. Its own to_numpy imports pandas."""
    if not len(array):
        return np.empty(0, dtype)
    validity, data = array.buffers()
    end = array.offset + len(array)
    values = np.frombuffer(data, dtype, end)[array.offset :]
    if not array.null_count:
        return values
    valid = np.unpackbits(np.frombuffer(validity, np.uint8), count=end, bitorder="little")
    return np.where(valid[array.offset :], values, null)


def cells_of_parts(parts: Iterable[Any], *, as_text: bool) -> list[object]:
    """Return the cells of several pyarrow arrays in one list, each as its own array has it."""
    cells: list[object] = []
    for part in parts:
        values = _from_arrow(part, as_text=as_text)
        # As the name of a category, a float of 32 bits keeps its short spelling.
        if isinstance(values, np.ndarray) and not (as_text and values.dtype.kind == "f"):
            values = values.tolist()
        cells.extend(values)
    return cells


def _pandas_index(frame: Any) -> list[str]:
    """Return the columns of a pyarrow table that were the index in pandas."""
    with suppress(AttributeError, ValueError, TypeError, KeyError):
        columns = frame.schema.pandas_metadata["index_columns"]
        if isinstance(columns, list):
            return [clean(name) for name in columns if isinstance(name, str)]
    return []


def _periods(frame: Any, j: int, column: Any, name: str) -> list[str | None] | None:
    """Return the texts of pandas' Periods, of which pyarrow has only the ordinals since 1970; None
    for any other column."""
    if not hasattr(column, "chunks"):
        return None
    # The type is an extension once pandas is imported, and otherwise a note beside the column.
    noted = (frame.field(j).metadata if hasattr(frame, "field") else None) or {}
    found = re.match(rb'\{"freq": "(.*)"', noted.get(b"ARROW:extension:metadata", b""))
    if not (frequency := getattr(column.type, "freq", found and found[1].decode())):
        return None
    unit, ordinals = re.sub(r"^\d*|E?(-.*)?$", "", frequency), column.to_pylist()
    if unit == "Q":
        return [None if n is None else f"{1970 + n // 4}Q{n % 4 + 1}" for n in ordinals]
    if unit not in _PERIODS:
        warn_once(f"the periods in the column {printable(name)!r} are read as their numbers")
        return None
    steps = 60 if unit in ("h", "H") else 1
    return [None if n is None else str(np.datetime64(steps * n, _PERIODS[unit])) for n in ordinals]


def _column(name: str, values: Any, options: Options) -> Column:
    as_text = name in options.text
    if hasattr(values, "iloc"):
        if isinstance(values.dtype, np.dtype) and values.dtype.kind != "O":
            values = values.to_numpy()
        elif values.dtype.kind in "iuf" and not as_text:
            values = values.to_numpy(np.float64, na_value=np.nan)
        else:
            values = np.where(values.isna(), None, values.astype(object))
    elif hasattr(values, "to_pylist"):
        values = _from_arrow(values, as_text=as_text)
    elif hasattr(values, "__array__"):
        values = _unmasked(values) if np.ma.is_masked(values) else np.asarray(values)
    kind = values.dtype.kind if isinstance(values, np.ndarray) else "O"
    if kind == "m":
        values, kind = values / np.timedelta64(1, "h"), "f"
    if kind in "iuf" and not as_text:
        return Column(name, "number", values.astype(np.float64))
    if kind == "M":
        values = values.astype("datetime64[us]")
        if not as_text and not np.isnat(values).all():
            return Column(name, "date", (values - np.datetime64(0, "us")) / np.timedelta64(1, "D"))
    cells = values.tolist() if kind in "Miub" else values
    for held in set(map(type, cells)):
        if issubclass(held, Collection) and not issubclass(held, str):
            raise UserError(
                f"{options.source}: the column {printable(name)!r} holds {held.__name__}, "
                "not numbers, dates or text",
                "leave the column out" + either(": " + option("omit", printable(name)), rows=""),
            )
    levels: dict[str, int] = {}
    codes = [levels.setdefault(written(cell), len(levels)) for cell in cells]
    return Column(name, "text", np.array(codes, np.int32), tuple(levels))


def _unmasked(values: Any) -> Any:
    """Return the values of a masked array, with NaN, NaT or None for those that are masked."""
    if values.dtype.kind not in "fMm":
        return values.tolist()
    return values.filled(np.array("NaN" if values.dtype.kind == "f" else "NaT", values.dtype))


def _from_arrow(column: Any, *, as_text: bool) -> Sequence[object] | npt.NDArray[Any]:
    import pyarrow as pa

    kind, types = column.type, pa.types
    parts = getattr(column, "chunks", [column])

    def joined(target: Any, dtype: Any, null: Any = np.nan) -> npt.NDArray[Any]:
        return np.concatenate([as_numpy(p.cast(target, safe=False), dtype, null) for p in parts])

    if not len(column):
        return []
    if types.is_dictionary(kind):
        cells = []
        for part in parts:
            levels = [*part.dictionary.to_pylist(), None]
            codes = as_numpy(part.indices.cast(pa.int64()), np.int64, -1)
            cells += [levels[code] for code in codes.tolist()]
        return cells
    if types.is_floating(kind):
        return joined(kind, f"float{kind.bit_width}")
    if types.is_integer(kind) and not as_text:
        return joined(pa.float64(), np.float64)
    if types.is_timestamp(kind) or types.is_date(kind):
        return joined(pa.timestamp("us"), "datetime64[us]", np.datetime64("NaT", "us"))
    cells = list(column.to_pylist())
    if types.is_time64(kind):  # fastparquet stores durations so, which pyarrow wraps at 24 hours
        for row, ticks in enumerate(column.cast(pa.int64()).to_pylist()):
            if not 0 <= (seconds := (ticks or 0) / (1e6 if kind.unit == "us" else 1e9)) < 86400:
                cells[row] = clock(seconds)
    return cells
