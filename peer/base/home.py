"""What all learners of one device, or of one simulation, have in common while it runs."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeVar

from peer.base.files.shelf import Shelf, TemporaryShelf

Item = TypeVar("Item")

_IN_USE: ContextVar[Home | None] = ContextVar("home", default=None)


@dataclass
class Home:
    """The `shelf` for idle networks, and the `original` of `peer.compute.frozen_base`.

    A factory may make another module at the next start, so nothing is kept for a whole process.
    """

    shelf: Shelf | None = None
    original: Any = None

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Let the work of a block have both, in this thread."""
        token = _IN_USE.set(self)
        try:
            with nullcontext() if self.shelf is None else self.shelf.in_use():
                yield
        finally:
            _IN_USE.reset(token)

    def run(self, work: Callable[..., Item], *arguments: Any) -> Item:
        """Return what a function does with both."""
        with self.in_use():
            return work(*arguments)


@contextmanager
def temporary_home() -> Iterator[None]:
    """Give the work of a block a home with a shelf among the temporary files, unless it has one."""
    if _IN_USE.get() is not None:
        yield
        return
    with (
        TemporaryDirectory(prefix="panmesh-", ignore_cleanup_errors=True) as folder,
        Home(TemporaryShelf(Path(folder))).in_use(),
    ):
        yield


def home_in_use() -> Home | None:
    """Return that of the present work, if it has any."""
    return _IN_USE.get()
