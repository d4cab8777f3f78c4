"""The files of SPSS, Stata and SAS, read by pyreadstat, with their labels, codes and dates."""

from __future__ import annotations

import codecs
import io
import re
import warnings
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.names import name_key, printable, shown
from peer.data.encoding.cells import clean
from peer.errors import UserError, install
from peer.tables.files.columns import MAX_NOTES
from peer.tables.files.formats.value_labels import Declared, Labelled, labelled, with_value_labels
from peer.tables.files.frames import read_frame
from peer.tables.files.options import (
    MAX_OBJECT_CELLS,
    Options,
    check_bytes,
    check_shape,
    not_utf_8,
    ordinal,
    unreadable,
)
from peer.tables.files.spellings import DAY
from peer.tables.files.table import Table
from peer.wording import option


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
_TRANSPORT_HEADER = re.compile(rb"HEADER RECORD\*{7}(LIB|MEMB)\w* *HEADER RECORD!{7}")
_RECORD = 80
"""Bytes of a record in a transport file of SAS."""
_ICONV = {"utf-8-sig": "utf-8", "mac-roman": "macintosh", "mac-latin2": "mac-centraleurope"}
"""The codecs of Python that iconv, which pyreadstat uses, knows by quite another name."""


class _UndecodableError(UserError):
    """The text of a file is not in the encoding that was tried."""


def format_of(start: bytes) -> Format | None:
    """Return the format that a file's first bytes show, if it is one of these."""
    return next((own for sign, own in _SIGNATURES.items() if re.match(sign, start, re.S)), None)


def read_statistical(data: bytes, kind: Format, options: Options) -> Table:
    """Return the table of a file, in which declared and tagged missing codes are missing.

    The value labels of SAS are in a catalog beside the file: of its name, or formats.sas7bcat.
    Of several tables in a transport file, the option `sheet` chooses one. Raises UserError.
    """
    if kind.reader == "read_xport":
        data = _member(data, options)
    try:
        return _read(data, kind, options, options.dialect.encoding)
    except _UndecodableError:
        if options.dialect.encoding:
            raise
    table = _read(data, kind, options, "cp1252")
    return replace(table, notes=(not_utf_8(options.source), *table.notes))


def _read(data: bytes, kind: Format, options: Options, encoding: str | None) -> Table:
    source = options.source
    # Only with this argument does pyreadstat tell which codes are declared as missing.
    asking = {"user_missing": True} if kind.reader == "read_sav" else {}
    head = _parsed(data, kind, source, encoding, metadataonly=True, **asking)[1]
    width = head.number_columns
    check_shape(source, head.number_rows or _UNKNOWN_ROWS, width, most=MAX_OBJECT_CELLS)
    check_bytes(source, (head.number_rows or 0) * sum(head.variable_storage_width.values()))
    columns, about = _parsed(
        data,
        kind,
        source,
        encoding,
        disable_datetime_conversion=True,
        row_limit=MAX_OBJECT_CELLS // max(1, width) + 1,
    )
    check_shape(source, about.number_rows, width, most=MAX_OBJECT_CELLS)
    catalog = _catalog(Path(source), encoding) if kind.program == "SAS" else {}
    fitted = options.among([clean(str(name)) for name in columns])
    coded: dict[str, Labelled] = {}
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
            level = about.variable_measure.get(name, "unknown")
            declared = Declared(labels, level, head.missing_ranges.get(name, ()))
            own = clean(str(name))
            coded[own] = labelled(values, declared, own, fitted)
            values = coded[own].values
        columns[name] = values
    text = {fitted.mending.names[name] for name, found in coded.items() if found.is_text}
    table = read_frame(columns, replace(options, text=options.text | text))
    notes = [note for found in coded.values() for note in found.notes]
    table = replace(table, notes=(*table.notes, *notes[:MAX_NOTES]))
    replaced = {name: found.cells for name, found in coded.items() if found.cells}
    return with_value_labels(table, replaced, fitted)


def _member(data: bytes, options: Options) -> bytes:
    """Return a transport file with only the chosen table: pyreadstat would take the others for
    rows of the first. Raises UserError."""
    source = options.source
    if len(data) % _RECORD:
        raise UserError(f"cannot read {source!r} as SAS: it ends within a record", "copy it again")
    headers = [own for own in _TRANSPORT_HEADER.finditer(data) if own.start() % _RECORD == 0]
    ends = [*(own.start() for own in headers[1:]), len(data)]
    library = b""
    members = []
    for header, end in zip(headers, ends, strict=False):
        if header[1] == b"LIB":
            library = data[header.start() : end]
        else:
            members.append((library, slice(header.start(), end)))
    if len(members) < 2:
        return data
    # A member's name is in its third record, between the words SAS and SASDATA.
    fields = (data[part.start : part.start + 3 * _RECORD][-72:-40] for _, part in members)
    names = [field.partition(b"SASDATA")[0].decode("latin-1").strip() for field in fields]
    known = [name_key(name) for name in names]
    wanted = options.dialect.sheet
    if wanted and name_key(wanted) in known:
        place = known.index(name_key(wanted))
    elif 1 <= ordinal(wanted) <= len(members):
        place = ordinal(wanted) - 1
    else:
        cause = f"has no table {printable(wanted)!r}" if wanted else f"holds {len(names)} tables"
        raise UserError(
            f"{source} {cause}", "choose by " + option("sheet", "NAME") + f" among {shown(names)}"
        )
    library, part = members[place]
    return library + data[part]


def _iconv_name(encoding: str) -> str:
    """Return the name that iconv has for a codec of Python."""
    name = codecs.lookup(encoding).name.replace("_", "-")
    return _ICONV.get(name, re.sub(r"^iso(?=\d)", "iso-", name)).upper()


def _parsed(
    data: bytes, kind: Format, source: str, encoding: str | None, **arguments: Any
) -> tuple[Any, Any]:
    """Return pyreadstat's lists by column, which need no pandas, and its metadata."""
    try:
        import pyreadstat
    except ImportError:
        raise UserError(
            f"{source} is a file of {kind.program}, which needs pyreadstat", install("readstat")
        ) from None
    if encoding:
        arguments["encoding"] = _iconv_name(encoding)
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("error", UserWarning)  # of a repeated name, which it would change
            read = getattr(pyreadstat, kind.reader)
            columns, about = read(io.BytesIO(data), output_format="dict", **arguments)
    except MemoryError:
        raise
    except Exception as error:  # what a damaged file does to the library, it says in many ways
        cause = unreadable(source, kind.program, error).message
        if isinstance(error, UnicodeError) or re.search("encod|character set", str(error)):
            hint = "name the encoding of its text, such as " + option("encoding", "cp1250")
            raise _UndecodableError(cause, hint) from None
        raise UserError(cause, "save it again") from None
    return columns, about


def _catalog(file: Path, encoding: str | None) -> dict[str, dict[Any, str]]:
    """Return the value labels of each format in the catalog beside a SAS file."""
    for path in (file.with_suffix(".sas7bcat"), file.with_name("formats.sas7bcat")):
        if path.is_file():
            check_bytes(str(path), path.stat().st_size)
            kind = Format("a SAS catalog", "read_sas7bcat")
            about = _parsed(path.read_bytes(), kind, str(path), encoding)[1]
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
