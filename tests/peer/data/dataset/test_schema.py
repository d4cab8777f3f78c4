"""What parts two schemas, in exact words, and what settles it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
import pytest

from peer.base.names import only, printable, shown
from peer.data.dataset.schema import Schema, Statistics, difference, plan_line
from peer.errors import UserError

TABLE = Schema((2,), 2, features=("a", "b"))
IMAGES = Schema((1, 8, 8), 10, colour="grey", scale=1 / 255)
TEXT = Schema((10,), 3, class_names=("<unk>", "a", "b"), text=True)
ARRAY = Schema((2,), 2)
NAMED = Schema((2,), 2, class_names=("cat", "dog"))
MANY = tuple(f"c{i:02}" for i in range(20))


@pytest.mark.parametrize(
    ("theirs", "ours", "said", "said_of_ours", "hint"),
    [
        (TEXT, TABLE, "text", "numbers", "give every peer data of one kind"),
        (TABLE, TEXT, "numbers", "text", "give every peer data of one kind"),
        (
            TABLE, replace(TABLE, features=("a", "c")), "the columns a, b", "the columns a, c",
            "give the tables of all peers the same columns; #omit=COLUMN leaves one out",
        ),
        (
            replace(TABLE, shape=(21,), features=(*MANY, "x")),
            replace(TABLE, shape=(20,), features=MANY),
            "the columns x, c00, c01, c02, c03, c04, c05, c06, c07, c08, c09, c10 and 9 more",
            "the columns c00, c01, c02, c03, c04, c05, c06, c07, c08, c09, c10, c11 and 8 more",
            "give the tables of all peers the same columns; #omit=COLUMN leaves one out",
        ),
        (
            TABLE, ARRAY, "a table with named columns", "inputs without names",
            "give all peers tables, or all peers arrays",
        ),
        (
            ARRAY, TABLE, "inputs without names", "a table with named columns",
            "give all peers tables, or all peers arrays",
        ),
        (
            IMAGES, replace(IMAGES, shape=(3, 8, 8), colour="rgb"), "grey images", "rgb images",
            "bring all images to one colour mode: #colour=grey or #colour=rgb",
        ),
        (
            IMAGES, replace(ARRAY, shape=(64,)), "grey images", "inputs that are no images",
            "bring all images to one colour mode: #colour=grey or #colour=rgb",
        ),
        (
            IMAGES, replace(IMAGES, shape=(1, 9, 9)), "inputs of shape (1, 8, 8)",
            "inputs of shape (1, 9, 9)", "bring the images of all peers to one size: #size=N",
        ),
        (
            TEXT, replace(TEXT, shape=(9,)), "inputs of shape (10,)", "inputs of shape (9,)",
            "give all peers the same #window=L",
        ),
        (
            ARRAY, replace(ARRAY, shape=(3,)), "inputs of shape (2,)", "inputs of shape (3,)",
            "the inputs of all peers must have the same shape",
        ),
        (
            NAMED, replace(NAMED, class_names=("cat", "emu")), "the classes cat, dog",
            "the classes cat, emu",
            'list all class names in the plan: class_names = ["cat", "dog", "emu"]',
        ),
        (
            NAMED, ARRAY, "named classes (cat, dog)", "numbered classes",
            'list all class names in the plan: class_names = ["cat", "dog"]',
        ),
        (
            ARRAY, NAMED, "numbered classes", "named classes (cat, dog)",
            'list all class names in the plan: class_names = ["cat", "dog"]',
        ),
        (
            TEXT, replace(TEXT, class_names=("<unk>", "b", "a")), "another vocabulary of 3 words",
            "another vocabulary of 3 words", "give all peers the same #vocabulary=FILE",
        ),
        (
            ARRAY, replace(ARRAY, classes=5), "2 classes", "5 classes",
            "say in the plan how many there are: classes = 5",
        ),
        (
            ARRAY, replace(ARRAY, standardised=True), "inputs that are not standardised",
            "standardised inputs", "give all peers #standardise=yes, or none",
        ),
        (
            IMAGES, replace(IMAGES, scale=1.0), "inputs that are multiplied by 0.003922",
            "inputs that are multiplied by 1",
            "store the inputs of all peers as bytes (0 to 255), or all as floats",
        ),
    ],
)  # fmt: skip
def test_a_difference_names_both_sides_and_what_settles_it(
    theirs: Schema, ours: Schema, said: str, said_of_ours: str, hint: str
) -> None:
    assert difference(theirs, ours) == (said, said_of_ours, hint)
    assert theirs.digest != ours.digest


@pytest.mark.parametrize("schema", [TABLE, IMAGES, TEXT, ARRAY, NAMED])
def test_equal_schemas_have_one_digest_and_no_difference(schema: Schema) -> None:
    assert difference(schema, replace(schema)) is None
    assert schema.digest == replace(schema).digest
    assert len(schema.digest) == 32


def test_every_field_changes_the_digest_and_is_told() -> None:
    changes: list[dict[str, Any]] = [
        {"shape": (3,)}, {"classes": 3}, {"class_names": ("a", "b")}, {"features": ("a", "b")},
        {"colour": "rgb"}, {"scale": 2.0}, {"text": True}, {"standardised": True},
        {"encoding": "0" * 32}, {"base": "0" * 32}, {"is_ragged": True}, {"keeps_unit": True},
    ]  # fmt: skip
    assert {key for change in changes for key in change} == set(Schema.__dataclass_fields__)
    changed = [replace(ARRAY, **change) for change in changes]
    assert len({schema.digest for schema in changed}) == len(changes)
    assert all(difference(schema, ARRAY) for schema in changed)


def test_names_are_shown_in_one_line_of_bounded_length() -> None:
    assert printable("a\nb\x1b[31m") == "a?b?[31m"
    assert printable("x" * 100) == "x" * 60 + "..."
    assert shown(["a", "b"]) == "a, b"
    assert shown(MANY, 2) == "c00, c01 and 18 more"
    assert only(("a", "b"), ("b",)) == "a, b"
    assert only((*MANY, "z"), MANY).startswith("z, c00")
    assert plan_line(["a", 'q"', "ü"]) == 'class_names = ["a", "q\\"", "ü"]'
    assert plan_line(tuple(map(str, range(100)))).endswith('"11", "..."]')


def test_statistics_by_feature_and_by_channel() -> None:
    x = np.array([[1, 5, 1e6], [3, 5, 3e6]])
    statistics = Statistics.of(x)
    assert statistics == Statistics((2, 5, 2e6), (1, 1, 1e6))
    assert statistics.apply(x).tolist() == [[-1, 0, -1], [1, 0, 1]]
    images = np.zeros((2, 2, 3, 3), dtype=np.uint8)
    images[1, 0] = 255
    statistics = Statistics.of(images)
    assert statistics == Statistics((127.5, 0), (127.5, 1))
    applied = statistics.apply(images)
    assert (applied.dtype, applied.shape) == (np.float32, images.shape)
    assert np.unique(applied[:, 0]).tolist() == [-1, 1]
    assert not applied[:, 1].any()


def test_statistics_of_what_hardly_changes_and_of_what_is_huge() -> None:
    constant = np.full((50, 1), 0.1, dtype=np.float32)
    assert Statistics.of(constant).deviation == (1.0,)
    assert np.abs(Statistics.of(constant).apply(constant)).max() < 1e-6
    huge = np.array([[3e38], [-3e38], [1e38]], dtype=np.float32)
    applied = Statistics.of(huge).apply(huge)
    assert np.isfinite(applied).all()
    np.testing.assert_allclose(applied.std(), 1, rtol=1e-6)
    whole = np.arange(10**6, 10**6 + 100).reshape(-1, 1)
    np.testing.assert_allclose(Statistics.of(whole).apply(whole).mean(), 0, atol=1e-6)


def test_what_is_beyond_float32_when_standardised_is_refused() -> None:
    statistics = Statistics.of(np.array([[0, 1], [1e-30, 2]]))
    with pytest.raises(UserError, match=r"input 1 \(from 0\) is too far from the training inputs"):
        statistics.apply(np.array([[0, 1], [1e30, 1]], dtype=np.float32))
