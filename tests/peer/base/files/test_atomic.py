"""Whoever clears a directory of unfinished files spares those that are still being written."""

import signal
import subprocess
import sys

from peer.base.files.atomic import hold_directory, write_atomically

KILLED_WRITER = """
import os, pathlib, sys
from peer.base.files.atomic import write_atomically
def parts():
    yield b"half"
    os.kill(os.getpid(), 9)
write_atomically(pathlib.Path(sys.argv[1]), parts())
"""


def test_a_node_that_starts_spares_the_file_that_a_command_is_writing(tmp_path):
    def parts():
        yield b"first "
        hold_directory(tmp_path).close()
        yield b"second"

    write_atomically(tmp_path / "invitations.json", parts())
    assert (tmp_path / "invitations.json").read_bytes() == b"first second"


def test_the_file_of_a_killed_writer_is_removed(tmp_path):
    done = subprocess.run([sys.executable, "-c", KILLED_WRITER, tmp_path / "file"], check=False)
    assert done.returncode == -signal.SIGKILL
    assert len(list(tmp_path.glob(".*.new"))) == 1
    hold_directory(tmp_path).close()
    assert [file.name for file in tmp_path.iterdir()] == ["lock"]
