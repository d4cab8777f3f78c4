"""Delimited text: dialects, headers, rows that are no data, and what is refused."""

from __future__ import annotations

import gzip
import subprocess
import sys
from pathlib import Path

import pytest

from peer.data.dataset.dialect import Dialect
from peer.errors import UserError
from peer.tables.files import options, reading
from peer.tables.files.reading import is_table, named_files, read_table
from tests.peer.tables.files.helpers import EXPECTED, GOOD, cells, read, refused


@pytest.mark.parametrize("expect", [(), ("Y",)])
@pytest.mark.parametrize(
    "text",
    [
        GOOD,
        GOOD.rstrip(),
        "\ufeff\ufeff" + GOOD,
        GOOD + ",,\n,,\n",
        GOOD + "\x1a",
        *(GOOD.replace("\n", end) for end in ("\r\n", "\r", "\r\r\n", ",\n", ",,\n")),
        *(GOOD.replace(",", s) for s in (" , ", ", ", ",\t", ";", "; ", "\t", "|", " ", "   ")),
        *(GOOD.encode(codec) for codec in ("utf-16", "utf-32")),
        ("\ufeff" + GOOD).encode("utf-16-be"),
        "\n\n" + GOOD.replace("\n", "\n\n") + "\n \n",
        "a,b,y\n1,2,0,\n3,4,1,\n5,6,1,\n",
        "a,b,y,\n1,2,0\n3,4,1\n5,6,1\n",
        ",a,,b,y\n,1,,2,0\n,3,,4,1\n,5,,6,1\n",
        '"a","b","y"\n"1","2","0"\n"3",4,"1"\n5,"6",1\n',
        'a, "b" , y\n1, "2" , 0\n3, "4", 1\n5, "6", 1\n',
        "a,b,y\n1.0,+2,0.0\n3e0,4.,1.0\n.5e1,06,01\n",
        "a;b;y\n1,0;2,0;0\n3,0;4,0;1\n5,0;6,0;1\n",
        "a b y\n1,0 2,0 0\n3,0 4,0 1\n5,0 6,0 1\n",
        "# " + GOOD.replace(",", " "),
        "sep=;\n" + GOOD.replace(",", ";"),
        gzip.compress(GOOD.encode("utf-16"), mtime=0),
    ],
)
def test_one_table_in_many_spellings(text: str | bytes, expect: tuple[str, ...]) -> None:
    table = read(text, expect=expect)
    assert (cells(table), table.header, table.notes) == (EXPECTED, ("a", "b", "y"), ())


@pytest.mark.parametrize("expect", [(), ("y",)])
@pytest.mark.parametrize(
    ("text", "note"),
    [
        ("Pumps of the north\n\n" + GOOD, "begins in line 3"),
        ('"North" pumps\n' + GOOD, "begins in line 2"),
        ("Pumps,,\nExported,2024-01-31,\n,,\n" + GOOD, "begins in line 4"),
        ("# made, by, me\n" + GOOD, "begins in line 2"),
        ("Pumps, north, 2024\n" + GOOD.replace(",", ";"), "begins in line 2"),
        (GOOD.replace("y\n", "y\nkg,m,\n"), "line 2: left out as a second header"),
        (GOOD.replace("3,", "# later\n3,"), "line 3: left out as a comment"),
        (GOOD.replace("3,", "\ufeffa,b,y\n3,"), "line 3: left out as a repeated header"),
        (GOOD + "\nSource: us\n(3 rows)\n", "line 6: left out as a footer ('Source: us'), and 1"),
        (GOOD + "Confidential,,\n", "line 5: left out as a footer"),
        (GOOD + "Total,12,2\n", "line 5: left out as a row of totals"),
        (GOOD + "9,12,Sum\n", "line 5: left out as a row of totals"),
    ],
)
def test_what_is_no_data_has_a_note(text: str, note: str, expect: tuple[str, ...]) -> None:
    table = read(text, expect=expect)
    assert cells(table) == EXPECTED
    assert [note in told for told in table.notes] == [True]


def test_rows_that_only_look_odd_are_data() -> None:
    assert len(read("a,y\n1,part\n2,part\n3,total\n")) == 2
    assert len(read("a,y\n1,part\n2,part\n9,total\n")) == 3
    assert len(read("a,y\n1,total\n2,part\n3,total\n")) == 3
    assert cells(read("c,y\n#f00,1\n#0f0,2\nred,\n"))["c"] == ["#f00", "#0f0", "red"]
    assert len(read("a,b,c,y\n1,,,\n?,?,?,?\n1,2,3,4\n5,6,7,8\n")) == 4
    assert read("a,b\n1,y\n2,n\n3,y\n", expect=["y"]).header == ("a", "b")


@pytest.mark.parametrize(
    ("text", "width"),
    [
        ("5.1,3.5,0\n4.9,3,1\n", 3),
        ("5.1,3.5,setosa\n4.9,3,b\n", 3),
        ("39, State-gov, 77516, <=50K\n50, Private, 83311, >50K\n38, ?, 215646, <=50K\n", 4),
        ("p,x,s\ne,x,y\np,b,s\n", 3),
        ("old,pass\n" * 300 + "new,fail\n", 2),
        ("low,more,bad\nlow,more,good\nhigh,2,bad\nlow,4,bad\n", 3),
        ('18.0   8   307.0\t"chevy malibu"\n 9.0   8   ?    \t"buick le sabre"\n', 4),
        ("1,5;2,5\n3,5;4,5\n", 2),
        ("7,,,\n3,9,2,5\n4,4,4,4\n", 4),
        ("p,7,,\np,9,2,5\np,4,4,4\n", 4),
        ("?,?\n3,9\n4,4\n", 2),
    ],
)
def test_columns_without_a_header_are_numbered(text: str, width: int) -> None:
    table = read(text)
    assert table.header == tuple(str(number + 1) for number in range(width))
    assert (len(table), table.dialect.header) == (text.count("\n"), "no")


@pytest.mark.parametrize(
    "text",
    [
        "0,1,2\n5,6,0\n7,8,1\n",
        "0,1,kind\n5,6,a\n7,8,b\n",
        "2019,2020,y\n5,6,0\n7,8,1\n",
        "land,2019,2020\nPeru,5,6\nChad,9,8\n",
        "colour,size\nred,big\nred,small\n",
        "town\nNew York\nLas Vegas\n",
        "x\n1,5\n2,5\n",
        "a b,tags\nx,p;q;r\nz,p;q;s\n",
        "PAR1,y\n1,2\n3,4\n",
    ],
)
def test_unusual_headers(text: str) -> None:
    table = read(text)
    assert (list(table.header), len(table)) == (text.split("\n", 1)[0].split(","), 2)


def test_the_caller_settles_a_doubtful_header() -> None:
    text = "p,x\ne,b\n"
    assert "line 1: read as the header; add #header=no" in read(text).notes[0]
    assert not read(text, expect=["x"]).notes
    assert len(read(text, expect=["2"])) == len(read(text, Dialect(header="no"))) == 2
    assert len(read(text, fallback=Dialect(header="no"))) == 2
    assert cells(read("7,3\n1,2\n", Dialect(header="yes"))) == {"7": [1], "3": [2]}
    assert cells(read("p,q,r\n" + GOOD, Dialect(header="2"))) == EXPECTED
    assert read("Year,2024\nkind,y\na,1\nb,2\n", expect=["y"]).header == ("kind", "y")


@pytest.mark.parametrize("header", [",a,y", "Unnamed: 0,a,y", '"a","y"'])
def test_row_numbers_are_the_index(header: str) -> None:
    table = read(f"{header}\n1,2,3\n2,7,1\n")
    assert (table.index, cells(table)["a"]) == ({"Unnamed: 0"}, [2, 7])


def test_lines_are_counted_through_quoted_breaks() -> None:
    table = read('a,y\n1,"up\r\ndown"\n\n2,"left,\u00a0 right "\n')
    assert (cells(table)["y"], table.places.tolist()) == (["up\ndown", "left, right"], [2, 5])


def test_encodings() -> None:
    assert read("gro\u0308ße, y \n1,2\n").header == ("größe", "y")
    table = read("a,y\n1,grün €\n2,grün €\n".encode("cp1252"))
    assert cells(table)["y"] == ["grün €"] * 2
    assert "#encoding=" in table.notes[0]
    russian, dialect = "a,y\n1,да\n".encode("cp1251"), Dialect(encoding="cp1251")
    for table in (read(russian, dialect), read(russian, fallback=dialect)):
        assert cells(table)["y"] == ["да"]
    assert "line 2: not utf-8 text" in refused(russian, Dialect(encoding="utf-8"))


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf_16_without_a_mark_must_be_named(encoding: str) -> None:
    assert "name its encoding: #encoding=NAME" in refused(GOOD.encode(encoding))
    assert cells(read(GOOD.encode(encoding), Dialect(encoding=encoding))) == EXPECTED


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("", "the file is empty"),
        ("\n \n", "the file is empty"),
        ("a,y\n1,0\n1\n", "line 3: 1 cell, but the header has 2"),
        ("a,y\n1,0\n1,2,0\n", "line 3: 3 cells, but the header has 2 | quote cells"),
        ("a,y\n1,0,\n1,0\n1,0,5\n", "line 4: 3 cells, but the header has 2"),
        ("a,y\n1,0\n1,0,\n", "line 3: 3 cells, but the header has 2"),
        ("a,y\n1,5,0\n7,5,1\n", "line 2: 3 cells, but the header has 2"),
        ("k,a,y\np,1,0\nq,2,1\nr,3\n", "line 4: 2 cells, but the header has 3"),
        ("a,b,a,y\n1,2,3,0\n", "has 2 columns 'a' | rename or remove"),
        ("a,y, y\n1,0,0\n", "has 2 columns 'y'"),
        ('a,y\n1,"x\n2,1\n', "line 2: a quote that begins here is not closed"),
        ('a,y\n1,"x"z\n', "line 2: a closing quote is followed"),
        (f"a,y\n1,{'x' * 200_000}\n", "line 2: field larger than field limit"),
        ("a,y\n1,0\n1\0,0\n", "line 3: a NUL character is no text"),
        ("a," * 100_001, "more than 100,000 columns"),
        (b"PK\x03\x04" + bytes(40), "as a workbook"),
        (b"\xd0\xcf\x11\xe0", "as a workbook"),
        (b"PAR1" + bytes(40), "as Parquet"),
        (b"BZh91AY", "bzip2 | unpack it"),
        (b"\x89PNG\r\n", "it is an image"),
        ('[{"a": 1, "y": 2}]', "it is JSON"),
        (b"\x1f\x8b", "cannot read"),
        (gzip.compress(GOOD.encode(), mtime=0)[:-9], "cannot read"),
    ],
    ids=lambda value: ascii(value[:30]),
)
def test_mistakes(content: str | bytes, message: str) -> None:
    assert message in refused(content)


@pytest.mark.parametrize("option", ["separator", "decimal", "dates", "encoding", "header"])
def test_options_are_validated(option: str) -> None:
    assert f"{option}=hex is no" in refused(GOOD, Dialect(**{option: "hex"}))


def test_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    line = b"1" * (options.MAX_LINE + 1)
    assert "no line of a table" in refused(line)
    assert "no line of a table" in refused(gzip.compress(line, 1))
    long = GOOD.encode() + b"1,2,0\n" * 50_000
    assert len(read(gzip.compress(long))) == 50_003
    monkeypatch.setattr(options, "MAX_CELLS", 1000)
    assert "more than 1,000 cells" in refused(long)
    monkeypatch.setattr(options, "MAX_BYTES", 1 << 18)
    assert "more than 0 MiB" in refused(gzip.compress(long))
    assert "more than 0 MiB" in refused(long)


def test_a_mapped_file_is_read_like_a_small_one(monkeypatch: pytest.MonkeyPatch) -> None:
    long = GOOD + "1,2,0\n" * 15_000
    expected = cells(read(long))
    monkeypatch.setattr(reading, "MAPPED", 1)
    for content in (long, "sep=,\n" + long, long.encode("utf-16"), gzip.compress(long.encode())):
        assert cells(read(content)) == expected


def test_late_cells_of_a_long_file_count() -> None:
    start = "a;b;y\n" + "1;2;p\n" * 15_000
    table = read(start + "1.234;2,5;q\nx;NA;q\n" + "1;2;p\n" * 15_000)
    assert [column[15_000:15_002] for column in cells(table).values()] == [
        [1234, None],
        [2.5, None],
        ["q", "q"],
    ]
    assert "line 15003: 'x' in column 'a' is no number" in table.notes[0]
    assert "line 15002: 2 cells" in refused(start + "1;2\n" + start)


@pytest.mark.quick
def test_reading_does_not_import_pandas(tmp_path: Path) -> None:
    path = tmp_path / "t.csv"
    path.write_text("a,y\n" + "1.5,p\n,q\n" * 20_000)
    program = (
        "import sys, pathlib; from peer.tables.files.reading import read_table\n"
        "assert 'pyarrow' not in sys.modules; read_table(pathlib.Path(sys.argv[1]))\n"
        "assert 'pyarrow' in sys.modules and 'pandas' not in sys.modules"
    )
    assert subprocess.run([sys.executable, "-c", program, path], check=False).returncode == 0


def test_which_files_are_named(tmp_path: Path) -> None:
    one, two, odd = (tmp_path / name for name in ("1.csv", "2.csv", "[1].csv"))
    for path in (two, one, odd):
        path.touch()
    assert named_files([f"{tmp_path}/?.csv", str(one), str(odd)]) == [one, two, odd]
    with pytest.raises(UserError, match="no file matches"):
        named_files([f"{tmp_path}/*.txt"])
    with pytest.raises(UserError, match="Is a directory"):
        read_table(tmp_path)
    assert [is_table(Path(name)) for name in ("a.CSV.gz", "a.xlsx", "a.npz")] == [True, True, False]
