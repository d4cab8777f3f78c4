"""A site's rules change names, values and units while its file is read."""

from __future__ import annotations

import shlex
from typing import Any

import numpy as np
import pytest

from peer.cli.table_options import in_terms_of_flags, table_spec
from peer.data.dataset.dialect import Dialect
from peer.data.sources.spec import split_spec
from peer.errors import UserError
from peer.tables.files.reading import from_frame
from peer.tables.files.rules import Rule, rules_of
from peer.tables.sources.mending import mending_option
from tests.peer.tables.files.helpers import cells, read, refused

FILE = "t,sex,y\n212,1,1\n32,2,2\n-999,1,2\n50,2,-999\n"
FRAME = {"t": [212, 32, -999, 50], "sex": [1, 2, 1, 2], "y": [1, 2, 2, -999]}


@pytest.mark.parametrize(
    ("rules", "text", "expected"),
    [
        ({"recode": "sex:1:M|sex:2.0:F"}, [], {"sex": ["M", "F", "M", "F"]}),
        ({"recode": "y:1:0|y:2:1", "missing": "y:-999"}, ["y"], {"y": ["0", "1", "1", ""]}),
        ({"recode": "sex:1:2|sex:2:1"}, [], {"sex": [2, 1, 2, 1]}),
        ({"missing": "-999"}, [], {"t": [212, 32, None, 50], "y": [1, 2, 2, None]}),
        ({"missing": "t:-999", "convert": "t:5/9:-160/9"}, [], {"t": [100, 0, None, 10]}),
        ({"missing": "*:-999", "convert": "y:1:-1"}, ["y"], {"y": ["0", "1", "1", ""]}),
        ({"rename": "T:temp", "convert": "temp:2"}, [], {"temp": [424, 64, -1998, 100]}),
        ({"rename": "t:temp", "convert": "t:2"}, [], {"temp": [424, 64, -1998, 100]}),
        ({"rename": "sex:y|y:sex"}, ["y"], {"y": ["1", "2", "1", "2"], "sex": [1, 2, 2, -999]}),
    ],
)
def test_files_and_frames_are_mended_alike(rules: Any, text: list[str], expected: Any) -> None:
    dialect, arrays = Dialect(**rules), {name: np.array(own) for name, own in FRAME.items()}
    for table in (
        read(FILE, dialect, text=text),
        from_frame(FRAME, "frame", dialect, text=text),
        from_frame(arrays, "frame", dialect, text=text),
    ):
        assert not table.notes
        for name, values in expected.items():
            assert cells(table)[name] == pytest.approx(values, abs=1e-12)


@pytest.mark.parametrize(
    ("column", "rules", "expected"),
    [
        ("Unknown unknown 2,5 3", {"missing": "a:unknown"}, [None, None, 2.5, 3]),
        ("<17 1.200 2,5 3", {"recode": "a:<17:8.125"}, [8.125, 1200, 2.5, 3]),
        ("none 5 NA 3", {"recode": "a:none:0"}, [0, 5, None, 3]),
        ("? 5 NA 3", {"recode": "a::0"}, [0, 5, 0, 3]),
        ("-99,9 1,5 2 3", {"missing": "a:-99.9"}, [None, 1.5, 2, 3]),
        ("01.01.1900 -9 -9 02.01.1970", {"missing": "a:1900-01-01|a:-9"}, [None, None, None, 1]),
        ("AA Aa aa AA", {"recode": "a:AA:x"}, ["x", "Aa", "aa", "x"]),
    ],
)
def test_cells_are_replaced_before_they_get_a_type(column: str, rules: Any, expected: Any) -> None:
    table = read("a;y\n" + "".join(f"{cell};1\n" for cell in column.split()), Dialect(**rules))
    assert (cells(table)["a"], table.notes) == (expected, ())


def test_typed_codes_are_found() -> None:
    days = np.array(["1900-01-01", "1970-01-03"], "datetime64[D]")
    frame = {"a": np.array([-99.9, 1], np.float32), "b": days, "c": days}
    rules = Dialect(missing="a:-99.9|b:1900-01-01", recode="c:1900-01-01:1970-01-02")
    assert cells(from_frame(frame, "f", rules)) == {"a": [None, 1], "b": [None, 2], "c": [1, 2]}


def test_a_rule_without_effect_is_told() -> None:
    table = read(FILE, Dialect(rename="u:v", convert="w:2", missing="t:7", recode="sex:M:m"))
    told = "\n".join(table.notes)
    for words in ("column 'u'", "column 'w'", "matches #missing=t:7", "matches #recode=sex:M:m"):
        assert words in told


@pytest.mark.parametrize(
    ("rules", "words"),
    [
        ({"rename": "t"}, "write OLD:NEW"),
        ({"rename": "t:sex"}, "two columns 'sex'"),
        ({"recode": "t:14:30:x"}, "%3A"),
        ({"convert": "t:0"}, "a factor other than 0"),
        ({"convert": "t:0,5"}, "decimal point"),
        ({"convert": "t:1/0"}, "cannot convert"),
        ({"convert": "t:1e300"}, "at most 3.4e38"),
        ({"convert": "sex:2", "recode": "sex:1:M|sex:2:F"}, "not words or dates"),
    ],
)
def test_a_bad_rule_is_refused(rules: Any, words: str) -> None:
    assert words in refused(FILE, Dialect(**rules))


@pytest.mark.parametrize(
    "name", ["a:b", "a|b", "R&D #1", "x, y (kg)", "it's $5", "%fat", "50%3A", "a@b", "<17", "etc."]
)
def test_a_hint_can_be_pasted_into_a_spec_and_a_shell(name: str) -> None:
    option = mending_option("recode", (name, name, name), ("b", "1", name), site=name)
    rules = (Rule("recode", name, (name, name), name), Rule("recode", "b", ("1", name), name))
    assert rules_of(Dialect(**split_spec(f"t.csv{option}")[2])) == rules
    with pytest.raises(UserError) as caught, in_terms_of_flags():
        raise UserError("wrong", option + ", say")
    words = shlex.split(caught.value.hint.removesuffix(", say"))
    assert words[::2] == ["--recode"] * 2
    spec = table_spec(["t.csv"], Dialect(recode="|".join(words[1::2])))
    assert rules_of(Dialect(**split_spec(spec)[2])) == rules
