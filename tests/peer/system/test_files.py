"""Files are replaced beside their readers, and reach the medium."""

import errno
import os
import tempfile
import threading
from types import SimpleNamespace

import pytest

from peer.base.files.atomic import write_atomically
from peer.system import files
from tests.peer.system.helpers import child

HOLD_FOR_A_WHILE = """
import sys, time
with open(sys.argv[1], "rb") as file:
    print("ready")
    time.sleep(0.5)
    print(file.read().decode())
"""
READ_AGAIN_AND_AGAIN = """
import pathlib, sys
from peer.system.files import read_whole
path, seen = pathlib.Path(sys.argv[1]), set()
print("ready")
while (content := read_whole(path)) != b"end":
    seen.add(content)
print(seen <= {b"a" * 9000, b"b" * 9000})
"""


@pytest.mark.quick
def test_a_write_succeeds_while_another_process_has_the_file_open(tmp_path):
    write_atomically(tmp_path / "file", "old")
    with child(HOLD_FOR_A_WHILE, tmp_path / "file") as reader:
        write_atomically(tmp_path / "file", "new")
        assert reader.stdout.read().strip() == b"old"
    assert (tmp_path / "file").read_bytes() == b"new"


@pytest.mark.quick
def test_a_reader_sees_only_whole_files_and_holds_up_no_write(tmp_path):
    write_atomically(tmp_path / "file", b"a" * 9000)
    with child(READ_AGAIN_AND_AGAIN, tmp_path / "file") as reader:
        for letter in b"ba" * 20:
            write_atomically(tmp_path / "file", bytes([letter]) * 9000)
        write_atomically(tmp_path / "file", b"end")
        assert reader.stdout.read().strip() == b"True"


@pytest.mark.parametrize(("system", "tries"), [("win32", 3), ("linux", 1)])
def test_only_windows_tries_again(monkeypatch, system, tries):
    monkeypatch.setattr(files, "sys", SimpleNamespace(platform=system))
    outcomes = [PermissionError(), PermissionError(), FileNotFoundError(), None]

    def work():
        raise outcomes.pop(0)

    with pytest.raises(OSError):
        files.patiently(work, 60)
    assert len(outcomes) == 4 - tries


def test_a_file_that_stays_forbidden_is_reported(monkeypatch):
    monkeypatch.setattr(files, "sys", SimpleNamespace(platform="win32"))

    def work():
        raise PermissionError(errno.EACCES, "held")

    with pytest.raises(PermissionError, match="held"):
        files.patiently(work, 0.01)


@pytest.mark.parametrize("is_known", [True, False])
def test_macos_asks_the_drive_to_empty_its_cache(monkeypatch, is_known):
    calls = []

    def control(descriptor, command):
        calls.append((command, descriptor))
        if not is_known:
            raise OSError(errno.EINVAL, "a network share")

    monkeypatch.setattr(files, "sys", SimpleNamespace(platform="darwin"))
    of_macos = SimpleNamespace(fcntl=control, F_FULLFSYNC="full")
    monkeypatch.setattr(files, "fcntl", of_macos, raising=False)
    monkeypatch.setattr(os, "fsync", lambda descriptor: calls.append(("plain", descriptor)))
    files.sync_file(7)
    assert calls == ([("full", 7)] if is_known else [("full", 7), ("plain", 7)])


def test_threads_read_at_their_places_and_leave_the_end_to_the_writer():
    wrong = []

    def read(number):
        for _ in range(200):
            if files.read_at(file, 3, 3 * number) != bytes([number]) * 3:
                wrong.append(number)

    with tempfile.TemporaryFile() as file:
        file.write(b"".join(bytes([number]) * 3 for number in range(9)))
        file.flush()
        threads = [threading.Thread(target=read, args=(number,)) for number in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert (wrong, file.tell()) == ([], 27)
