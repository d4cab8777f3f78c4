"""A state that was copied without its shelf is refused, and never opens with an older model."""

import shutil

import numpy as np
import pytest

from peer.base.files.shelf import LARGE, SHELF, Shelf
from peer.errors import StateError
from peer.storage.checkpoint import (
    USABLE,
    Checkpoint,
    file_name_of,
    newest_checkpoint,
    usable_checkpoint,
)


def store(state, name, t, *, is_shelved):
    model = np.full(LARGE // 4, t, np.float32)
    if is_shelved:
        model = Shelf(state).put({"model": model})["model"]
    parts = Checkpoint("", 0, t, model, model, {}, {}).encoded(state)
    (state / name).write_bytes(b"".join(parts))


@pytest.mark.parametrize(
    ("name", "read"),
    [
        (file_name_of(5), newest_checkpoint),
        (file_name_of(5), usable_checkpoint),
        (USABLE, usable_checkpoint),
    ],
)
def test_an_older_whole_checkpoint_does_not_hide_a_missing_shelf(tmp_path, name, read):
    store(tmp_path, file_name_of(4), 4, is_shelved=False)
    store(tmp_path, name, 5, is_shelved=True)
    assert read(tmp_path).t == 5
    shutil.rmtree(tmp_path / SHELF)
    with pytest.raises(StateError, match="lacks its folder shelf"):
        read(tmp_path)


def test_a_newest_checkpoint_that_needs_no_shelf_opens_without_it(tmp_path):
    store(tmp_path, file_name_of(4), 4, is_shelved=True)
    store(tmp_path, file_name_of(5), 5, is_shelved=False)
    shutil.rmtree(tmp_path / SHELF)
    assert newest_checkpoint(tmp_path).t == 5


def test_a_damaged_file_on_the_shelf_leaves_the_round_before(tmp_path):
    store(tmp_path, file_name_of(4), 4, is_shelved=False)
    store(tmp_path, file_name_of(5), 5, is_shelved=True)
    (file,) = (tmp_path / SHELF).iterdir()
    file.write_bytes(b"torn")
    assert newest_checkpoint(tmp_path).t == 4
