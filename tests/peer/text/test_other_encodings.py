"""An output that is not UTF-8 stays readable, and JSON in it stays exact."""

import io
import json
import sys

import pytest

from peer.text.terminal import print, print_json, spell_out_the_unencodable

TEXT = "süd 北 😀: 3 ± 1 … ■"


def written(monkeypatch, encoding, write):
    stream = io.TextIOWrapper(io.BytesIO(), encoding, newline="\n", write_through=True)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        spell_out_the_unencodable()
        write()
    return stream.buffer.getvalue().decode(encoding)


@pytest.mark.parametrize(
    ("encoding", "line"),
    [
        ("utf-8", TEXT),
        ("cp1252", r"süd \u5317 \ud83d\ude00: 3 ± 1 … #"),
        ("cp437", r"süd \u5317 \ud83d\ude00: 3 ± 1 ... ■"),
        ("ascii", r"s\u00fcd \u5317 \ud83d\ude00: 3 +/- 1 ... #"),
    ],
)
def test_any_text_can_be_printed(monkeypatch, encoding, line):
    assert written(monkeypatch, encoding, lambda: print(TEXT)) == f"{line}\n"
    as_json = json.dumps(TEXT, ensure_ascii=False)
    assert json.loads(written(monkeypatch, encoding, lambda: print_json(as_json))) == TEXT
