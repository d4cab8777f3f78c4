"""The word none is a category of a feature, unless a model has learned it as a gap."""

from __future__ import annotations

import numpy as np

from peer.plan.tables.data import ColumnEncoding, Encoding
from peer.tables.encoding.inputs import cells_of
from peer.tables.encoding.summarising import summarise
from peer.tables.files.reading import from_frame


def test_a_frequent_none_among_names_is_a_category() -> None:
    frame = {
        "pain": ["none", "None", "none", "mild"] * 5,
        "rare": ["mild"] * 19 + ["none"],
        "smoker": ["yes", "no", "None", "no"] * 5,
        "dose": ["1", "none"] * 10,
    }
    found, _ = summarise(from_frame(frame, "f").columns, np.arange(20), identifiers=(), keep=())
    assert found[0].categories == ("none", "mild")
    kinds = [(column.kind, column.missing) for column in found]
    assert kinds == [("category", False), ("category", True), ("yes-no", True), ("number", True)]


def test_an_encoding_that_does_not_list_none_takes_it_as_missing() -> None:
    table = from_frame({"pain": ["NONE", "mild"]}, "f")
    for categories, expected in ((("mild", "None"), [1, 0]), (("mild",), [np.nan, 0])):
        column = ColumnEncoding(name="pain", kind="category", categories=categories)
        cells = cells_of(table, np.arange(2), Encoding(columns=(column,)))
        np.testing.assert_array_equal(cells[:, 0], expected)
