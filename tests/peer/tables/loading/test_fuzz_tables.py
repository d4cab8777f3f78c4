"""Made tables of every kind: complete numbers are what pandas reads, prediction reads what
training reads, and a refusal has one line."""

from __future__ import annotations

import gzip
import tempfile
import unicodedata
import warnings
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from peer.base.names import natural
from peer.data.dataset.dataset import Samples
from peer.data.dataset.dialect import Dialect
from peer.data.loading.loading import read_data
from peer.data.sources.spec import encoded
from peer.errors import UserError
from peer.export.inputs.table_tools import Given
from peer.plan import Plan
from peer.tables.export.rows import any_rows
from tests.support import tables as support
from tests.support.predicting import read_inputs

pa = pytest.importorskip("pyarrow")
pq = pytest.importorskip("pyarrow.parquet")
pd = pytest.importorskip("pandas")

LABEL = "kind"
FAST = settings(max_examples=50, deadline=None, derandomize=True)
SLOW = settings(max_examples=1000, deadline=None, derandomize=True)

numbers = st.one_of(
    st.integers(-(10**6), 10**6).map(str),
    st.floats(-1e30, 1e30).map(repr),
    st.sampled_from(["0", "-0", "+1", "1.", ".5", "1e5", "1E-3", "007", " 2 ", "1e-320", "3.0e+2"]),
)
odd_cells = st.one_of(
    st.sampled_from(
        [
            "", " ", "NA", "nan", "NaN", "?", "-", "null", "None", "missing", "inf", "-Infinity",
            "1e39", "1e400", "1,5", "1.234,5", "1,234", "1_000", "0x1F", "1 000", "$5", "5 %",
            "\uff11\uff12", "\u0661", "2024-01-31", "31.12.2024", "12:30", "True", "false", "TRUE",
            "tRuE", "yes", "no", "T", "#", '"', '""', 'a"b', "'", "\t", "\n", "\r\n", "a\nb", "\0",
            "\u00a0", "\u200b", "1.0.0", "3kg", "--", "+", "e5", "1e", "9" * 30, "1" * 400,
        ]
    ),
    st.text(max_size=5),
)  # fmt: skip
names = st.one_of(
    st.sampled_from(
        ["a", "b", "A", "x 1", " x 1", "p2", "p10", "ü", "u\u0308", "#id", "a,b", "a&b"]
    ),
    st.sampled_from(["", " ", "1", "2", "0.5", 'q"q', "a=b", "50%", "%23", "a|b", "é;é", LABEL]),
    st.text(max_size=4),
)
flags = st.sampled_from(["True", "False"])
usual_labels = st.sampled_from(["0", "1", "cat", "1.0"])
label_cells = st.one_of(
    st.sampled_from(["0", "1", "2", "1.0", "02", "cat", "dog", " cat", "Cat", "a b", "x,y", "ü"]),
    odd_cells,
    numbers,
)


@dataclass
class Table:
    """A made file: its bytes, and the separator that it is written with."""

    content: bytes
    separator: str
    column: str
    wild: bool


def quoted(cell: str) -> str:
    return '"' + cell.replace('"', '""') + '"'


@st.composite
def tables(draw: st.DrawFn) -> Table:
    wild = draw(st.sampled_from([0, 0, 1, 4]))  # odd cells in ten
    kind = names if wild else st.sampled_from(["a", "A", "x 1", "p2", "p10", "ü", "a,b", 'q"q'])
    header = draw(st.lists(kind, min_size=1, max_size=4, unique=not wild))
    if not wild or draw(st.integers(0, 9)):
        header.insert(draw(st.integers(0, len(header))), LABEL)
    separator = draw(st.sampled_from([",", ",", ",", ";", "\t", "|"]))
    end = draw(st.sampled_from(["\n", "\n", "\r\n", "\r"]))
    usual = [draw(st.integers(0, 3)) for _ in header]
    rows = [list(header)]
    for _ in range(draw(st.integers(0 if wild else 1, 6))):
        row = []
        for name, kind in zip(header, usual, strict=True):
            strange = draw(st.integers(0, 9)) < wild
            usually = usual_labels if name == LABEL else numbers if kind else flags
            row.append(draw((label_cells if name == LABEL else odd_cells) if strange else usually))
        rows.append(row)
    needs = (separator, '"', "\n", "\r")
    lines = []
    for row in rows:
        sloppy = wild and not draw(st.integers(0, 5))
        always = not draw(st.integers(0, 3))
        cells = [
            quoted(cell) if always or (not sloppy and any(c in cell for c in needs)) else cell
            for cell in row
        ]
        space = draw(st.sampled_from(["", "", "", " "]))
        tail = draw(st.sampled_from(["", "", "", separator])) if wild else ""
        lines.append((separator + space).join(cells) + tail)
    if wild:
        for line in draw(st.lists(st.sampled_from(["", "  ", "# comment", ",,", '"']), max_size=2)):
            lines.insert(draw(st.integers(0, len(lines))), line)
    text = end.join(lines) + draw(st.sampled_from(["", end, end * 2]))
    others = ["latin-1", "utf-16"] if wild else []
    encoding = draw(st.sampled_from(["utf-8"] * 6 + ["utf-8-sig", *others]))
    content = text.encode(encoding, "replace")
    if wild and content and not draw(st.integers(0, 4)):
        place = draw(st.integers(0, len(content) - 1))
        content = content[:place] + draw(st.binary(max_size=2)) + content[place + 1 :]
    if not draw(st.integers(0, 9)):
        content = gzip.compress(content)
    return Table(content, separator, LABEL, bool(wild))


def tidy(text: str) -> str:
    return unicodedata.normalize("NFC", text.strip().strip("\ufeff\u200b\u2060").strip())


def read(spec: str) -> Samples | None:
    """Return what a spec holds, None where it is refused in one line."""
    try:
        return support.read(spec)
    except UserError as error:
        for text in (error.message, error.hint):
            assert text.isprintable(), text
        assert error.message
        return None


def numeric(column: Any) -> Any:
    """Return a column of pandas as numbers, as pandas says or, of text, when blanks are gone."""
    if not isinstance(column.dtype, np.dtype) or column.dtype.kind not in "biuf":
        stripped = column.map(lambda value: value.strip() if isinstance(value, str) else value)
        flags = stripped.map({"True": 1, "TRUE": 1, "true": 1, "False": 0, "FALSE": 0, "false": 0})
        column = pd.to_numeric(stripped) if flags.isna().any() else flags
    assert not column.isna().any()
    return column.astype(np.float64).to_numpy()


def label_numbers(labels: Sequence[str]) -> tuple[list[int], tuple[str, ...] | None]:
    """Return the class numbers and names of labels, by pandas' reading of numbers and sorting."""
    values = [pd.to_numeric(label, errors="coerce") for label in labels]
    whole = [
        float(v).is_integer() and abs(v) < 1e15 and len(t) < 16
        for v, t in zip(values, labels, strict=True)
    ]
    named = [str(int(v)) if w else t for v, w, t in zip(values, whole, labels, strict=True)]
    if all(whole) and min(values, default=0) >= 0:
        return [int(v) for v in values], None
    found = pd.Categorical(named)
    return found.codes.tolist(), tuple(found.categories)


def compare(samples: Samples, typed: Any, texts: Any) -> None:
    """Assert that samples are what pandas has read, once as it likes, once as text."""
    typed.columns = [tidy(name) for name in typed.columns]
    texts.columns = [tidy(name) for name in texts.columns]
    features = sorted(set(typed.columns) - {LABEL}, key=natural)
    assert samples.features == tuple(features)
    x, y = samples.train
    for place, name in enumerate(features):
        np.testing.assert_array_equal(x[:, place], numeric(typed[name]).astype(np.float32))
    labels = [tidy(label) for label in texts[LABEL]]
    expected, class_names = label_numbers(labels)
    assert (y.tolist(), samples.class_names) == (expected, class_names)
    assert len(y) == len(x)


def check_csv(table: Table) -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "t.csv")
        path.write_bytes(table.content)
        spec = f"csv:{path}#label={encoded(table.column)}&separator={table.separator}"
        spec = spec.replace("separator=|", "separator=pipe")
        samples = read(spec)
        if samples is None:
            return
        predicted(path, spec, samples, table.separator)
        if table.wild:  # pandas reads neither titles nor amounts nor dates
            return
        usual: dict[str, Any] = {
            "sep": table.separator, "skipinitialspace": True, "index_col": False,
            "float_precision": "round_trip", "encoding": "utf-8-sig",
            "compression": "gzip" if table.content[:2] == b"\x1f\x8b" else None,
        }  # fmt: skip
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            typed = pd.read_csv(path, **usual)
            texts = pd.read_csv(path, dtype=str, keep_default_na=False, **usual)
        behind = [c for c in typed.columns if c.startswith("Unnamed: ") or not tidy(c)]
        compare(samples, typed.drop(columns=behind), texts.drop(columns=behind))


def predicted(path: Path, spec: str, samples: Samples, separator: str | None = None) -> None:
    """Assert that a table is read for prediction as it was for training."""
    data = read_data(spec, Plan(n=2, model="custom"), dealt=True)
    with any_rows():
        again = read_inputs(
            path, support.card_of(data.dataset()), Given(dialect=Dialect(separator=separator))
        )
    assert np.isfinite(again).all()
    np.testing.assert_array_equal(again[data.sites[0].labels.present], samples.train[0])


def column_of(kind: Any, rows: int) -> st.SearchStrategy[Any]:
    """Return a strategy of columns of a type of pyarrow, with a missing value now and then."""
    values: dict[Any, st.SearchStrategy[Any]] = {
        pa.bool_(): st.booleans(),
        pa.int8(): st.integers(-128, 127),
        pa.uint64(): st.integers(0, 2**64 - 1),
        pa.int64(): st.integers(-(2**63), 2**63 - 1),
        pa.float32(): st.floats(width=32, allow_nan=True),
        pa.float64(): st.floats(-1e30, 1e30),
        pa.decimal128(12, 3): st.integers(-(10**6), 10**6).map(lambda v: Decimal(v) / 1000),
        pa.string(): st.one_of(numbers, numbers, odd_cells),
        pa.large_string(): label_cells,
        pa.null(): st.none(),
        pa.date32(): st.dates(),
        pa.timestamp("us"): st.datetimes(),
        pa.binary(): st.binary(max_size=3),
        pa.list_(pa.int8()): st.lists(st.integers(0, 3), max_size=2),
    }
    some = st.one_of([values[kind]] * 30 + [st.none()])
    return st.lists(some, min_size=rows, max_size=rows).map(lambda column: pa.array(column, kind))


@st.composite
def parquet_tables(draw: st.DrawFn) -> Any:
    rows = draw(st.integers(0, 5))
    usual = [pa.bool_(), pa.int8(), pa.int64(), pa.uint64(), pa.float64(), pa.decimal128(12, 3)]
    odd = [pa.float32(), pa.string(), pa.large_string(), pa.null(), pa.date32(),
           pa.timestamp("us"), pa.binary(), pa.list_(pa.int8())]  # fmt: skip
    header = draw(st.lists(names, min_size=1, max_size=3))
    header.insert(draw(st.integers(0, len(header))), LABEL)
    columns = []
    for name in header:
        kinds = st.sampled_from(usual if draw(st.integers(0, 9)) else odd)
        if name == LABEL:
            kinds = st.sampled_from([pa.int8(), pa.string(), pa.float64(), pa.large_string()])
        column = draw(column_of(draw(kinds), rows))
        if draw(st.integers(0, 5)) == 0 and column.type not in (pa.null(), pa.list_(pa.int8())):
            column = column.dictionary_encode()
        columns.append(column)
    return pa.Table.from_arrays(columns, header)


def check_parquet(table: Any) -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "t.parquet")
        pq.write_table(table, path)
        spec = f"parquet:{path}#label={LABEL}"
        if (samples := read(spec)) is None:
            return
        predicted(path, spec, samples)
        if len(set(table.column_names)) < table.num_columns:  # nameless ones: pandas refuses
            return
        typed = pd.read_parquet(path)
        numbers = typed.select_dtypes(["number", "bool"]).astype(float)
        if (
            numbers.shape[1] == len(samples.features) + 1 == typed.shape[1]
            and np.isfinite(numbers).all(axis=None)
            and set(samples.features) <= set(typed.columns)
        ):
            compare(samples, typed, typed.astype({LABEL: str}))


def each(strategy: st.SearchStrategy[Any], check: Callable[[Any], None]) -> tuple[Any, Any]:
    """Return two tests of a check, with a few examples and with many."""

    def few(example: Any) -> None:
        check(example)

    def many(example: Any) -> None:
        check(example)

    return FAST(given(strategy)(few)), pytest.mark.release(SLOW(given(strategy)(many)))


test_csv_is_what_pandas_reads, test_much_csv_is_what_pandas_reads = each(tables(), check_csv)
test_parquet_is_what_pandas_reads, test_much_parquet_is_what_pandas_reads = each(
    parquet_tables(), check_parquet
)
