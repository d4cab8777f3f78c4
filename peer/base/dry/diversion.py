"""Leads this process's paths into its mirror where they are absolute, or pass through a link.

It lets code go on whose writes the kernel would refuse. The functions are replaced before the code
is imported, so it does not matter by which name that calls them.
"""

from __future__ import annotations

import builtins
import errno
import glob
import io
import os
import shutil
import sys
import sysconfig
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from enum import Enum, auto
from functools import partial, wraps
from pathlib import Path
from types import ModuleType
from typing import Any

from peer.base.dry.mirror import Mirror, outside
from peer.base.imports import on_import


class _Use(Enum):
    """What a function does with a path. With an entry, it follows no last link."""

    READS = auto()
    READS_ENTRY = auto()
    WRITES = auto()
    OVERWRITES = auto()
    CHANGES_ENTRY = auto()


_Path = tuple[int, str, _Use]
"""An argument that is a path: its place, its keyword, and its use."""
_READ: list[_Path] = [(0, "path", _Use.READS)]
_READ_ENTRY: list[_Path] = [(0, "path", _Use.READS_ENTRY)]
_WRITTEN: list[_Path] = [(0, "path", _Use.WRITES)]
_ENTRY: list[_Path] = [(0, "path", _Use.CHANGES_ENTRY)]
_TARGET: list[_Path] = [(1, "dst", _Use.CHANGES_ENTRY)]
_MOVED: list[_Path] = [(0, "src", _Use.CHANGES_ENTRY), *_TARGET]
_OF_OS = {
    **dict.fromkeys(("stat", "listdir", "scandir", "access", "statvfs"), _READ),
    **dict.fromkeys(("getxattr", "listxattr"), _READ),
    **dict.fromkeys(("lstat", "readlink"), _READ_ENTRY),
    **dict.fromkeys(("chdir", "chmod", "chown", "setxattr", "truncate", "utime"), _WRITTEN),
    **dict.fromkeys(("mkdir", "remove", "rmdir", "unlink"), _ENTRY),
    **dict.fromkeys(("link", "rename", "replace"), _MOVED),
    "symlink": _TARGET,
}
_OF_LIBRARIES: dict[str, tuple[str, _Path]] = {
    "sqlite3": ("connect", (0, "database", _Use.WRITES)),
    "torch": ("save", (1, "f", _Use.OVERWRITES)),
    "safetensors.torch": ("serialize_file", (1, "filename", _Use.OVERWRITES)),
    "safetensors.numpy": ("serialize_file", (1, "filename", _Use.OVERWRITES)),
}
"""Functions that write without Python's `open`, by their module."""
_AT_THE_SOURCE = ("posix", "nt", "_io")
"""Python's imports go through these, and need no diversion."""


class Diversion:
    """Leads into a `mirror` all paths but those in the `free` folders, and those of devices."""

    def __init__(self, mirror: Mirror, free: Sequence[Path]) -> None:
        self._mirror = mirror
        self._free = free
        self._lock = threading.RLock()
        self._thread = threading.local()
        self._hooks = ExitStack()
        self._diverted: dict[int, Callable[..., Any]] = {}  # by the id of the real function
        installed = {sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")}
        self._libraries = tuple(folder + os.sep for folder in installed)  # until one is written to
        self._above_libraries = {str(own) for folder in installed for own in Path(folder).parents}

    def begin(self) -> None:
        """Replace the functions, for the rest of this process."""
        for name, paths in _OF_OS.items():
            self._divert(os, name, paths)
        # On Windows these do not call the functions above.
        for name in ("exists", "isdir", "isfile"):
            self._divert(os.path, name, _READ)
        for name in ("lexists", "islink"):
            self._divert(os.path, name, _READ_ENTRY)
        self._divert(os, "makedirs", [(0, "name", _Use.WRITES)])
        self._divert(shutil, "copy2", [(0, "src", _Use.READS), (1, "dst", _Use.OVERWRITES)])
        vars(sys.modules.get("_winapi", sys)).pop("CopyFile2", None)
        self._divert(shutil, "rmtree", _ENTRY)
        self._divert(os, "open", _by_flags)
        for owner in (builtins, io):
            self._divert(owner, "open", _by_mode)
        self._replace_in_loaded_modules()
        for module, (name, path) in _OF_LIBRARIES.items():
            divert = partial(self._divert, name=name, paths=[path])
            self._hooks.enter_context(on_import(module, divert))

    def _replace_in_loaded_modules(self) -> None:
        """These may have taken a function under a name of their own."""
        for name, module in [*sys.modules.items()]:
            if type(module) is ModuleType and name not in _AT_THE_SOURCE:
                variables = vars(module)
                for key, value in [*variables.items()]:
                    if id(value) in self._diverted:
                        variables[key] = self._diverted[id(value)]
        # From Python 3.13 on, `Path.glob` takes these functions from a class.
        for kind in (own for own in vars(glob).values() if isinstance(own, type)):
            for key, value in [*vars(kind).items()]:
                if isinstance(value, staticmethod) and id(value.__func__) in self._diverted:
                    setattr(kind, key, staticmethod(self._diverted[id(value.__func__)]))
        if (of_numpy := sys.modules.get("numpy.lib._datasource")) is not None:
            # np.savetxt takes its `open` from this table.
            of_numpy._file_openers._file_openers[None] = builtins.open

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Let this thread see the real paths for a block."""
        was_paused = getattr(self._thread, "is_paused", False)
        with self._lock:
            self._thread.is_paused = True
            try:
                yield
            finally:
                self._thread.is_paused = was_paused

    def _divert(
        self, owner: Any, name: str, paths: list[_Path] | Callable[..., list[_Path]]
    ) -> None:
        if (real := getattr(owner, name, None)) is None:
            return

        @wraps(real)
        def diverted(*given: Any, **named: Any) -> Any:
            is_relative_to_descriptor = any(named[key] for key in named if "dir_fd" in key)
            if is_relative_to_descriptor or getattr(self._thread, "is_paused", False):
                return real(*given, **named)
            arguments = [*given]
            for place, key, use in paths(*given, **named) if callable(paths) else paths:
                if key in named:
                    named[key] = self._led(named[key], use)
                elif place < len(arguments):
                    arguments[place] = self._led(arguments[place], use)
            try:
                return real(*arguments, **named)
            except OSError as error:
                # Version 1 of Landlock moves nothing into another folder, but lets it be copied.
                if error.errno != errno.EXDEV or name not in ("rename", "replace"):
                    raise
                with self.paused():
                    shutil.move(*arguments, **named)
                return None

        # shutil asks these sets what a function can do.
        for abilities in (os.supports_follow_symlinks, os.supports_dir_fd, os.supports_fd):
            if real in abilities:
                abilities.add(diverted)
        self._diverted[id(real)] = diverted
        setattr(owner, name, diverted)

    def _led(self, path: Any, use: _Use) -> Any:
        """Return the path by which a function is to reach what the code has named."""
        if not isinstance(path, str | bytes | os.PathLike):
            return path
        if isinstance(path, str) and self._is_surely_real(path, use):
            return path
        with self.paused():
            named = Path(os.fsdecode(path))
            follows_link = use not in (_Use.READS_ENTRY, _Use.CHANGES_ENTRY) or named.name == ".."
            real = Path(os.path.realpath(named if follows_link else named.parent))
            real = real if follows_link else real / named.name
            if self._mirror.is_stood_in_for(real):  # it is followed, as a link would be
                real = outside(self._mirror.root, real)
                path = os.fsencode(real) if isinstance(path, bytes) else str(real)
            if self._stays(real):
                return path
            if use not in (_Use.READS, _Use.READS_ENTRY):
                if str(real).startswith(self._libraries):
                    self._libraries = ()
                place = self._mirror.writable(real, keeps_content=use is not _Use.OVERWRITES)
            elif any(map(self._mirror.has_opened, self._nearest_folders(real))):
                place = self._mirror.of(real)
                if self._mirror.leads_to(real):
                    return path
            else:
                return path
        return os.fsencode(place) if isinstance(path, bytes) else str(place)

    def _is_surely_real(self, path: str, use: _Use) -> bool:
        """Importing torch looks at the files of libraries many thousand times."""
        if use is _Use.READS_ENTRY and path in self._above_libraries:
            return True
        is_read = use in (_Use.READS, _Use.READS_ENTRY)
        return is_read and path.startswith(self._libraries) and ".." not in path

    @staticmethod
    def _nearest_folders(real: Path) -> list[Path]:
        """Return a path, and the nearest folder above it that really exists."""
        return [real, next((parent for parent in real.parents if parent.is_dir()), real)]

    def _stays(self, real: Path) -> bool:
        is_device = real.exists() and not (real.is_file() or real.is_dir())
        return is_device or real == real.parent or any(map(real.is_relative_to, self._free))


def _by_mode(file: Any = None, mode: str = "r", *_: Any, **named: Any) -> list[_Path]:  # noqa: ARG001
    if named.get("opener") is not None:  # tempfile names a folder, and opens a file in it
        return []
    if "w" in mode:
        return [(0, "file", _Use.OVERWRITES)]
    return [(0, "file", _Use.READS if set(mode).isdisjoint("xa+") else _Use.WRITES)]


def _by_flags(path: Any, flags: int, *_: Any, **__: Any) -> list[_Path]:  # noqa: ARG001
    return _WRITTEN if flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC) else _READ
