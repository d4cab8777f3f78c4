"""Keeps what an app's code saves, prints and tracks away from the user, while it runs on trial.

A ServerApp that gets made-up replies would save them as its final model, perhaps over a real one.
This is no sandbox: it covers the usual ways to save, and only in the thread that has asked for it.
"""

from __future__ import annotations

import builtins
import io
import logging
import os
import shutil
import sys
import tempfile
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

from peer.base.rng import GLOBAL_RNG

_CACHES = frozenset({".cache", ".keras", "__pycache__"})
"""Folders in which libraries keep downloads, which are worth keeping."""
_NATIVE_WRITERS = (
    ("torch", "save", 1, "f"),
    ("safetensors.torch", "serialize_file", 1, "filename"),
    ("safetensors.numpy", "serialize_file", 1, "filename"),
)
"""Functions that write without Python's `open`: module, name, and the path's place and name."""


class Shelter:
    """Stand-ins for files, in the folder `scratch`. Nothing is diverted unless it `is_on`.

    While it `is_preparing`, new files are really made, since a ServerApp may download data or leave
    files for its clients. Those that are there already are safe even then.
    """

    def __init__(self, scratch: Path, stack: ExitStack, *, is_preparing: bool) -> None:
        self.is_on = True
        self.is_preparing = is_preparing
        self._scratch = scratch
        self._stack = stack
        self._thread = threading.get_ident()
        self._stand_ins: dict[str, str] = {}
        self._new: set[str] = set()
        self._prepared: set[str] = set()  # older files that only the preparation has rewritten
        self._opened: list[tuple[str, weakref.ref[Any]]] = []
        self._is_at_work = False  # its own copies must reach the real functions

    def end_preparation(self) -> None:
        """Divert all writes from now on, also those to files that are open already."""
        self.is_preparing = False
        opened, self._opened = self._opened, []
        for path, reference in opened:
            if (file := reference()) is None or file.closed:
                continue
            self._prepared.discard(path)
            if path in self._new:
                file.flush()
                stand_in = os.open(self._to_write(path, keeps_content=True), os.O_RDWR)
                os.lseek(stand_in, 0, os.SEEK_END)
                os.dup2(stand_in, file.fileno())
                os.close(stand_in)

    def keep_preparation(self) -> None:
        """Really replace the files that only the preparation has rewritten. No result is in them,
        and a client must not read those of an earlier run."""
        with patch.object(self, "_is_at_work", True):
            for path in self._prepared & self._stand_ins.keys():
                shutil.copyfile(self._stand_ins[path], path)

    def divert(
        self, owner: Any, name: str, handle: Callable[..., Any], *, always: bool = False
    ) -> None:
        """Let `handle(real, *arguments)` answer this thread's calls of a function, until the end.

        With `always`, it does so even while the shelter is not on.
        """
        real = getattr(owner, name)

        def diverted(*given: Any, **named: Any) -> Any:
            is_ours = threading.get_ident() == self._thread and not self._is_at_work
            if is_ours and (self.is_on or always):
                return handle(real, *given, **named)
            return real(*given, **named)

        self._stack.enter_context(patch.object(owner, name, diverted))

    def begin(self, *, is_silent: bool) -> None:
        """Put the stand-ins of all the functions in place."""
        # A module that is imported meanwhile may keep a stand-in for ever.
        self._stack.callback(setattr, self, "_thread", None)
        for owner in (builtins, io):
            self.divert(owner, "open", self._open)
        self.divert(os, "stat", self._stat)
        for name in ("rename", "replace"):
            self.divert(os, name, self._move)
        for name in ("remove", "unlink"):
            self.divert(os, name, self._remove)
        self.divert(os, "rmdir", _if_possible)
        self.divert(os, "mkdir", _unless_it_exists, always=True)
        if is_silent:
            self.divert(builtins, "print", self._print_to_files)
            self.divert(logging.Logger, "handle", self._log_only_ours)
        for module, name, place, key in _NATIVE_WRITERS:
            if hasattr(sys.modules.get(module), name):
                self.divert(sys.modules[module], name, self._writing(place, key))
        if "h5py" in sys.modules:
            self.divert(sys.modules["h5py"].File, "__init__", self._open_hdf5)
        if hasattr(sys.modules.get("wandb"), "init"):
            self.divert(sys.modules["wandb"], "init", self._untracked, always=True)
            # A central evaluation logs to the run of a rehearsal, which has ended by then.
            self.divert(sys.modules["wandb"], "log", lambda *_, **__: None)

    def _to_read(self, path: Any) -> Any:
        if not isinstance(path, str | os.PathLike):
            return path
        return self._stand_ins.get(_absolute(path), path)

    def _to_write(self, path: Any, *, keeps_content: bool = False) -> Any:
        if not isinstance(path, str | os.PathLike):
            return path
        real = Path(_absolute(path))
        if not self.is_preparing:
            self._prepared.discard(str(real))
        if str(real) in self._stand_ins:
            return self._stand_ins[str(real)]
        self._is_at_work = True
        try:
            is_special = real.exists() and not real.is_file()
            if is_special or _CACHES.intersection(real.parts):
                return path
            if self.is_preparing and (str(real) in self._new or not real.exists()):
                self._new.add(str(real))
                return path
            if self.is_preparing:
                self._prepared.add(str(real))
            stand_in = Path(tempfile.mkdtemp(dir=self._scratch), real.name)
            if keeps_content and real.exists():
                shutil.copyfile(real, stand_in)
        finally:
            self._is_at_work = False
        return self._stand_ins.setdefault(str(real), str(stand_in))

    def _by_mode(self, path: Any, mode: str) -> Any:
        if set(mode).isdisjoint("wxa+"):
            return self._to_read(path)
        return self._to_write(path, keeps_content=set(mode).isdisjoint("wx"))

    def _open(self, real: Any, file: Any, mode: str = "r", *given: Any, **named: Any) -> Any:
        is_temporary = named.get("opener") is not None
        opened = real(file if is_temporary else self._by_mode(file, mode), mode, *given, **named)
        if self.is_preparing and isinstance(file, str | os.PathLike) and opened.writable():
            self._opened.append((_absolute(file), weakref.ref(opened)))
        return opened

    def _open_hdf5(
        self, real: Any, file: Any, name: Any, mode: str = "r", *given: Any, **named: Any
    ) -> None:
        real(file, self._by_mode(name, mode), mode, *given, **named)

    def _stat(self, real: Any, path: Any, **named: Any) -> Any:
        return real(self._to_read(path), **named)

    def _writing(self, place: int, key: str) -> Callable[..., Any]:
        def write(real: Any, *given: Any, **named: Any) -> Any:
            if key in named:
                return real(*given, **(named | {key: self._to_write(named[key])}))
            return real(*given[:place], self._to_write(given[place]), *given[place + 1 :], **named)

        return write

    def _move(self, real: Any, src: Any, dst: Any, **named: Any) -> None:
        is_new = self.is_preparing and not os.path.lexists(dst)
        if is_new or _CACHES.intersection(Path(_absolute(dst)).parts):
            real(self._to_read(src), dst, **named)
            self._stand_ins.pop(_absolute(src), None)
        elif Path(os.fsdecode(src)).is_file():
            shutil.copyfile(src, dst)  # which opens both by the stand-in of `open`

    def _remove(self, real: Any, path: Any, **named: Any) -> None:
        absolute = _absolute(path)
        is_ours = self.is_preparing and absolute in self._new and not named.get("dir_fd")
        had_stand_in = self._stand_ins.pop(absolute, None) is not None
        if not had_stand_in and (is_ours or _CACHES.intersection(Path(absolute).parts)):
            real(path, **named)

    def _print_to_files(self, real: Any, *given: Any, **named: Any) -> None:
        if self.is_preparing or named.get("file") not in (None, sys.stdout, sys.stderr):
            real(*given, **named)

    def _log_only_ours(self, real: Any, logger: logging.Logger, record: logging.LogRecord) -> None:
        if self.is_preparing or logger.name.partition(".")[0] == "peer":
            real(logger, record)

    def _untracked(self, real: Any, *given: Any, **named: Any) -> Any:
        self._stack.callback(sys.modules["wandb"].finish)
        return real(*given, **(named | {"mode": "disabled"}))


def _absolute(path: Any) -> str:
    return os.path.abspath(os.fsdecode(path))  # noqa: PTH100 - it must not ask the file system


def _if_possible(real: Any, *given: Any, **named: Any) -> None:
    with suppress(OSError):
        real(*given, **named)


def _unless_it_exists(real: Any, *given: Any, **named: Any) -> None:
    """Many a ServerApp makes a new folder that is named by the second, and here it runs often."""
    with suppress(FileExistsError):
        real(*given, **named)


@contextmanager
def sheltered(*, is_preparing: bool = False, is_silent: bool = True) -> Iterator[Shelter]:
    """Send this thread's writes to a scratch folder for a block.

    The block reads back what it has written. Folders are really made, and nothing is deleted. A run
    of Weights & Biases is disabled. If it `is_silent`, what it prints and logs is dropped. Only one
    thread is in such a block at a time.
    """
    with GLOBAL_RNG, tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        shelter = Shelter(Path(scratch), stack, is_preparing=is_preparing)
        shelter.begin(is_silent=is_silent)
        yield shelter
