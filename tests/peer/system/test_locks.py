"""A lock keeps other processes out, and ends with its holder."""

import pytest

from peer.base.files.atomic import hold_directory, remove_unfinished, write_atomically
from peer.errors import StateError
from peer.storage.health_file import is_deserted
from peer.system import children
from peer.system.locks import lock, locked_directory
from tests.peer.system.helpers import child

HOLD = """
import pathlib, sys
from peer.base.files.atomic import hold_directory
held = hold_directory(pathlib.Path(sys.argv[1]))
print("ready")
input()
"""


@pytest.mark.quick
def test_a_state_is_held_until_its_process_is_killed(tmp_path):
    with child(HOLD, tmp_path / "my state") as holder:
        assert not is_deserted(tmp_path / "my state")
        with pytest.raises(StateError, match="in use by another process"):
            hold_directory(tmp_path / "my state")
        children.kill(holder.pid)
        holder.wait()
    assert is_deserted(tmp_path / "my state")
    hold_directory(tmp_path / "my state").close()


@pytest.mark.parametrize("first_is_shared", [False, True])
@pytest.mark.parametrize("second_is_shared", [False, True])
def test_only_shared_locks_go_together(tmp_path, first_is_shared, second_is_shared):
    with (tmp_path / "lock").open("ab") as first, (tmp_path / "lock").open("ab") as second:
        lock(first.fileno(), shared=first_is_shared)
        if not (first_is_shared and second_is_shared):
            with pytest.raises(BlockingIOError):
                lock(second.fileno(), shared=second_is_shared, wait=False)
            first.close()
        lock(second.fileno(), shared=second_is_shared, wait=False)


def test_the_file_of_a_writer_is_not_taken_for_abandoned(tmp_path):
    remove_unfinished(tmp_path)  # as the holder of a state does first
    unfinished = tmp_path / ".file.1.new"
    with locked_directory(tmp_path, shared=True):
        unfinished.touch()
        remove_unfinished(tmp_path)
        assert unfinished.exists()
    remove_unfinished(tmp_path)
    assert not unfinished.exists()


def test_a_write_leaves_nothing_else_in_a_users_folder(tmp_path):
    write_atomically(tmp_path / "out.csv", "a\n")
    assert [*tmp_path.iterdir()] == [tmp_path / "out.csv"]
    assert (tmp_path / "out.csv").read_bytes() == b"a\n"
