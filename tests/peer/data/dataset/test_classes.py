"""Which number a label is, in tables, arrays and folders, with and without names in the plan."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

from peer.data.dataset.classes import ClassPlan, numbered, numbered_arrays
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.schema import difference
from peer.data.loading.loading import load_dataset
from peer.errors import UserError


def number(
    labels: list[str], names: tuple[str, ...] | None = None, count: int | None = None
) -> tuple[list[int], tuple[str, ...] | None]:
    plan = ClassPlan(count if names is None else len(names), names)
    y, class_names = numbered(labels, lambda row: f"row {row}", plan)
    return y.tolist(), class_names


def refusal(action: Any, *arguments: Any, **options: Any) -> str:
    with pytest.raises(UserError) as caught:
        action(*arguments, **options)
    text = f"{caught.value.message} | {caught.value.hint}"
    assert text.isprintable()
    return text


@pytest.mark.parametrize(
    ("labels", "numbers", "names"),
    [
        (["0", "2", "1"], [0, 2, 1], None),
        (["7.0", "7", " 07 ", "7.", "7e0", "3"], [7, 7, 7, 7, 7, 3], None),
        (["b", "a", "b"], [1, 0, 1], ("a", "b")),
        ([" b", "b ", "B", "a b"], [2, 2, 0, 1], ("B", "a b", "b")),
        (['"q"', "x,y", "grün", "gru\u0308n"], [0, 2, 1, 1], ('"q"', "grün", "x,y")),
        (["-1", "1", "1.0"], [0, 1, 1], ("-1", "1")),
        (["1", "1.0", "other"], [0, 0, 1], ("1", "other")),
        (["True", "False"], [1, 0], ("False", "True")),
        (["1.5", "other"], [0, 1], ("1.5", "other")),
    ],
)
def test_labels_without_a_plan(
    labels: list[str], numbers: list[int], names: tuple[str, ...] | None
) -> None:
    assert number(labels) == (numbers, names)


@pytest.mark.parametrize(
    "missing",
    [
        "",
        " ",
        "NaN",
        "nan",
        "NA",
        "n/a",
        "<NA>",
        "#N/A",
        "NULL",
        "None",
        "?",
        "-",
        "--",
        ".",
        "missing",
    ],
)
def test_a_missing_label_is_said_where_it_is(missing: str) -> None:
    assert "row 2: no label | fill it in" in refusal(number, ["a", "b", missing])
    assert "row 0: no label" in refusal(number, [missing, "1"])
    if missing.strip():  # it is a name where the plan says so
        assert number(["a", missing], ("a", missing)) == ([0, 1], ("a", missing))


def test_sparse_numbers_are_most_likely_names() -> None:
    said = refusal(number, ["90210", "10115", "90210"])
    assert "the 2 different labels (10115, 90210) would be 90211 numbered classes" in said
    assert 'class_names = ["10115", "90210"]' in said
    assert "classes = 90211" in said
    assert number(["90210", "10115.0"], ("10115", "90210")) == ([1, 0], ("10115", "90210"))
    assert number(["90210", "10115"], count=90211)[0] == [90210, 10115]
    assert number([str(i) for i in range(0, 1000, 9)])[0][-1] == 999


def test_numbers_that_are_no_classes() -> None:
    said = refusal(number, ["1", "2.5", "3.25"])
    assert "row 1: the label '2.5' is not a whole number | classes are whole numbers or" in said
    assert "row 2: the label 'inf' is not a whole number" in refusal(number, ["1", "2", "inf"])
    assert number(["2.5", "1"], ("1", "2.5")) == ([1, 0], ("1", "2.5"))
    assert number(["1234567890123456", "1234567890123457"])[0] == [0, 1]


def test_labels_with_names_in_the_plan() -> None:
    names = ("zebra", "Ant ", "ant", "gru\u0308n")
    assert number([" ant", "Ant", "grün"], names) == ([2, 1, 3], names)
    assert number(["2", "0", "1.0"], names) == ([2, 0, 1], names)  # places in the list
    said = refusal(number, ["ant", "bee"], names)
    assert "row 1: the label 'bee' is not among the plan's class_names (zebra, Ant " in said
    assert "the label '4' is not among" in refusal(number, ["4", "0"], names)
    assert "the label '0' is not among" in refusal(number, ["ant", "0"], names)
    numeric = ("1", "2", "3.0")
    assert number(["3", "1.0"], numeric) == ([2, 0], numeric)
    assert "the label '0' is not among" in refusal(number, ["0", "1"], numeric)


@pytest.mark.parametrize(
    ("labels", "names", "numbers", "class_names"),
    [
        (np.array([2, 0]), None, [2, 0], None),
        (np.array([2.0, 0.0]), None, [2, 0], None),
        (np.array([[2], [0]], np.uint8), None, [2, 0], None),
        (np.array([True, False]), None, [1, 0], None),
        (np.array(["b", " a"]), None, [1, 0], ("a", "b")),
        (np.array(["2", "0.0"]), None, [2, 0], None),
        (np.array([-1, 1]), None, [0, 1], ("-1", "1")),
        (np.array([1, 0]), ("cat", "dog"), [1, 0], ("cat", "dog")),
        (np.array([2, 1]), ("1", "2"), [1, 0], ("1", "2")),
        (np.array([2.0, 1.0]), ("1", "2"), [1, 0], ("1", "2")),
        (np.array([90210, 10115]), ("10115", "90210"), [1, 0], ("10115", "90210")),
        (np.array(["dog", "cat"]), ("cat", "dog", "emu"), [1, 0], ("cat", "dog", "emu")),
    ],
)
def test_arrays_are_numbered_as_tables_are(
    labels: Any, names: tuple[str, ...] | None, numbers: list[int], class_names: Any
) -> None:
    plan = ClassPlan(None if names is None else len(names), names)
    (y,), found = numbered_arrays([labels], "x.npz", plan)
    assert (y.tolist(), found) == (numbers, class_names)


def test_arrays_that_are_refused() -> None:
    def array(*labels: Any, names: tuple[str, ...] | None = None) -> Any:
        return numbered_arrays([np.array(labels)], "x.npz", ClassPlan(None, names))

    assert "x.npz, label 1 (from 0): no label" in refusal(array, "a", "")
    assert "labels must be whole numbers or names" in refusal(array, 0.5, 1)
    assert "labels must be whole numbers or names" in refusal(array, np.nan, 1)
    assert "x.npz, label 10115: the 2 different labels (10115, 90210)" in refusal(
        array, 90210, 10115
    )
    assert "label 7: the label '7' is not among the plan's class_names (a, b)" in refusal(
        array, 7, 0, names=("a", "b")
    )


# from data sets


@pytest.fixture(autouse=True)
def _own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def load(spec: str, *names: str, seed: int = 0) -> Dataset:
    return load_dataset(spec, seed=seed, class_names=names or None)


def labelled(name: str, labels: list[str], extra: str = "") -> str:
    lines = [f"{i},{label},s{i % 2}" for i, label in enumerate(labels * 4)]
    Path(f"{name}.csv").write_text("a,y,site\n" + "\n".join(lines) + "\n", encoding="utf-8")
    return f"csv:{name}.csv#label=y&group=site{extra}"


NAMES = ("zero", "one", "two", "three")


def test_peers_that_lack_classes_agree_by_the_plan_and_else_differ() -> None:
    first, second = labelled("a", ["zero", "one", "two"]), labelled("b", ["three", "two", "one"])
    parted = difference(load(first).schema, load(second).schema)
    assert parted is not None
    assert parted.theirs == "the classes one, two, zero"
    assert parted.ours == "the classes one, three, two"
    assert parted.hint == (
        'list all class names in the plan: class_names = ["one", "three", "two", "zero"]'
    )
    one, two = load(first, *NAMES), load(second, *NAMES)
    assert one.schema == two.schema
    assert (one.classes, one.class_names) == (4, NAMES)
    assert set(one.train_y.tolist()) == {0, 1, 2}
    assert set(two.train_y.tolist()) == {1, 2, 3}


def test_numbered_classes_that_a_peer_lacks() -> None:
    first, second = labelled("a", ["0", "1", "2"]), labelled("b", ["3", "2", "1.0"])
    parted = difference(load(first).schema, load(second).schema)
    assert parted is not None
    assert (parted.theirs, parted.ours) == ("3 classes", "4 classes")
    assert parted.hint == "say in the plan how many there are: classes = 4"
    one, two = (load_dataset(spec, seed=0, classes=4) for spec in (first, second))
    assert one.schema == two.schema


def test_listed_names_with_groups_shares_and_shards() -> None:
    for extra in ("", "&test=0.5", "&shard=1/2", "&standardise=yes"):
        data = load(labelled("a", ["two", "zero"], extra), *NAMES)
        assert (data.class_names, data.groups) == (NAMES, ("s0", "s1"))
        assert set(data.train_y.tolist()) == set(data.test_y.tolist()) == {0, 2}


def test_listed_names_of_folders_and_archives() -> None:
    for name in ("two", "zero"):
        Path("f", name).mkdir(parents=True)
        for i in range(4):
            Image.new("L", (4, 4), i).save(f"f/{name}/{i}.png")
    np.savez("n.npz", x=np.ones((8, 2)), y=np.array(["two", "zero"] * 4))
    np.savez("i.npz", x=np.ones((8, 2)), y=np.array([2, 0] * 4))
    for spec in ("images:f", "npz:n.npz", "npz:i.npz"):
        data = load(spec, *NAMES)
        assert (data.class_names, set(data.train_y.tolist())) == (NAMES, {0, 2})
    assert "is not among the plan's class_names" in refusal(load, "images:f", "zero", "one")


def test_listed_names_of_built_in_data_sets_are_as_many_as_they_are() -> None:
    names = [f"digit {i}" for i in range(10)]
    assert load("digits", *names).class_names == tuple(names)
    assert "digits: label 9 is not among 0 to 2" in refusal(load, "digits", "a", "b", "c")


def test_text_takes_its_classes_from_its_vocabulary() -> None:
    Path("t.txt").write_text("a b c d e\n" * 8)
    said = refusal(load, "text:t.txt#window=2", "a", "b")
    assert "the classes of text are the words of its vocabulary | leave class_names out" in said
