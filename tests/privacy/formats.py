"""Gives a table to a device in every format that a test can write, and as every kind of frame."""

import json
import shutil
import zipfile
from datetime import date, time
from functools import partial
from pathlib import Path
from xml.sax.saxutils import quoteattr

import openpyxl
import pandas as pd
import polars
import pyarrow as pa
import pyreadstat

from peer.base.sources import Sources

SHEET = "private-sheet"
CODES = {"yes": 1, "no": 2}


def typed(table):
    """Return a table with one type for each column. Rows that are taken from it keep these."""
    table = table.infer_objects()
    return table.astype({name: str for name in table if table[name].dtype == object})


def _statistical(write, table, file, **arguments):
    table = table.rename(columns=lambda name: name.replace(" ", "_"))
    if "variable_value_labels" in arguments:
        table["smoker"] = pd.to_numeric(table.smoker.map(lambda cell: CODES.get(cell, cell)))
    write(table, file, **arguments)


def _xlsx(table, file):
    book = openpyxl.Workbook()
    book.active.title = SHEET
    for row in (table.columns, *table.itertuples(index=False)):
        book.active.append([*row])
    book.save(file)


def _ods(table, file):
    def cell(value):
        if isinstance(value, str | date | time):
            content = f'"string" office:string-value={quoteattr(str(value))}'
        else:
            content = f'"float" office:value="{value}"'
        return f"<table:table-cell office:value-type={content}/>"

    rows = ("".join(map(cell, row)) for row in (table.columns, *table.itertuples(index=False)))
    body = "".join(f"<table:table-row>{row}</table:table-row>" for row in rows)
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        archive.writestr("META-INF/manifest.xml", "<manifest:manifest/>")
        archive.writestr("content.xml", f'<table:table table:name="{SHEET}">{body}</table:table>')


def _arff(table, file):
    header = [f"@attribute '{name}' string" for name in table]
    rows = [",".join(f"'{cell}'" for cell in row) for row in table.itertuples(index=False)]
    Path(file).write_text("\n".join([f"@relation {SHEET}", *header, "@data", *rows]))


def _json_lines(table, file):
    rows = ({k: cell for k, cell in row.items() if cell != ""} for row in table.to_dict("records"))
    Path(file).write_text("".join(json.dumps(row, default=str) + "\n" for row in rows))


def _parquet_parts(table, folder):
    """The row with the index 0 is in a file of its own, with its own types."""
    shutil.rmtree(folder, ignore_errors=True)
    Path(folder).mkdir()
    for is_later, rows in table.groupby(table.index > 0):
        typed(rows).to_parquet(f"{folder}/{is_later:d}.parquet", index=False)


_LABELS = {"variable_value_labels": {"smoker": {1: "Yes", 2: "No"}}}
_SPSS = partial(_statistical, pyreadstat.write_sav, variable_measure={"smoker": "scale"}, **_LABELS)
FILES = {
    "csv": lambda table, file: table.reset_index(drop=True).to_csv(file),  # with row numbers
    "tsv": lambda table, file: table.to_csv(file, sep="\t", index=False),
    "arff": _arff,
    "jsonl": _json_lines,
    "xlsx": _xlsx,
    "ods": _ods,
    "parts": _parquet_parts,
    "parquet": lambda table, file: table.to_parquet(file, index=False),
    "feather": lambda table, file: table.reset_index(drop=True).to_feather(file),
    "sav": _SPSS,
    "zsav": partial(_SPSS, compress=True),
    "dta": partial(_statistical, pyreadstat.write_dta, **_LABELS),
    "xpt": partial(_statistical, pyreadstat.write_xport),
}
FRAMES = {
    "pandas": lambda table: table,
    "dict": lambda table: table.to_dict("list"),
    "frame and labels": lambda table: (table.drop(columns="diagnosis"), table.diagnosis),
    "pyarrow": lambda table: pa.Table.from_pandas(table, preserve_index=False),
    "polars": polars.from_pandas,
}
FORMATS = [*FILES, *FRAMES]
TYPED = {"parquet", "feather", "sav", "zsav", "dta", "xpt", "pyarrow", "polars"}
"""The formats that take only a `typed` table."""
READ_ALIKE = {
    "csv": "tab psv txt dat data",
    "jsonl": "ndjson",
    "xlsx": "xlsm xls",
    "parquet": "pq",
    "feather": "arrow arrows ipc",
    "sav": "por",
    "xpt": "sas7bdat",
}
"""The suffixes that are not written here, by a format that has the same reader."""


def given_as(form, table, name="site", options=""):
    """Return the sources of a table in one of the `FORMATS`; `options` begin with #."""
    if form in FILES:
        FILES[form](table, f"{name}.{form}")
        return Sources(f"{name}.{form}{options}")
    return Sources(FRAMES[form](table), options=options.removeprefix("#"))
