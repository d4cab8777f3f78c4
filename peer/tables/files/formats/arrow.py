"""The formats that pyarrow reads: Parquet, Feather and JSON lines."""

from __future__ import annotations

import io
import json
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np

from peer.base.files.user_files import parquet_parts
from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.encoding.cells import clean
from peer.errors import UserError
from peer.tables.files.frames import cells_of_parts, read_frame
from peer.tables.files.options import (
    MAX_LINE,
    MAX_OBJECT_CELLS,
    Options,
    check_bytes,
    check_shape,
    unreadable,
)
from peer.tables.files.table import Table
from peer.wording import either, option

_INT96 = {"coerce_int96_timestamp_unit": "us"}
"""Spark's timestamps. As nanoseconds, those outside 1677 to 2262 would overflow."""
_PARTITION = re.compile(r"([^=]+)=.*")
_STREAM = b"\xff\xff\xff\xff"
FEATHER = (b"ARROW1\0\0", b"FEA1\0\0\0\0", _STREAM)
"""How Feather 2 (Arrow's file format), Feather 1 and an Arrow stream begin."""
_AS_STREAM = """
import sys, pyarrow as pa, pyarrow.feather
table = pa.feather.read_table(pa.BufferReader(sys.stdin.buffer.read()))
with pa.ipc.new_stream(sys.stdout.buffer, table.schema) as stream:
    stream.write_table(table)
"""
"""Runs in a process of its own: pyarrow checks nothing of Feather 1, and crashes on damage."""
_COMPRESSED = (0x184D2204, 0xFD2FB528)
"""The first four bytes of LZ4 and of zstd, as numbers."""
_JSON_LINES = re.compile(rb'\s*+\{ *(?=")(?:[^\n]*\}[ \t]*\n\s*\{|(?:"[^"]*+"|[^\n{\[])*+\s*$)')
_KEY = re.compile(rb'"((?:[^"\\\n]|\\.)*+)"\s*+:|"(?:[^"\\\n]|\\.)*+"')


def read_parquet(data: bytes, options: Options) -> Table:
    """Return the table of a Parquet file. Raises UserError."""
    import pyarrow as pa
    from pyarrow.parquet import ParquetFile

    try:
        file = ParquetFile(pa.BufferReader(data))
        about = file.metadata
        check_shape(options.source, about.num_rows, about.num_columns)
        groups = map(about.row_group, range(about.num_row_groups))
        check_bytes(options.source, sum(group.total_byte_size for group in groups))
        # A long text that many rows repeat is stored once, and must stay so.
        texts = [field.name for field in file.schema_arrow if "string" in str(field.type)[-6:]]
        file = ParquetFile(pa.BufferReader(data), read_dictionary=texts, **_INT96)
        table = read_frame(file.read(use_threads=False), options)
    except (pa.ArrowException, OSError, ValueError, OverflowError) as error:
        raise unreadable(options.source, "Parquet", error) from None
    root, keys = Path(options.source).parent, list[str]()
    while found := _PARTITION.fullmatch(root.name):
        root, keys = root.parent, [found[1], *keys]
    if lost := [key for key in keys if key not in table.header]:
        warn_once(f"{root}: {shown(lost)} is only in its folders' names; name {root} to read it")
    return table


def read_parquet_set(folder: Path, options: Options) -> Table:
    """Return the one table in the Parquet files of a folder, with the columns that only the names
    of its folders hold, as in region=north. Raises UserError."""
    import pyarrow as pa
    from pyarrow import dataset

    if any((folder / name).exists() for name in ("_delta_log", ".hoodie", "metadata")):
        raise UserError(
            f"{folder} is of Delta Lake, Hudi or Iceberg, whose files hold deleted rows, too",
            "export it as plain Parquet",
        )
    files = sorted(parquet_parts(folder))
    names = (name for file in files for name in file.relative_to(folder).parent.parts)
    keys = dict.fromkeys(found[1] for name in names if (found := _PARTITION.fullmatch(name)))
    try:
        parts = [*dataset.dataset([*map(str, files)], format="parquet").get_fragments()]
        about = [part.metadata for part in parts]
        rows, width = sum(own.num_rows for own in about), max(own.num_columns for own in about)
        check_shape(options.source, rows, width + len(keys))
        check_bytes(options.source, sum(g.total_byte_size for p in parts for g in p.row_groups))
        texts = {f.name for p in parts for f in p.physical_schema if "string" in str(f.type)[-6:]}
        form = dataset.ParquetFileFormat(dictionary_columns=texts, **_INT96)
        schemas = [dataset.dataset(str(file), format=form).schema for file in files]
        stored = {name for schema in schemas for name in schema.names}
        # As text, so that a code keeps its leading zeros.
        named = pa.schema([(key, pa.string()) for key in keys if key not in stored])
        tables = [
            dataset.dataset(
                [str(file)],
                pa.unify_schemas([schema, named]),
                form,
                partitioning=dataset.partitioning(named, flavor="hive"),
                partition_base_dir=str(folder),
            ).to_table(use_threads=False)
            for file, schema in zip(files, schemas, strict=True)
        ]
        whole, mixed = _concatenated(dict(zip(files, tables, strict=True)), options)
        order = [name for name in whole.schema.names if name in stored] + named.names
        return read_frame(whole.select(order), options, mixed)
    except (pa.ArrowException, OSError, ValueError, OverflowError) as error:
        raise unreadable(options.source, "Parquet", error) from None


def _concatenated(parts: dict[Path, Any], options: Options) -> tuple[Any, dict[str, list[object]]]:
    """Return the pyarrow tables of some files as one. Each file has chosen its types by its own
    cells: pandas stores a column of text as numbers where it has no value.

    Under noise, one file must not change the type of the others. So a column of several types is
    then empty in the table, and its cells are returned beside it. Raises UserError.
    """
    import pyarrow as pa

    types: dict[str, set[Any]] = {}
    for field in (field for part in parts.values() for field in part.schema):
        types.setdefault(field.name, set()).add(field.type)
    options = options.among([*map(clean, types)])
    mixed = {}
    for name in (name for name, kinds in types.items() if len(kinds) > 1):
        columns = {file: part[name] for file, part in parts.items() if name in part.schema.names}
        is_read = clean(name) not in options.skip
        if is_read and options.fixed_kind(clean(name)):
            pieces = [columns.get(file, pa.nulls(len(part))) for file, part in parts.items()]
            mixed[name] = cells_of_parts(pieces, as_text=clean(name) in options.text)
            is_read = False
        for file, column in _of_one_type(name, columns, is_read=is_read).items():
            place = parts[file].schema.get_field_index(name)
            if column.type != parts[file].schema.types[place]:
                parts[file] = parts[file].set_column(place, name, column)
    return pa.concat_tables(parts.values(), promote_options="permissive"), mixed


def _of_one_type(name: str, columns: dict[Path, Any], *, is_read: bool) -> dict[Path, Any]:
    """Return a column of several files in types that pyarrow can join. Raises UserError."""
    import pyarrow as pa

    filled = {
        file: column
        for file, column in columns.items()
        if is_read and column.is_null(nan_is_null=True).index(False).as_py() >= 0
    }
    empty = {file: pa.nulls(len(column)) for file, column in columns.items()}
    with suppress(pa.ArrowException):
        schemas = [pa.schema([(name, column.type)]) for column in filled.values()]
        pa.unify_schemas([pa.schema([]), *schemas], promote_options="permissive")
        return empty | filled
    if any("string" in str(column.type) for column in filled.values()):
        # As in a CSV file, the cells then decide together what the column holds.
        with suppress(pa.ArrowException):
            return empty | {file: column.cast(pa.large_string()) for file, column in filled.items()}
    files = {str(column.type): file for file, column in filled.items()}
    first, second, *_ = (f"{kind} in {file}" for kind, file in files.items())
    raise UserError(
        f"the column {printable(name)!r} is {first}, but {second}",
        "write all parts with one type, or leave the column out"
        + either(": " + option("omit", printable(name)), rows=""),
    )


def read_feather(data: bytes, options: Options) -> Table:
    """Return the table of a Feather file or an Arrow stream. Raises UserError."""
    import pyarrow as pa

    if data.startswith(b"FEA1"):
        command = [sys.executable, "-P", "-c", _AS_STREAM]
        done = subprocess.run(command, input=data, capture_output=True, check=False)
        if done.returncode:
            raise UserError(f"cannot read {options.source!r} as Feather 1", "save it as Feather 2")
        data = done.stdout
    # pyarrow allocates what a compressed buffer claims, in the eight bytes in front of it.
    words = np.frombuffer(data, "<u8", len(data) // 8)
    claims = words[:-1][np.isin(words.view("<u4")[2::2], _COMPRESSED)]
    check_bytes(options.source, sum(claims[claims < 1 << 48].tolist()))
    try:
        opened = pa.ipc.open_stream if data.startswith(_STREAM) else pa.ipc.open_file
        table = opened(pa.BufferReader(data)).read_all()
        check_shape(options.source, table.num_rows, table.num_columns)
        table.validate(full=True)  # damaged offsets would be followed unchecked
        return read_frame(table, options)
    except (pa.ArrowException, OSError, ValueError, OverflowError) as error:
        raise unreadable(options.source, "Feather", error) from None


def is_json_lines(start: bytes) -> bool:
    """Tell whether a text has a JSON object in each line. A single line must hold plain values:
    otherwise it is a document."""
    return bool(_JSON_LINES.match(start))


def read_json_lines(data: bytes, options: Options) -> Table:
    """Return the table of UTF-8 text with an object in each line. Raises UserError."""
    import pyarrow as pa
    from pyarrow import json as arrow

    # Every row gets a cell for every key of the file.
    lines, keys = data.count(b"\n") + 1, set[bytes]()
    for at in range(0, len(data), MAX_LINE):
        start = data.rfind(b"\n", 0, at) + 1
        keys.update(_KEY.findall(data, start, at + MAX_LINE))
        check_shape(options.source, lines, len(keys - {b""}), most=MAX_OBJECT_CELLS)
    frame = None
    # pyarrow refuses a word among numbers, names no line, and has no limit of nesting. It also
    # finds a column's type from all of its cells, which it must not do under noise.
    if options.retype is None and b"[" not in data and data.count(b"{") <= lines:
        with suppress(pa.ArrowException):
            frame = arrow.read_json(pa.BufferReader(data), arrow.ReadOptions(use_threads=False))
    return read_frame(_json_columns(data, options.source) if frame is None else frame, options)


def _json_columns(data: bytes, source: str) -> dict[str, list[Any]]:
    rows = []
    for number, line in enumerate(io.BytesIO(data), 1):
        row = None
        with suppress(ValueError, RecursionError):
            row = json.loads(line)
        if isinstance(row, dict):
            rows.append(row)
        elif line.strip():
            raise UserError(
                f"{source}, line {number}: no JSON object", "each line holds one whole object"
            )
    names = dict.fromkeys(name for row in rows for name in row)
    return {name: [row.get(name) for row in rows] for name in names}
