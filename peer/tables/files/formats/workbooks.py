"""Sheets of xlsx, xls and ods workbooks, read by calamine."""

from __future__ import annotations

import io
import re
import zipfile
import zlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import date, datetime, time, timedelta
from functools import reduce
from itertools import islice
from typing import IO, Any
from xml.parsers import expat

from peer.base.logs import warn_once
from peer.base.names import name_key, printable
from peer.data.encoding.cells import clock, written
from peer.errors import UserError
from peer.tables.files.layout import Record, filled, find_layout, head_of, named
from peer.tables.files.options import MAX_SHEET_CELLS, Options, check_bytes, ordinal, unreadable
from peer.tables.files.rows import read_rows
from peer.tables.files.table import Table
from peer.wording import option

_CELL = re.compile(rb"""<(?:\w+:)?c\s[^<>]*?\br=["']([A-Za-z]{1,9})(\d{1,12})["'][^<>]*(?<!/)>""")
_FORMULA = re.compile(
    rb"""<c\s(?![^<>]*t="str")[^<>]*><f\b[^<>]*+>(?:[^<>]*</f>)?(?:<v>([^<>]*)</v>|<v ?/>)?</c>"""
    rb"|<table:table-cell\s(?![^<>]*office:[\w-]*value)[^<>]*table:formula=[^<>]*/>"
)
"""A cell with a formula, and its value; one that gives a text may well give an empty one."""
_EPOCHS = {1900: datetime(1899, 12, 31), 1904: datetime(1904, 1, 1)}
_LOOKED_AT = 200
"""[choice] Rows that tell whether a column holds hours."""


def read_workbook(data: bytes, options: Options) -> Table:
    """Return the table of the sheet that is named, or that fits best. Raises UserError."""
    from python_calamine import CalamineError

    try:
        return _read(data, options)
    except (
        CalamineError, zipfile.BadZipFile, zlib.error, expat.ExpatError, ValueError, OSError,
        EOFError, RuntimeError, OverflowError,
    ) as error:  # fmt: skip
        raise unreadable(options.source, "a workbook", error) from None
    except BaseException as error:
        if type(error).__name__ != "PanicException":  # of Rust, whose class cannot be imported
            raise
        raise UserError(
            unreadable(options.source, "a workbook", error).message,
            "look for a huge number in the format of a date or a time, or save the sheet as CSV",
        ) from None


def _read(data: bytes, options: Options) -> Table:
    from python_calamine import CalamineWorkbook

    if data.startswith(b"PK"):
        _check_size(data, options.source)
        _warn_of_formulas(data, options.source)
    sheet, others = _choose(CalamineWorkbook.from_filelike(io.BytesIO(data)), options)
    options = options.found(sheet=sheet.name)
    layout = find_layout(head_of(_records(sheet), options), options, "row")
    names = named(layout.names, options.source)
    kinds = [*map(options.among(names).fixed_kind, names)]
    # No sample: a stored number says nothing about the decimal mark of cells of text.
    table = read_rows(
        lambda rows: rows.add(_unmerged(sheet, layout.start, kinds)), layout, options,
        capacity=sheet.height, sample=[], unit="row",
    )  # fmt: skip
    if not others:
        return table
    note = (
        f"{options.source}: read the sheet {printable(sheet.name)!r}, not "
        f"{printable(', '.join(others))}; " + option("sheet", "NAME") + " reads another"
    )
    return replace(table, notes=(note, *table.notes))


def _records(sheet: Any, kinds: Sequence[str | None] = ()) -> Iterator[Record]:
    """Yield the rows. Where a plan with noise gives the columns `kinds`, these tell which may hold
    hours, and otherwise the first rows do."""
    if sheet.start is not None:
        first = zip(*islice(filter(any, sheet.iter_rows()), _LOOKED_AT), strict=True)
        fixed = {j for j, kind in enumerate(kinds) if kind}
        numbers = [j for j in fixed if kinds[j] == "number"]
        clocks = [j for j, cells in enumerate(first) if j not in fixed and _holds_hours(cells)]
        for line, row in enumerate(sheet.iter_rows(), 1):
            for j in clocks if any(row) else ():
                row[j] = _hours(row[j])
            for j in numbers if any(row) else ():
                if isinstance(row[j], date):
                    row[j] = _hours(row[j])
            yield line, [written(cell) for cell in row]


def _holds_hours(cells: Sequence[object]) -> bool:
    """Tell whether a column begins with times of day, and without any real date."""
    has_clock = any(isinstance(cell, time | datetime) for cell in cells)
    return has_clock and not any(isinstance(_hours(cell), date) for cell in cells)


def _hours(cell: object) -> object:
    """Return a duration as a clock shows it. From 24 hours on, calamine gives one in the format
    h:mm as a date just after the workbook's calendar begins."""
    if isinstance(cell, date) and cell.year in _EPOCHS and cell.month == 1:
        cell = datetime.fromisoformat(cell.isoformat()) - _EPOCHS[cell.year]
    return clock(cell.total_seconds()) if isinstance(cell, timedelta) else cell


def _warn_of_formulas(data: bytes, source: str) -> None:
    """Warn of formulas that no program has computed. openpyxl stores no value, and XlsxWriter 0."""
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        for name in archive.namelist():
            if name == "content.xml" or name.startswith("xl/worksheets/"):
                with archive.open(name) as part:
                    text, values = b"", set[bytes]()
                    while more := part.read(1 << 20):
                        text = text[-1000:] + more
                        if b"<f" in text or b":formula" in text:
                            values.update(found[:2] for found in _FORMULA.findall(text))
                is_stale = values == {b"0"} and b"fullCalcOnLoad" in archive.read("xl/workbook.xml")
                if b"" in values or is_stale:
                    warn_once(
                        f"{source} has formulas that were never computed, and count as "
                        f"{'0' if is_stale else 'missing'}; open and save it in a spreadsheet"
                    )


def _load_sheet(book: Any, name: str) -> Any:
    """Return a sheet, with its merged cells in the formats where calamine reads them."""
    from python_calamine import MergedCellsNotSupported

    try:
        return book.get_sheet_by_name(name, load_merged_cells=True)
    except MergedCellsNotSupported:
        return book.get_sheet_by_name(name, load_merged_cells=False)


def _merged_ranges(sheet: Any) -> list[tuple[tuple[int, int], tuple[int, int]]]:
    """Return the first and last (row, column) of each merged cell. In ods, none are known."""
    from python_calamine import MergedCellsNotSupported

    try:
        return list(sheet.merged_cell_ranges)
    except MergedCellsNotSupported:
        return []


def _unmerged(sheet: Any, start: int, kinds: Sequence[str | None]) -> Iterator[Record]:
    """Yield the records. From row `start` on, a cell that is merged downwards counts in each of
    its rows: the file holds it in the first alone."""
    merged: dict[int, dict[int, int]] = {}
    for (top, left), (bottom, right) in _merged_ranges(sheet):
        if left == right and top + 1 >= start and sheet.start[1] <= left <= sheet.end[1]:
            # Counted from the right, since calamine may leave out empty columns on the left.
            merged.setdefault(top + 1, {})[left - sheet.end[1] - 1] = bottom + 1
    spanning: dict[int, tuple[str, int]] = {}
    for line, row in _records(sheet, kinds):
        spanning |= {j: (row[j], last) for j, last in merged.get(line, {}).items()}
        for j, (cell, last) in spanning.items() if any(row) else ():
            if line <= last:
                row[j] = cell
        yield line, row


def _choose(book: Any, options: Options) -> tuple[Any, list[str]]:
    """Return a sheet, and the names of the other sheets with cells if none was named."""
    from python_calamine import SheetTypeEnum, SheetVisibleEnum

    names, given = book.sheet_names, options.dialect.sheet
    if given is not None:
        found = [given] if given in names else [n for n in names if name_key(n) == name_key(given)]
        if not found and not 0 < ordinal(given) <= len(names):
            raise UserError(
                f"{options.source} has no sheet {printable(given)!r}",
                f"its sheets are {printable(', '.join(names), 200)}",
            )
        return _load_sheet(book, found[0] if found else names[ordinal(given) - 1]), []
    best, merits = None, {}
    for about in book.sheets_metadata:
        if about.typ != SheetTypeEnum.WorkSheet:
            continue
        sheet = _load_sheet(book, about.name)
        if rows := [row for _, row in head_of(_records(sheet), options)]:
            merits[about.name] = (
                about.visible == SheetVisibleEnum.Visible,
                max(len(options.expect.intersection(map(name_key, row))) for row in rows[:50]),
                about.name == options.fallback.sheet,
                # A cover or a legend is smaller than the data; of two real tables the first wins.
                min(sum(filled(row) - 1 for row in rows), 200),
            )
            if best is None or merits[about.name] > merits[best.name]:
                best = sheet
    if best is None:
        raise UserError(f"{options.source}: the file is empty", "no sheet has a table")
    return best, [name for name in merits if name != best.name]


def _check_size(data: bytes, source: str) -> None:
    """Refuse what calamine cannot hold: it allocates the rectangle around a sheet's values."""
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        names = archive.namelist()
        if not {"xl/workbook.xml", "content.xml"}.intersection(names):
            raise UserError(
                f"cannot read {source!r} as a table: it is a zip file, but not xlsx or ods",
                "unpack it, or save the table as xlsx or CSV",
                option="data",
                value=source,
            )
        check_bytes(source, sum(part.file_size for part in archive.infolist()), workbook=True)
        for name in names:
            with archive.open(name) as part:
                cells = _ods_cells(part) if name == "content.xml" else _xlsx_cells(part)
            if cells > MAX_SHEET_CELLS:
                raise UserError(
                    f"{source} has a sheet that spans more than {MAX_SHEET_CELLS:,} cells",
                    "delete cells far from the table, or save it as CSV",
                )


def _xlsx_cells(part: IO[bytes]) -> int:
    height = width = 0
    text = b""
    while height * width <= MAX_SHEET_CELLS and (more := part.read(1 << 20)):
        text = text[-1000:] + more
        found = _CELL.findall(text)
        height = max([height, *map(int, {row for _, row in found})])
        for letters in {letters for letters, _ in found}:
            width = max(width, reduce(lambda n, letter: 26 * n + letter - 64, letters.upper(), 0))
    return height * width


def _ods_cells(part: IO[bytes]) -> int:
    """Return the cells of all sheets together: calamine reads them at once."""
    before = row = column = height = width = 0

    def start(tag: str, attributes: dict[str, str]) -> None:
        nonlocal before, row, column, height, width
        if tag == "table:table":
            before += height * width
            row = height = width = 0
        elif tag == "table:table-row":
            row += int(attributes.get("table:number-rows-repeated", 1))
            column = 0
        elif tag.endswith("table-cell"):
            column += int(attributes.get("table:number-columns-repeated", 1))
            if any("value" in key for key in attributes):
                height, width = row, max(width, column)

    parser = expat.ParserCreate()
    parser.StartElementHandler = start
    parser.ParseFile(part)
    return before + height * width
