"""A text's encoding follows from its bytes alone, however short or long, and whatever it says."""

import pytest

from peer.base.files.decoding import decode, decode_text
from peer.base.logs import collected_warnings
from peer.errors import UserError

ENCODINGS = {"utf-8": "utf-8", "utf-8-sig": "utf-8", "utf-16": "utf-16", "cp1252": "cp1252"}


@pytest.mark.parametrize("written", ENCODINGS)
@pytest.mark.parametrize(
    "text", ["é", "°C", "€;1\n", "ÄÖÜ ½ ±\n", "µg/l,m²\n", "# coding: latin-1\nü", "–“”…" * 900],
    ids=lambda text: ascii(text[:8]),
)  # fmt: skip
def test_short_texts_and_signs_are_read_exactly(text, written):
    assert decode(text.encode(written), "t") == (text, ENCODINGS[written])


@pytest.mark.ci
@pytest.mark.parametrize("written", ENCODINGS)
def test_one_late_letter_of_a_long_text_counts(written):
    text = "1,2,north\n" * 1_100_000 + "3,4,süd\n"  # the library has other code from 10 MB on
    is_exact = decode(text.encode(written), "t") == (text, ENCODINGS[written])
    assert is_exact


@pytest.mark.parametrize("code_page", ["cp1251", "KOI8-R", "iso-8859-5", "mac_cyrillic", "sjis"])
def test_unicode_goes_before_another_code_page(code_page):
    for written in (code_page, "utf-8", "utf-16"):
        assert decode("да".encode(written), "t", code_page=code_page).text == "да"


def test_only_a_guess_gets_a_warning():
    with collected_warnings() as notes:
        for written in ENCODINGS:
            assert decode_text("süd".encode(written), written) == "süd"
        assert decode_text(b"", "empty") == ""
    assert notes == ["cp1252: not UTF-8, read as Windows-1252"]


def test_bytes_that_windows_1252_lacks_are_refused():
    with pytest.raises(UserError, match="t is neither Unicode nor cp1252 text"):
        decode("šťastný".encode("cp1250"), "t")
