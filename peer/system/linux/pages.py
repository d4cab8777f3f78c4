"""Gives unused memory back to the kernel, and tunes the C allocator of glibc."""

from __future__ import annotations

import ctypes
import mmap
import sys
from contextlib import suppress
from functools import cache

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8


def give_back_memory() -> None:
    """Return to the system what the C allocator keeps unused."""
    _call("malloc_trim", 0)


def use_one_arena() -> None:
    """Let all threads allocate from one arena."""
    _call("mallopt", _M_ARENA_MAX, 1)


def map_from(size: int) -> None:
    """Give each allocation of so many bytes or more pages of its own, which go back with it."""
    _call("mallopt", _M_MMAP_THRESHOLD, size)


def keep_at_most(size: int) -> None:
    """Let so many bytes lie unused at the end of the heap."""
    _call("mallopt", _M_TRIM_THRESHOLD, size)


def drop_pages(address: int, size: int) -> None:
    """Give back the whole pages among `size` bytes. Their values are arbitrary from then on."""
    first = address + -address % mmap.PAGESIZE
    pages = (address + size - first) // mmap.PAGESIZE
    if sys.platform == "linux" and pages > 0:
        length = ctypes.c_size_t(pages * mmap.PAGESIZE)
        _call("madvise", ctypes.c_void_p(first), length, mmap.MADV_DONTNEED)


def forget_read_pages(mapping: mmap.mmap) -> None:
    """Give back the memory of a mapped file. Windows does so when it needs the room."""
    if sys.platform != "win32":
        mapping.madvise(mmap.MADV_DONTNEED)


def _call(function: str, *arguments: object) -> None:
    if sys.platform == "linux":
        with suppress(OSError, AttributeError):  # only glibc has them all
            getattr(_c_library(), function)(*arguments)


@cache
def _c_library() -> ctypes.CDLL:
    return ctypes.CDLL(None)
