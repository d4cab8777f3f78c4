"""Tells the C allocator of a peer's process which freed memory to return, and which to keep."""

from __future__ import annotations

from peer.system.linux import pages

MAPPED = 128 * 1024
"""Bytes from which an allocation gets pages of its own, which go back when it is freed."""
KEPT = 32 * 1024 * 1024
"""[choice] The same beside a small model; so much may also lie unused at the heap's end."""
SMALL = KEPT // 8
"""Bytes of a model up to which the copies that a round makes fit into what is kept."""

_is_ours = False
"""Whether panmesh is the program, and no library in somebody else's."""


def return_freed_memory() -> None:
    """Tell glibc's allocator to give freed models back to the system, whichever thread freed them.

    By default every thread has an arena, which keeps freed buffers. Call before threads start. Does
    nothing where the C library has no `mallopt`.
    """
    global _is_ours  # noqa: PLW0603 - as the allocator, it is the process's
    _is_ours = True
    pages.use_one_arena()
    pages.map_from(MAPPED)


def reuse_memory(model_bytes: int) -> None:
    """Keep freed buffers from now on, after `return_freed_memory` only: beside a model that is not
    small, only those that are far smaller than it.

    New pages for each batch and each copy of a small model cost more than its training does.
    """
    if _is_ours:
        pages.map_from(KEPT if model_bytes <= SMALL else SMALL)
        pages.keep_at_most(KEPT)
