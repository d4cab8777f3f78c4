"""The files of SPSS, Stata and SAS, read by pyreadstat, with their labels, codes and dates."""

from __future__ import annotations

import io
import re
import warnings
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.names import printable
from peer.data.tables.cells import canonical, clean, written
from peer.data.tables.frames import read_frame
from peer.data.tables.options import MAX_OBJECT_CELLS, Options, check_bytes, check_shape, unreadable
from peer.data.tables.rules import Rule, options_text
from peer.data.tables.spellings import DAY
from peer.data.tables.table import Table
from peer.errors import UserError, install


class Format(NamedTuple):
    """The program that writes a format, and the name of pyreadstat's function for it."""

    program: str
    reader: str


_SIGNATURES = {
    rb"\$FL[23]": Format("SPSS", "read_sav"),
    rb".{0,200}SPSS PORT FILE.{0,500}S\s*P\s*S\s*S\s*P\s*O\s*R\s*T": Format("SPSS", "read_por"),
    rb"<stata_dta>|[\x66-\x73][\x01\x02]\x01": Format("Stata", "read_dta"),
    rb"\0{12}\xc2\xea\x81\x60": Format("SAS", "read_sas7bdat"),
    rb"HEADER RECORD\*{7}LIB": Format("SAS", "read_xport"),
}
_ORIGINS = {"SPSS": "1582-10-14", "Stata": "1960-01-01", "SAS": "1960-01-01"}
_TIMES: dict[str, dict[str, tuple[float, bool]]] = {
    "SPSS": {r"[AEJS]?DATE|DATETIME|YMDHMS|MOYR|QYR|WKYR": (1, True), r"[DM]?TIME": (1, False)},
    "Stata": {r"%-?T?D.*": (DAY, True), r"%-?TCHH.*": (0.001, False), r"%-?TC.*": (0.001, True)},
    "SAS": {
        r"DATE|(DDMMYY|MMDDYY|YYMMDD|YYMM|MMYY|YYQ)[BCDNPS]?|(WEEK|WORD)DAT[EX]|MONYY|YYMON|JULIAN"
        r"|(E|B|IS)8601DA|NLDATE": (DAY, True),
        r"DATETIME|DATEAMPM|MDYAMPM|DTDATE|(E|B|IS)8601D[TNZ]|NLDATM": (1, True),
        r"TIME|TIMEAMPM|HHMM|MMSS|TOD|(E|B|IS)8601TM": (1, False),
    },
}
"""Display formats: the seconds in their unit, and whether they show a date and not a duration.
pyreadstat's own conversion knows fewer, and ends at the first date that Python cannot hold."""
_UNKNOWN_ROWS = 100_000
"""Rows that pyreadstat allocates for a file that does not count its own."""
_UNLABELLED = 0.05
"""[choice] The share of a column of categories that may lack a value label."""
_NO_ANSWER = re.compile(
    r"(?i)refus|don.?t know|not (know|appl|ask|answ|stated)|unknown|no (answer|resp)|missing|^n/?a$"
    r"|keine angabe|wei(ß|ss) nicht|unbekannt"
)


def format_of(start: bytes) -> Format | None:
    """Return the format that a file's first bytes show, if it is one of these."""
    return next((own for sign, own in _SIGNATURES.items() if re.match(sign, start, re.S)), None)


def read_statistical(data: bytes, kind: Format, options: Options) -> Table:
    """Return the table of a file, in which declared and tagged missing codes are missing.

    The value labels of SAS are in a catalog beside the file: of its name, or formats.sas7bcat.
    Raises UserError.
    """
    source, encoding = options.source, options.dialect.encoding
    about = _parsed(data, kind, source, encoding=encoding, metadataonly=True)[1]
    rows, width = about.number_rows or _UNKNOWN_ROWS, about.number_columns
    check_shape(source, rows, width, most=MAX_OBJECT_CELLS)
    check_bytes(source, (about.number_rows or 0) * sum(about.variable_storage_width.values()))
    if kind.reader == "read_xport" and len(data) % 80:
        raise UserError(f"cannot read {source!r} as SAS: it ends within a record", "copy it again")
    columns, about = _parsed(
        data, kind, source, encoding=encoding, disable_datetime_conversion=True,
        row_limit=MAX_OBJECT_CELLS // max(1, width) + 1,
    )  # fmt: skip
    check_shape(source, about.number_rows, width, most=MAX_OBJECT_CELLS)
    catalog = _catalog(Path(source), encoding) if kind.program == "SAS" else {}
    fitted = options.among([clean(str(name)) for name in columns])
    notes: list[str] = []
    for name, cells in columns.items():
        shown_as = (about.original_variable_types[name] or "").upper().rstrip("0123456789.")
        labels = about.variable_value_labels.get(name) or catalog.get(shown_as, {})
        stored = about.readstat_variable_types[name]
        if stored == "string":
            values = np.array([cell or "" for cell in cells], object)
        else:
            values = np.array(cells, np.float32 if stored == "float" else np.float64)
            values = _in_time(values, kind.program, shown_as)
        if labels and values.dtype.kind in "fO":
            values = _labelled(values, labels, clean(str(name)), fitted, notes)
        columns[name] = values
    table = read_frame(columns, options)
    return replace(table, notes=(*table.notes, *notes[:20]))


def _parsed(data: bytes, kind: Format, source: str, **arguments: Any) -> tuple[Any, Any]:
    """Return pyreadstat's lists by column, which need no pandas, and its metadata."""
    try:
        import pyreadstat
    except ImportError:
        raise UserError(
            f"{source} is a file of {kind.program}, which needs pyreadstat", install("readstat")
        ) from None
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("error", UserWarning)  # of a repeated name, which it would change
            read = getattr(pyreadstat, kind.reader)
            given = {key: value for key, value in arguments.items() if value is not None}
            columns, about = read(io.BytesIO(data), output_format="dict", **given)
    except MemoryError:
        raise
    except Exception as error:  # what a damaged file does to the library, it says in many ways
        hint = "name its encoding: #encoding=NAME" if "encod" in str(error) else "save it again"
        raise UserError(unreadable(source, kind.program, error).message, hint) from None
    return columns, about


def _catalog(file: Path, encoding: str | None) -> dict[str, dict[Any, str]]:
    """Return the value labels of each format in the catalog beside a SAS file."""
    for path in (file.with_suffix(".sas7bcat"), file.with_name("formats.sas7bcat")):
        if path.is_file():
            check_bytes(str(path), path.stat().st_size)
            kind = Format("a SAS catalog", "read_sas7bcat")
            about = _parsed(path.read_bytes(), kind, str(path), encoding=encoding)[1]
            return {name.upper(): labels for name, labels in about.value_labels.items()}
    return {}


def _in_time(values: npt.NDArray[Any], program: str, shown_as: str) -> npt.NDArray[Any]:
    """Return numbers [m] as dates or as hours, where their display format says so."""
    for pattern, (seconds, is_date) in _TIMES[program].items():
        if re.fullmatch(pattern, shown_as):
            spans = values.astype(np.float64).clip(-1e18, 1e18) * seconds
            if not is_date:
                return np.asarray(spans / 3600)
            spans = np.rint(np.where(np.abs(spans) < 1e12, spans, np.nan) * 1000)
            return np.asarray(np.datetime64(_ORIGINS[program]) + spans.astype("timedelta64[ms]"))
    return values


def _labelled(
    values: npt.NDArray[Any],
    given: Mapping[Any, str],
    name: str,
    options: Options,
    notes: list[str],
) -> npt.NDArray[Any]:
    """Return a column [m] with its value labels, unless it is a quantity of which only some values
    have one, such as the ends of a scale. A code that a rule names stays, so that it matches."""
    codes, places = np.unique(values, return_inverse=True)
    cells = [canonical(written(code)) for code in codes]
    labels = {canonical(written(code)): clean(label) for code, label in given.items()}
    labels = {code: label for code, label in labels.items() if label not in ("", code)}
    ruled = {
        canonical(rule.parts[0]).casefold()
        for rule, names in options.mending.columns
        if name in names and rule.key != "convert"
    }
    rows = {cell: count for cell, count in zip(cells, np.bincount(places), strict=True) if cell}
    bare = sum(count for cell, count in rows.items() if cell not in labels and cell not in ruled)
    if (
        values.dtype.kind == "O"
        or name in options.text
        or not ruled.isdisjoint(map(str.casefold, labels.values()))
        or (name not in options.numbers and bare <= _UNLABELLED * sum(rows.values()))
    ):
        pairs = zip(cells, map(written, codes), strict=True)
        names = [own if cell.casefold() in ruled else labels.get(cell, own) for cell, own in pairs]
        return np.array(names, object)[places]
    for code in (code for code in labels if code in rows and code not in ruled):
        if _NO_ANSWER.search(labels[code]) and name not in options.skip:
            notes.append(
                f"{options.source}: {code} in column {printable(name)!r} is labelled "
                f"{printable(labels[code])!r} ({rows[code]:,} cells), but counts as a number; "
                f"{options_text([Rule('missing', name, (code,))])} makes it missing"
            )
    return values
