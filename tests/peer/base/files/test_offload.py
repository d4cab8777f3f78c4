"""Vectors that are set aside: the same bytes, out of memory."""

from __future__ import annotations

import gc
from pathlib import Path

import numpy as np
import psutil
import pytest

from peer.base.files import offload as module
from peer.base.files.offload import Offloaded, offload
from peer.network.wire.fields import CHUNK

VALUES = np.arange(2 * CHUNK // 4 + 3, dtype=np.float32)


def open_files() -> int:
    gc.collect()
    return psutil.Process().num_fds()


def test_bytes_set_aside_come_back_whole_and_in_chunks(tmp_path: Path) -> None:
    kept = Offloaded(VALUES.data, tmp_path)
    assert len(kept) == VALUES.nbytes
    assert list(tmp_path.iterdir()) == []  # nothing is left after a crash
    vector = kept.vector()
    assert [len(chunk) for chunk in kept.chunks(CHUNK)] == [CHUNK, CHUNK, 12]
    assert b"".join(kept.chunks(CHUNK)) == VALUES.tobytes()
    with pytest.raises(ValueError, match="read-only"):
        vector[0] = 1
    del kept
    np.testing.assert_array_equal(vector, VALUES)  # it holds the file by itself


def test_the_file_is_closed_with_the_last_view(tmp_path: Path) -> None:
    before = open_files()
    kept = Offloaded(VALUES.data, tmp_path)
    views = [kept.vector(), *kept.chunks(CHUNK)]
    assert open_files() > before
    del kept, views
    assert open_files() == before


def test_what_is_small_or_cannot_be_written_stays_where_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    assert offload(VALUES.data, tmp_path).__class__ is memoryview
    monkeypatch.setattr(module, "LARGE", VALUES.nbytes)
    assert isinstance(offload(VALUES.data, tmp_path), Offloaded)
    content = VALUES.data
    assert offload(content, tmp_path / "nowhere") is content
    assert "a model stays in memory, as it cannot be written to" in caplog.text
    assert "no such file or directory" in caplog.text
