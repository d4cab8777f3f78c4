"""Very long cells and names get their usual answer. A pattern that backtracks would need hours."""

import pytest

from peer.base.files.spreadsheet import csv_text
from peer.base.flower_app import _parsed
from peer.data.dataset.labels import is_comparison
from peer.errors import UserError

LONG = 500_000
pytestmark = pytest.mark.ci


def test_a_signed_cell_of_digits_and_a_letter_is_no_number():
    cell = "-" + "1" * LONG + "x"
    assert csv_text([[cell]]) == f"'{cell}\n"


def test_a_label_of_digits_and_a_letter_is_no_comparison():
    assert not is_comparison(["<" + "1" * LONG + "x"])
    assert all(is_comparison([rule]) for rule in ("<1", ">= -.5", "!=10.25"))


def test_a_long_word_in_the_config_of_a_flower_app():
    with pytest.raises(UserError, match="cannot read"):
        _parsed("a" * LONG, "run_config")
    assert _parsed("a=" + "1," * LONG + "1", "run_config") == {"a": "1," * LONG + "1"}
