"""An output that is not UTF-8 stays readable, and JSON in it stays exact."""

import io
import json
import sys

import pytest

from peer.text.terminal import escape_the_unencodable, print, print_json

TEXT = "süd 北 😀: 3 ± 1 … ■"


def written(monkeypatch, encoding, write):
    stream = io.TextIOWrapper(io.BytesIO(), encoding, newline="\n", write_through=True)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        escape_the_unencodable()
        write()
    return stream.buffer.getvalue().decode(encoding)


@pytest.mark.parametrize(
    ("encoding", "line"),
    [
        ("utf-8", TEXT),
        ("cp1252", r"süd \u5317 \U0001f600: 3 ± 1 … \u25a0"),
        ("cp437", r"süd \u5317 \U0001f600: 3 ± 1 \u2026 ■"),
        ("ascii", r"s\xfcd \u5317 \U0001f600: 3 \xb1 1 \u2026 \u25a0"),
    ],
)
def test_any_text_can_be_printed(monkeypatch, encoding, line):
    assert written(monkeypatch, encoding, lambda: print(TEXT)) == f"{line}\n"
    as_json = json.dumps(TEXT, ensure_ascii=False)
    assert json.loads(written(monkeypatch, encoding, lambda: print_json(as_json))) == TEXT
