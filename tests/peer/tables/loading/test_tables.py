"""Tables, CSV and Parquet: what is read, how columns are matched, and what is refused."""

from __future__ import annotations

import gzip
import itertools
from decimal import Decimal
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner

from peer import Plan, run
from peer.base.names import natural
from peer.cli.main import app
from peer.data.dataset.dataset import Dataset, Samples
from peer.data.dataset.dialect import Dialect
from peer.data.dataset.schema import difference
from peer.data.loading.advice import SCALES_SEEN
from peer.data.loading.loading import load_dataset
from peer.data.sources.spec import decoded, encoded
from peer.errors import UserError
from peer.export.inputs.table_tools import Given
from peer.export.model import load_model, predict_file
from peer.learning.build import prepare
from peer.learning.from_samples import load_data
from tests.support.predicting import model_inputs, read_inputs
from tests.support.tables import card_of, read


@pytest.fixture(autouse=True)
def _own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def table(text: str | bytes, name: str = "t.csv") -> str:
    """Write a file and return the spec of it."""
    content = text if isinstance(text, bytes) else text.encode()
    Path(name).write_bytes(content)
    return f"csv:{name}"


def load(spec: str, **options: Any) -> Dataset:
    return load_dataset(spec, seed=0, **options)


def refusal(action: Any, *arguments: Any, **options: Any) -> str:
    """Return message and hint of the refusal of `action`, which must be one line each."""
    with pytest.raises(UserError) as caught:
        action(*arguments, **options)
    text = f"{caught.value.message} | {caught.value.hint}"
    assert text.isprintable()
    return text


def refused(text: str | bytes, options: str = "#label=y") -> str:
    return refusal(load, table(text) + options)


def rows(samples: Samples) -> list[list[float]]:
    found: list[list[float]] = samples.train[0].tolist()
    return found


GOOD = "a,b,y\n1,2,0\n3,4,1\n5,6,1\n"
EXPECTED = [[1, 2], [3, 4], [5, 6]]


# what is read


def test_columns_are_features_the_label_and_the_group() -> None:
    text = "a,kind,b,site\n" + "".join(f"{i},{'yx'[i % 2]},{-i},s{i // 5}\n" for i in range(10))
    data = load(table(text) + "#label=kind&group=site&test=0.3")
    assert (data.classes, data.shape, data.class_names) == (2, (2,), ("x", "y"))
    assert (data.features, data.left_out, data.groups) == (
        ("a", "b"),
        ("kind", "site"),
        ("s0", "s1"),
    )
    assert (len(data.train_y), len(data.test_y)) == (7, 3)
    for row, label in zip(data.train_x, data.train_y, strict=True):
        assert row[0] == -row[1]
        assert label == 1 - row[0] % 2


@pytest.mark.parametrize(
    "text",
    [
        GOOD,
        GOOD.rstrip(),
        "\ufeff" + GOOD,
        "\ufeff\ufeff" + GOOD,
        GOOD.replace("\n", "\r\n"),
        GOOD.replace("\n", "\r"),
        "\n\n" + GOOD.replace("\n", "\n\n") + "\n \n",
        GOOD.replace(",", " , "),
        GOOD.replace(",", ",\t"),
        "b,y,a\n2,0,1\n4,1,3\n6,1,5\n",
        "a,b,y,\n1,2,0,\n3,4,1,\n5,6,1,\n",
        "a,b,y\n1,2,0,\n3,4,1,\n5,6,1,\n",
        "a,b,y,,\n1,2,0,,\n3,4,1,,\n5,6,1,,\n",
        '"a","b","y"\n"1","2","0"\n"3",4,"1"\n5,"6",1\n',
        'a, "b", y\n1, "2", 0\n3, "4", 1\n5, "6", 1\n',
        "a,b,y\n1.0,+2,0.0\n3e0,4.,1.0\n.5e1,06,01\n",
        gzip.compress(GOOD.encode(), mtime=0),
    ],
)
def test_one_table_in_many_spellings(text: str | bytes) -> None:
    samples = read(table(text) + "#label=y")
    assert (rows(samples), samples.train[1].tolist()) == (EXPECTED, [0, 1, 1])
    assert (samples.features, samples.class_names) == (("a", "b"), None)


def test_a_quoted_newline_is_part_of_its_cell_and_lines_are_counted_on(caplog) -> None:
    text = 'a,y\n1,"up\ndown"\n2,"left, right"\nx,"up\ndown"\n'
    read(table(text) + "#label=y")
    assert "t.csv, line 5: 'x' in column 'a'" in caplog.text
    samples = read(table(text.replace("x", "3")) + "#label=y")
    assert samples.class_names == ("left, right", "up\ndown")
    assert samples.train[1].tolist() == [1, 0, 1]


def test_true_and_false_are_one_and_zero() -> None:
    samples = read(table("a,b,y\nTrue,1,0\nfalse,2,1\nTRUE,3,1\n") + "#label=y")
    assert rows(samples) == [[1, 1], [0, 2], [1, 3]]


def test_names_are_compared_without_blanks_and_with_accents_as_one_character() -> None:
    first = table("gro\u0308ße, y \n1,ja\n2,nein\n", "a.csv") + "#label=y"
    second = table("größe,y\n1, ja\n2,nein \n", "b.csv") + "#label= y "
    assert read(first).features == read(second).features == ("größe",)
    assert read(first).class_names == ("ja", "nein")


def test_names_with_the_characters_of_a_spec() -> None:
    Path("a#b").mkdir()
    text = "x&y,50%,k=v,p|q,a#b,y\n" + "1,2,3,4,5,0\n6,7,8,9,10,1\n"
    table(text, "a#b/100%.csv")
    spec = "csv:a%23b/100%.csv"
    samples = read(f"{spec}#label=x%26y&omit=p%7Cq|a%23b")
    assert (samples.features, samples.left_out) == (("50%", "k=v", "y"), ("x&y", "p|q", "a#b"))
    assert read(f"{spec}#label=k=v").left_out == ("k=v",)
    assert read(f"{spec}#label=50%").left_out == ("50%",)
    for name in ("a#b", "x&y", "50%", "%23", "100%25", "a|b", "k=v", "%7c"):
        assert decoded(encoded(name)) == name
    for bad in ("csv:a#b/100%.csv#label=y", "csv:a#b.csv"):
        assert "# and & in a name are written %23 and %26" in refusal(load, bad)
    assert "cannot read 'y'" in refusal(load, f"{spec}#label=x&y")
    assert "several columns as #omit=A|B" in refusal(load, f"{spec}#label=y&omit=k=v&omit=50%")


@pytest.mark.parametrize(
    ("separator", "names"),
    [
        (";", [";", "semicolon"]),
        ("\t", ["tab", "\t"]),
        ("|", ["pipe", "|"]),
        (" ", ["space", " "]),
        ("   ", ["space"]),
    ],
)
def test_separators(separator: str, names: list[str]) -> None:
    spec = table(GOOD.replace(",", separator))
    for name in names:
        assert rows(read(f"{spec}#label=y&separator={name}")) == EXPECTED
    assert rows(read(f"{spec}#label=y")) == EXPECTED
    card = card_of(load(table(GOOD, "comma.csv") + "#label=y"))
    path = Path("t.csv")
    assert read_inputs(path, card, Given(dialect=Dialect(separator=names[0]))).tolist() == EXPECTED
    assert read_inputs(path, card, Given()).tolist() == EXPECTED
    assert "separator=: is no separator | there are comma, pipe, semicolon" in refusal(
        load, f"{spec}#label=y&separator=:"
    )


def test_columns_are_left_out() -> None:
    spec = table("id,a,b,y,when\n7,1,2,0,2024-01-31\n8,3,4,1,2024-02-01\n9,5,6,1,\n")
    samples = read(f"{spec}#label=y&omit=when|id")
    assert (rows(samples), samples.left_out) == (EXPECTED, ("y", "when", "id"))
    assert "has no column 'x' | its columns are id, a" in refusal(load, f"{spec}#label=y&omit=x")
    assert "'y' is omitted, and used" in refusal(load, f"{spec}#label=y&omit=y")


def test_features_are_in_natural_order_of_their_names() -> None:
    names = ["p10", "p2", "p1", "1x10", "1x9", "10x1", "", "p02", "9" * 5000, "b", "B", "ä"]
    expected = ["", "1x9", "1x10", "10x1", "9" * 5000, "B", "b", "p1", "p02", "p2", "p10", "ä"]
    assert sorted(names, key=natural) == expected
    names.reverse()
    assert sorted(names, key=natural) == expected


def test_the_same_columns_in_another_order_are_one_schema(tmp_path: Path) -> None:
    header = ["p2", "p10", "p1", "y"]
    digests = set()
    for number, order in enumerate(itertools.permutations(range(4))):
        lines = [[header[i] for i in order]] + [
            [str([row, 10 * row, 100 * row, row % 2][i]) for i in order] for row in range(6)
        ]
        data = load(table("\n".join(map(",".join, lines)), f"{number}.csv") + "#label=y")
        digests.add(data.schema.digest)
        x = np.concatenate([data.train_x, data.test_x])
        assert sorted(x.tolist()) == [[100 * row, row, 10 * row] for row in range(6)]
    assert len(digests) == 1


def test_whole_and_floating_labels_are_one_schema() -> None:
    lines = [(f"{i}", i % 12) for i in range(48)]
    whole = load(table("a,y\n" + "".join(f"{a},{y}\n" for a, y in lines), "w.csv") + "#label=y")
    floating = load(
        table("a,y\n" + "".join(f"{a},{y}.0\n" for a, y in lines), "f.csv") + "#label=y"
    )
    assert whole.train_y.tolist() == floating.train_y.tolist()
    assert (whole.classes, whole.schema) == (12, floating.schema)


# several files


def test_files_of_a_pattern_are_read_in_order_each_once() -> None:
    Path("site").mkdir()
    table("b,a,y\n2,1,0\n", "site/1.csv")
    table("a,b,y,\n3,4,1,\n", "site/2.csv")
    table(gzip.compress(b"y,a,b\n1,5,6\n"), "site/3.csv")
    Path("site/4.csv").mkdir()
    for spec in (
        "csv:site/*.csv",
        "csv:site/1.csv|site/2.csv|site/[3-9].csv",
        "csv:**/[123].csv",
        "csv:site/[12].csv|site/../site/*.csv",
        f"csv:{Path('site').resolve()}/*.csv",
    ):
        samples = read(f"{spec}#label=y")
        assert (rows(samples), samples.train[1].tolist()) == (EXPECTED, [0, 1, 1])
    table(GOOD, "[1].csv")
    assert rows(read("csv:[1].csv#label=y")) == EXPECTED
    assert "no file matches 'site/*.txt'" in refusal(load, "csv:site/*.txt#label=y")
    assert "Is a directory | site/*.csv names the files" in refusal(load, "csv:site#label=y")


def test_files_that_do_not_fit_are_refused_by_name(caplog) -> None:
    table("a,b,y\n1,2,0\n", "1.csv")
    spec = "csv:1.csv|2.csv#label=y"
    for text, message in (
        ("a,y\n1,0\n", "2.csv has no column 'b', 1.csv has"),
        ("a,b,c,y\n1,2,3,0\n", "1.csv has no column 'c', 2.csv has"),
        ("a,b\n1,2\n", "2.csv has no column 'y'"),
    ):
        table(text, "2.csv")
        assert message in refusal(load, spec)
    table("a,b,y\n1,2,1\n1,2,\n3,x,0\n5,6,1\n", "2.csv")
    assert read(spec).train[1].tolist() == [0, 1, 0, 1]
    assert "2.csv, line 3: no label" in caplog.text
    assert "2.csv, line 4: 'x' in column 'b'" in caplog.text


# what is refused


@pytest.mark.parametrize(
    "missing",
    ["", " ", '""', "NaN", "nan", "NA", "N/A", "n.a.", "?", "-", "\u2014", "missing", "null",
     "None", "(null)", "\\N", "#DIV/0!", "#N/A", "<NA>"],
)  # fmt: skip
def test_a_missing_label_group_or_feature(missing: str, caplog) -> None:
    assert rows(read(table(f"{GOOD}\n3,4,{missing}\n") + "#label=y")) == EXPECTED
    assert "t.csv, line 6: no label; left out 1 row" in caplog.text
    spec = table(GOOD + f"3,{missing},1\n" * 2) + "#label=y"
    assert [row[2] for row in rows(read(spec))] == [0, 0, 0, 1, 1]
    assert rows(read(f"{spec}&group=b")) == [[1], [3], [5]]
    assert "t.csv, line 5: no b; left out 2" in caplog.text


@pytest.mark.parametrize(
    ("text", "options", "message"),
    [
        ("a,y\n1,0\n", "", "which column is the label? | add #label=COLUMN; its columns are a, y"),
        ("a,y\n1,0\n", "#label=z", "has no column 'z' | its columns are a, y"),
        ("", "#label=z", "the file is empty"),
        ("\n \n", "#label=z", "the file is empty"),
        ("y\n1\n", "#label=y", "no column beside the label"),
        ("g,y\n1,0\n", "#label=y&group=g", "no column beside the two"),
        ("a,y\n", "#label=y", "no samples"),
        ("a,y\n1,0\n", "#label=y", "one sample only"),
        ("a,y\n1,0\n1\n", "#label=y", "line 3: 1 cell, but the header has 2"),
        ("a,y\n1,0\n1,2,0\n", "#label=y", "line 3: 3 cells, but the header has 2 | quote cells"),
        ("a,y\n1,0,\n1,0\n1,0,5\n", "#label=y", "line 4: 3 cells, but the header has 2"),
        ("a,y\n1,0\n1,0,\n", "#label=y", "line 3: 3 cells, but the header has 2"),
        ("a,y\n1,0\n2,1\n", "#label=y&size=3", "takes no option 'size'"),
        ("a,y\n1,0\n", "#lable=y", "csv takes no option 'lable'"),
        ("a,b,a,y\n1,2,3,0\n", "#label=y", "t.csv has 2 columns 'a' | rename or remove"),
        ("a,y, y\n1,0,0\n", "#label=y", "t.csv has 2 columns 'y' | rename or remove"),
        ("5.1,3.5,setosa\n4.9,3,b\n", "#label=kind", "no header, so its columns are 1 to 3"),
        ('a,y\n1,"x\n2,1\n', "#label=y", "t.csv, line 2: a quote that begins here is not closed"),
        ('a,y\n1,"x"z\n', "#label=y", "t.csv, line 2: a closing quote is followed"),
        (f"a,y\n1,{'x' * 200_000}\n", "#label=y", "t.csv, line 2: field larger than field limit"),
        ("a,y\n1,0\n1\0,0\n", "#label=y", "t.csv, line 3: a NUL character is no text"),
        (",".join(f"c{i}" for i in range(65)), "", "c10, c11 and 53 more"),
    ],
)  # fmt: skip
def test_mistakes(text: str, options: str, message: str) -> None:
    assert message in refused(text, options)


def test_a_copy_of_the_label_under_another_name_is_told_of(
    caplog: pytest.LogCaptureFixture,
) -> None:
    load(table("a,y,y.1\n1,0,0\n3,1,1\n5,1,1\n") + "#label=y")
    assert [record.message for record in caplog.records] == [
        "csv:t.csv: equal to the label in every row: y.1; #omit=COLUMN leaves a column out"
    ]
    load(table("a,y,z\n1,0,0\n3,1,1\n5,1,0\n") + "#label=y")
    assert len(caplog.records) == 1


def test_numbers_that_count_up_are_names_of_columns() -> None:
    assert read(table("0,1,2\n5,6,0\n7,8,1\n") + "#label=2").features == ("0", "1")
    assert read(table("2019,2020,y\n5,6,0\n7,8,1\n") + "#label=y").features == ("2019", "2020")


def test_files_that_are_not_there() -> None:
    assert "cannot read 'nowhere.csv' as a table: No such file" in refusal(
        load, "csv:nowhere.csv#label=y"
    )
    Path("folder.parquet").mkdir()
    assert "| folder.parquet/*.parquet names the files in it" in refusal(
        load, "parquet:folder.parquet#label=y"
    )
    assert "cannot read 'no.parquet' as a table" in refusal(load, "parquet:no.parquet#label=y")
    assert "a table needs a file | write csv:FILE" in refusal(load, "csv:#label=y")


# prediction


def test_columns_of_a_table_to_predict_are_matched_by_name(caplog) -> None:
    data = load(table("b,a,y,site,when\n" + "1,2,0,s,x\n3,4,1,t,x\n" * 3, "train.csv")
                + "#label=y&group=site&omit=when")  # fmt: skip
    card = card_of(data)
    assert card.schema.features == ("a", "b")
    for text, given in (
        ("a,b\n1,2\n\n3,4\n \n5,6\n\n", Given()),
        ("b,a,y\n2,1,0\n4,3,\n6,5,?\n", Given()),
        ("when,site,y,b,a\nx,,?,2,1\n,,,4,3\n,,,6,5\n", Given()),
        ("b,a,extra,cost\n2,1,x,1\n4,3,y,2\n6,5,z,3\n", Given("cost", ["extra"])),
        (" B,A,c,Y\n2,1,x,1\n4,3,y,2\n6,5,z,3\n", Given()),
        ("\ufeffb,a,\r\n2,1,\r\n4,3,\r\n6,5,\r\n", Given()),
    ):
        table(text, "new.csv")
        assert read_inputs(Path("new.csv"), card, given).tolist() == EXPECTED
    assert "new.csv: ignored c, which the model does not know" in caplog.text
    for text, given, message in (
        ("a,c,y\n1,2,0\n", Given(),
         "new.csv: no column 'b' | the model takes the columns a, b; new.csv has a, c, y"),
        ("a,b\n1,2\n", Given("c"), "new.csv has no column 'c' | new.csv has a, b"),
        ("a,b\n1,2\n", Given(None, ["b"]), "no column 'b'"),
        ("a,b,b\n1,2,2\n", Given(), "has 2 columns 'b'"),
        ("a,b\n1,x\n", Given(), "new.csv, line 2: 'x' in column 'b' is not a number"),
        ("a,b\n1,2\n1\n", Given(), "new.csv, line 3: 1 cell, but the header has 2"),
        ("1,2\n3,4\n", Given(), "new.csv has 1, 2"),
    ):  # fmt: skip
        table(text, "new.csv")
        said = refusal(read_inputs, Path("new.csv"), card, given)
        assert message in said
        assert "#omit" not in said
    np.savez("x.npz", x=np.zeros((2, 2)))
    assert "does not name its columns, and the model takes a, b | give it a table" in refusal(
        read_inputs, Path("x.npz"), card, Given()
    )


def test_a_data_frame_is_matched_by_name() -> None:
    pd = pytest.importorskip("pandas")
    card = card_of(load(table(GOOD) + "#label=y"))
    frame = pd.DataFrame({"y": ["?", "?"], " b": [2.0, 4.0], "a": [1, 3]})
    assert model_inputs(frame, card).tolist() == EXPECTED[:2]
    assert "no column 'b'" in refusal(model_inputs, frame.rename(columns={" b": "c"}), card)
    assert model_inputs(frame.assign(c=1), card).tolist() == EXPECTED[:2]


def test_a_table_for_a_model_of_arrays_is_taken_in_its_own_order() -> None:
    np.savez("x.npz", x=np.zeros((9, 2)), y=np.arange(9) % 3)
    card = card_of(load("npz:x.npz"))
    table("b,a\n1,2\n", "new.csv")
    assert read_inputs(Path("new.csv"), card, Given()).tolist() == [[1, 2]]
    table("b,a,c\n1,2,3\n", "new.csv")
    assert read_inputs(Path("new.csv"), card, Given("c")).tolist() == [[1, 2]]
    assert "3 columns of features, the model takes 2" in refusal(
        read_inputs, Path("new.csv"), card, Given()
    )


def blobs(order: str, seed: int, count: int = 120) -> str:
    """Return a table of two classes that only `a - b` tells apart."""
    rng = np.random.default_rng(seed)
    lines = [",".join([*order, "kind"])]
    for i in range(count):
        sign = 1 if i % 2 else -1
        cells = {"a": 2 * sign + rng.normal() / 4, "b": -2 * sign + rng.normal() / 4}
        lines.append(",".join([*(f"{cells[name]:.4f}" for name in order), ["no", "yes"][i % 2]]))
    return "\n".join(lines) + "\n"


def test_peers_and_predictions_with_columns_in_another_order(tmp_path: Path) -> None:
    plan = Plan.model_validate(
        {"n": 2, "rounds": 4, "method": "random", "matching": {"l": 1, "k": 1}, "data": "own",
         "training": {"batch": 10}}
    )  # fmt: skip
    for name, order in (("0", "ab"), ("1", "ba")):
        table(blobs(order, int(name)), f"{name}.csv")
    digests = [load(f"csv:{i}.csv#label=kind").schema.digest for i in (0, 1)]
    assert digests[0] == digests[1]
    spec = "csv:[01].csv#label=kind"
    results = run(plan, state=tmp_path / "s", index=0, replicas=2, data=spec)
    assert [result.scores.accuracy for result in results] == [1, 1]
    for order in ("ab", "ba"):
        table(blobs(order, 7), "new.csv")
        for result in results:
            assert predict_file(result.state, Path("new.csv")) == ["no", "yes"] * 60
    assert load_model(results[0].state).card.schema.digest == digests[0]
    table("b; a; extra\n-2; 2; x\n 2; -2; y\n\n", "other.csv")
    flags = ["--state", str(results[0].state), "--omit", "extra", "--separator", "semicolon"]
    told = CliRunner().invoke(app, ["predict", "other.csv", *flags])
    assert (told.exit_code, told.output) == (0, "yes\nno\n")
    table("a,c,kind\n1,2,no\n", "extra.csv")
    said = refusal(predict_file, results[0].state, Path("extra.csv"))
    assert "extra.csv: no column 'b'" in said


# standardise


def test_standardised_by_training_samples_and_the_same_when_predicted() -> None:
    rng = np.random.default_rng(0)
    x = np.column_stack([
        rng.normal(5e4, 1e4, 80), rng.normal(0, 1e30, 80), np.full(80, 3.5),
        rng.integers(0, 10**6, 80),
    ]).astype(np.float32)  # fmt: skip
    lines = [f"{','.join(repr(float(v)) for v in row)},{i % 2}" for i, row in enumerate(x)]
    spec = table("income,far,same,count,y\n" + "\n".join(lines) + "\n")
    plain, data = load(f"{spec}#label=y"), load(f"{spec}#label=y&standardise=yes")
    train = plain.train_x.astype(np.float64)
    mean, deviation = train.mean(axis=0), train.std(axis=0)
    deviation[plain.features.index("same")] = 1  # type: ignore[union-attr]
    np.testing.assert_allclose(data.train_x, (train - mean) / deviation, rtol=1e-5, atol=1e-6)
    np.testing.assert_allclose(data.test_x, (plain.test_x - mean) / deviation, rtol=1e-5, atol=1e-6)
    assert data.schema.standardised
    assert difference(plain.schema, data.schema) is not None
    given = read_inputs(Path("t.csv"), card_of(data), Given())
    np.testing.assert_allclose(
        given, (x[:, [3, 1, 0, 2]].astype(np.float64) - mean) / deviation, rtol=1e-5, atol=1e-6
    )


def own(**changes: Any) -> Plan:
    return Plan.model_validate({"n": 2, "method": "random", "data": "own"} | changes)


def test_dealt_data_are_standardised_by_all_training_samples() -> None:
    """Peers of a federation and the laboratory deal the same data; other scales never mix."""
    lines = "".join(f"{i * i},{i % 2}\n" for i in range(40))
    spec = table(f"a,y\n{lines}") + "#label=y&standardise=yes"
    plan = Plan(n=2, method="random")
    whole = load_data(plan, spec, dealt=True).statistics
    assert whole is not None
    for index in range(2):
        assert prepare(plan, index, data=spec, dealt=True)[1].statistics == whole
    shares = [prepare(own(), i, data=f"{spec}&shard={i}/2")[1] for i in range(2)]
    assert shares[0].statistics != shares[1].statistics
    assert shares[0].schema.digest != shares[1].schema.digest


def test_standardise_and_privacy_exclude_each_other(caplog: pytest.LogCaptureFixture) -> None:
    spec = table(GOOD) + "#label=y&standardise=yes"
    load_data(own(), spec)
    private = own(privacy={"noise": 1.0, "clip": 1.0, "epsilon": 8.0, "delta": 1e-5})
    assert "told without noise" in refusal(load_data, private, spec)
    SCALES_SEEN.clear()
    load_data(private, table("a,y\n1000,0\n2000,1\n3000,1\n") + "#label=y")
    (told,) = (record for record in caplog.records if "unit scale" in record.message)
    assert told.message.endswith("scale them by numbers that do not come from them")


@pytest.mark.parametrize(
    ("value", "warned"),
    [
        (lambda i: 1 + i % 3, False),
        (lambda i: 0, False),
        (lambda i: 10000 * (i % 3), True),
        (lambda i: 1e-4 * i / 64, True),
    ],
)
def test_inputs_far_from_unit_scale_are_told_of_once(
    value: Any, warned: bool, caplog: pytest.LogCaptureFixture
) -> None:
    SCALES_SEEN.clear()
    spec = table("a,y\n" + "".join(f"{value(i)},{i % 2}\n" for i in range(64)))
    for shard in range(2):
        load_data(own(model="custom"), f"{spec}#label=y&shard={shard}/2")
    load_data(own(), f"{spec}#label=y&standardise=yes")
    assert load_data(own(), f"{spec}#label=y").schema.standardised == warned
    assert not load_data(own(), f"{spec}#label=y&standardise=no").schema.standardised
    told = [record.message for record in caplog.records]
    if warned:
        assert told.pop().startswith("the numbers are scaled")
    assert len(told) == warned
    assert all("inputs are far from unit scale (column 'a': mean" in line for line in told)
    assert all(line.endswith("#label=y&shard=0/2&standardise=yes' is recommended") for line in told)


def test_built_in_data_are_of_unit_scale(caplog: pytest.LogCaptureFixture) -> None:
    SCALES_SEEN.clear()
    load_data(Plan(n=2), None)
    assert not caplog.records


# Parquet


pa = pytest.importorskip("pyarrow")


def parquet(columns: dict[str, Any], name: str = "t.parquet", **options: Any) -> str:
    import pyarrow.parquet as pq

    names = list(columns)
    found = pa.Table.from_arrays([pa.array(column) for column in columns.values()], names)
    pq.write_table(found, name, **options)
    return f"parquet:{name}"


def test_parquet_columns_of_every_readable_type() -> None:
    spec = parquet(
        {
            "flag": [True, False, True],
            "whole": pa.array([1, -2, 3], pa.int8()),
            "large": pa.array([2**63, 0, 1], pa.uint64()),
            "half": pa.array(np.array([0.5, 1, 2], np.float16)),
            "price": pa.array([Decimal("1.25"), Decimal("-3.50"), Decimal(0)]),
            "text": ["1e3", " 2 ", "-.5"],
            "code": pa.array(["7", "8", "7"]).dictionary_encode(),
            "kind": pa.array(["cat", "dog", "cat"]).dictionary_encode(),
        }
    )
    samples = read(f"{spec}#label=kind")
    assert samples.features == ("code", "flag", "half", "large", "price", "text", "whole")
    assert rows(samples) == [
        [7, 1, 0.5, 2.0**63, 1.25, 1000, 1],
        [8, 0, 1, 0, -3.5, 2, -2],
        [7, 1, 2, 1, 0, -0.5, 3],
    ]
    assert (samples.class_names, samples.train[1].tolist()) == (("cat", "dog"), [0, 1, 0])


def test_parquet_labels(caplog) -> None:
    for column, names, numbers in (
        ([7.0, 0.0, 7.0], None, [7, 0, 7]),
        (pa.array([1, 0, 1], pa.int8()), None, [1, 0, 1]),
        ([True, False, True], ("False", "True"), [1, 0, 1]),
        (["b", " a", "b "], ("a", "b"), [1, 0, 1]),
    ):
        samples = read(parquet({"a": [1, 2, 3], "y": column}) + "#label=y")
        assert (samples.class_names, samples.train[1].tolist()) == (names, numbers)
    for column in (["a", None, "b"], [1.0, float("nan"), 2.0], ["a", "?", "b"]):
        spec = parquet({"a": [1, 2, 3], "y": column})
        assert rows(read(f"{spec}#label=y")) == [[1], [3]]
    assert "t.parquet, row 2: no label" in caplog.text


def test_parquet_is_matched_as_csv_is() -> None:
    """Peers with a table each, one CSV and one Parquet, mean the same; several files are one."""
    data = load(table(GOOD) + "#label=y")
    columns = {"y": [0, 1, 1], "b": [2, 4, 6], "a": [1, 3, 5]}
    other = load(parquet(columns) + "#label=y")
    assert data.schema == other.schema
    np.testing.assert_array_equal(data.train_x, other.train_x)
    card = card_of(data)
    assert read_inputs(Path("t.parquet"), card, Given()).tolist() == EXPECTED
    assert read_inputs(Path("t.csv"), card_of(other), Given()).tolist() == EXPECTED
    parquet({"a": [7, 9], "y": [0, 1], "b": [8, 10]}, "u.parquet", row_group_size=1)
    assert rows(read("parquet:*.parquet#label=y")) == [*EXPECTED, [7, 8], [9, 10]]
    parquet({"a": [1], "c": [2]}, "v.parquet")
    assert "v.parquet: no column 'b'" in refusal(read_inputs, Path("v.parquet"), card, Given())


def test_a_row_index_of_pandas_is_no_feature() -> None:
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame({"a": [1, 3, 5], "b": [2, 4, 6], "y": [0, 1, 1]}, index=[5, 9, 7])
    frame.to_parquet("t.parquet")
    frame.rename_axis("number").to_parquet("u.parquet")
    for spec, index in (
        ("parquet:t.parquet", "__index_level_0__"),
        ("parquet:u.parquet", "number"),
    ):
        samples = read(f"{spec}#label=y")
        assert (rows(samples), samples.left_out) == (EXPECTED, ("y", index))
    assert read("parquet:u.parquet#label=number").features == ("a", "b", "y")
    card = card_of(load(table(GOOD) + "#label=y"))
    assert read_inputs(Path("u.parquet"), card, Given()).tolist() == EXPECTED


def test_mistakes_with_parquet_files() -> None:
    spec = parquet({"a": [1, 2], "y": [0, 1]})
    assert "which column is the label?" in refusal(load, spec)
    assert "has 2 columns 'a'" in refusal(load, two_columns("a", "a") + "#label=y")


def two_columns(*names: str) -> str:
    import pyarrow.parquet as pq

    arrays = [pa.array([1, 2])] * len(names)
    pq.write_table(pa.Table.from_arrays([*arrays, pa.array([0, 1])], [*names, "y"]), "d.parquet")
    return "parquet:d.parquet"
