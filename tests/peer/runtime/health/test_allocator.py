"""Which freed memory a peer's process keeps."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

from peer.runtime.health.allocator import SMALL

PROGRAM = """
import sys, psutil
from peer.runtime.health.allocator import *
return_freed_memory()
reuse_memory(int(sys.argv[1]))
process = psutil.Process()
before = process.memory_info().rss
len(b"x" * 8_000_000 * len(sys.argv))
print(process.memory_info().rss - before > 8_000_000)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the options are glibc's")
@pytest.mark.parametrize(("model_bytes", "kept"), [(SMALL, True), (SMALL + 1, False)])
def test_buffers_are_kept_beside_a_small_model_only(model_bytes: int, kept: bool) -> None:
    said = subprocess.check_output([sys.executable, "-c", PROGRAM, str(model_bytes)], text=True)
    assert said == f"{kept}\n"
