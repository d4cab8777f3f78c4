"""Reads a file or a data frame into a `Table`. A file's content tells its format."""

from __future__ import annotations

import glob
import gzip
import io
import mmap
import re
import zlib
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from peer.base.files.decoding import WINDOWS, decode_text
from peer.base.files.user_files import parquet_parts
from peer.base.names import name_key
from peer.data.dataset.dialect import Dialect
from peer.errors import UserError
from peer.tables.files.formats import arrow, signatures, statistical
from peer.tables.files.formats.arff import is_arff, read_arff
from peer.tables.files.formats.delimited import Content, copied, decoded, read_delimited
from peer.tables.files.formats.workbooks import read_workbook
from peer.tables.files.frames import read_frame
from peer.tables.files.options import (
    MAX_LINE,
    Options,
    Retype,
    check_bytes,
    keys,
    not_utf_8,
    unreadable,
    validated,
)
from peer.tables.files.rules import rules_of
from peer.tables.files.table import Table

SUFFIXES = frozenset(
    (".csv", ".tsv", ".tab", ".psv", ".txt", ".dat", ".data", ".arff", ".parquet", ".pq", ".xlsx",
     ".xlsm", ".xls", ".ods", ".feather", ".arrow", ".arrows", ".ipc", ".jsonl", ".ndjson", ".sav",
     ".zsav", ".por", ".dta", ".sas7bdat", ".xpt")
)  # fmt: skip

MAPPED = 1 << 25
"""Bytes from which a file is mapped: a copy would take a tenth of the reading time."""

_UNKNOWN = Dialect()


def read_table(
    path: Path,
    dialect: Dialect = _UNKNOWN,
    *,
    text: Collection[str] = (),
    skip: Collection[str] = (),
    expect: Collection[str] = (),
    numbers: Collection[str] = (),
    answers: Collection[str] = (),
    fallback: Dialect = _UNKNOWN,
    sites: Collection[str] = (),
    aliases: Mapping[str, str] | None = None,
    verbatim: bool = False,
    retype: Retype | None = None,
) -> Table:
    """Read a file of one of the `formats`, gzipped or not, or a folder of Parquet files.

    What `dialect` leaves open is found out; `fallback` settles what the file does not prove.
    The columns `text` stay text, with numbers spelled as Python reads them. The columns `skip` are
    only in the header. The names `expect` help to find the header and the sheet. Names match by
    `name_key`, and absent ones are ignored. The columns `numbers` keep their codes where the file
    has value labels, and the yes-or-no columns `answers` take those labels.

    The table is mended by the rules of `dialect`, and by those of `fallback` that they do not
    replace; all names above are the new ones. A rule's site is the file's name, or a cell of the
    column in `sites`. `aliases` rename columns before any rule does. With `verbatim`, the columns
    `text` are as the file has them, and no rule changes a cell. `retype` has the last word on each
    column of raw text.

    Raises UserError for a file that is damaged, ambiguous or past a limit of `options`.
    """
    renames = [rule for rule in rules_of(dialect, fallback) if rule.key == "rename"]
    wanted = keys(expect)
    # Numbers alone among the expected names are evidence of a file without a header.
    wanted -= keys([rule.parts[0] for rule in renames if rule.column.isdecimal()])
    wanted |= keys([rule.column for rule in renames if name_key(rule.parts[0]) in keys(expect)])
    options = Options(
        str(path),
        validated(dialect),
        validated(fallback),
        frozenset(text),
        frozenset(skip),
        wanted,
        frozenset(sites),
        aliases or {},
        frozenset(numbers),
        verbatim,
        retype,
        frozenset(answers),
    )
    try:
        return arrow.read_parquet_set(path, options) if _is_set(path) else _read(path, options)
    except MemoryError:
        raise UserError(f"{path} does not fit into memory", "give a part of it") from None


def from_frame(
    frame: object,
    source: str,
    dialect: Dialect = _UNKNOWN,
    *,
    text: Collection[str] = (),
    skip: Collection[str] = (),
    fallback: Dialect = _UNKNOWN,
    sites: Collection[str] = (),
    aliases: Mapping[str, str] | None = None,
    retype: Retype | None = None,
) -> Table:
    """Read what `is_frame` accepts, as `read_table` does; messages call it `source`.

    Every row is kept, and the index of pandas is ignored. Raises UserError.
    """
    options = Options(
        source, validated(dialect), validated(fallback), frozenset(text), frozenset(skip)
    )
    options = replace(options, sites=frozenset(sites), aliases=aliases or {}, retype=retype)
    return read_frame(frame, options)


def read_prose(path: Path) -> str:
    """Return the text of a file, with line feeds as its only line ends. Raises UserError."""
    try:
        content = _stored(path)
    except OSError as error:
        raise unreadable(str(path), "text", error) from None
    text = decode_text(copied(content), str(path)).lstrip("\ufeff").removesuffix("\x1a")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def is_table(path: Path) -> bool:
    """Tell whether a file's suffix, before any .gz, is that of a table."""
    return Path(path.name.lower().removesuffix(".gz")).suffix in SUFFIXES


def named_files(parts: Iterable[str]) -> list[Path]:
    """Return the files that paths and patterns name, each once, those of a pattern sorted.

    [choice] A path that is there is no pattern. Raises UserError for a pattern without files.
    """
    paths: dict[Path, Path] = {}
    for part in parts:
        if not part:
            raise UserError("a table needs a file", "write csv:FILE#label=COLUMN")
        path = Path(part)
        found = [path]
        if glob.has_magic(part) and not path.exists():
            matches = glob.glob(part, recursive=True)  # noqa: PTH207 Path.glob takes no absolute one
            found = sorted(Path(match) for match in matches if Path(match).is_file())
            if not found:
                raise UserError(f"no file matches {part!r}")
        for each in found:
            paths.setdefault(each.resolve(), each)
    return list(paths.values())


def _is_set(path: Path) -> bool:
    """Tell whether a path is a folder of Parquet files, and of no other tables."""
    others = (own for own in path.glob("*") if own.suffix not in (".parquet", ".pq"))
    return any(parquet_parts(path)) and not any(map(is_table, filter(Path.is_file, others)))


def _read(path: Path, options: Options) -> Table:
    data = _content(path)
    start = data[:1000]
    # PAR1 may also be the name of a first column.
    if path.suffix.lower() == ".parquet" or re.match(rb"PAR1[\0\x15]", start):
        return arrow.read_parquet(copied(data), options)
    if start.startswith(arrow.FEATHER):
        return arrow.read_feather(copied(data), options)
    if kind := statistical.format_of(start):
        return statistical.read_statistical(copied(data), kind, options)
    if start.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
        signatures.refuse_container(data := copied(data), path)
        return read_workbook(data, options)
    signatures.refuse_binary(start, path)
    data, encoding = decoded(data, options)
    known, start = options.found(encoding=encoding), data[: 1 << 20]
    if arrow.is_json_lines(start) or (path.suffix in (".jsonl", ".ndjson") and b"{" in start):
        table = arrow.read_json_lines(copied(data), known)
    else:
        signatures.refuse_text(start[:1000], path)
        table = read_arff(copied(data), known) if is_arff(start) else read_delimited(data, known)
    if encoding == WINDOWS and not options.dialect.encoding:
        return replace(table, notes=(not_utf_8(str(path)), *table.notes))
    return table


def _content(path: Path) -> Content:
    source = str(path)
    if path.is_dir():
        ending = next(
            (own.suffix for own in (path, *sorted(path.glob("*"))) if is_table(own)), ".csv"
        )
        raise UserError(
            f"cannot read {source!r} as a table: Is a directory",
            f"{path}/*{ending} names the files in it",
            option="data",
            value=source,
        )
    try:
        data = _stored(path)
        if data[:2] == b"\x1f\x8b":
            with gzip.GzipFile(fileobj=io.BytesIO(copied(data))) as file:
                # Measured first, so that a bomb takes no memory.
                size = sum(map(len, _blocks(file, source)))
                file.seek(0)
                return file.read(size)
    except (OSError, EOFError, zlib.error) as error:
        raise unreadable(source, "a table", error) from None
    return data


def _stored(path: Path) -> Content:
    size = path.stat().st_size
    check_bytes(str(path), size)
    with path.open("rb") as file:
        if size >= MAPPED:
            with suppress(OSError):  # not every file system can
                return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        return file.read() if path.is_file() else b"".join(_blocks(file, str(path)))


def _blocks(file: io.BufferedIOBase, source: str) -> Iterable[bytes]:
    """Yield a stream of unknown size. Raises UserError past a limit."""
    size = 0
    while block := file.read(MAX_LINE + 1):
        size += len(block)
        check_bytes(source, size)
        if len(block) > MAX_LINE and b"\n" not in block and b"\r" not in block:
            raise UserError(f"{source}: more than {MAX_LINE} bytes are no line of a table")
        yield block
