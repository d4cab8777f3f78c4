"""A hint's command can be pasted."""

from types import SimpleNamespace

import pytest

from peer.system import shell


@pytest.mark.parametrize(
    ("system", "words", "line"),
    [
        ("linux", ["/my env/python", "a[b]"], "'/my env/python' 'a[b]'"),
        ("win32", [r"C:\env\python.exe", "-m", "a[b]"], r'C:\env\python.exe -m "a[b]"'),
        ("win32", [r"C:\My Env\python.exe", "a,b"], r'& "C:\My Env\python.exe" "a,b"'),
        ("win32", ["peer", "it's $5"], "peer 'it''s $5'"),
    ],
)
def test_words_are_quoted_for_the_systems_shell(monkeypatch, system, words, line):
    monkeypatch.setattr(shell, "sys", SimpleNamespace(platform=system))
    assert shell.command_line(words) == line
