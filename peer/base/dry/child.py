"""The process of a dry run. It makes one object, and calls functions on it for its parent."""

from __future__ import annotations

import io
import os
import queue
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, nullcontext, redirect_stdout, suppress
from enum import Enum, auto
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from peer.base.dry.diversion import Diversion
from peer.base.dry.mirror import Mirror
from peer.base.imports import on_import
from peer.base.logs import collected_warnings
from peer.base.pickling import unpickled
from peer.base.user_code import first_line
from peer.errors import UserError
from peer.system import children
from peer.system.children import Connection
from peer.system.linux.landlock import OF_PROCESSES, write_only_in

_CACHE_VARIABLES = ("XDG_CACHE_HOME", "HF_HOME", "HF_HUB_CACHE", "HF_DATASETS_CACHE", "TORCH_HOME")
_ONLY_RELATIVE = (
    "this was a dry run, in which native code can write only to a relative path or one of a config"
)
_DRY_RUN = "IN_PANMESH_DRY_RUN"
"""The variable that has the root of the mirror, within a dry run."""


def is_dry_run() -> bool:
    """Tell whether this process is that of a dry run, or was started by one."""
    return _DRY_RUN in os.environ


class Start(NamedTuple):
    """What the process begins with: its `scratch` folder, the `folders` that it mirrors, of which
    the last one is the working directory, and the parent's `sys.path`."""

    scratch: Path
    folders: Sequence[Path]
    search_path: Sequence[str]


class Request(NamedTuple):
    """A call of `function(object, *arguments)`. It `sees_changes` if the real files may be new."""

    function: Callable[..., Any]
    arguments: tuple[Any, ...]
    sees_changes: bool
    may_print: bool


class Kind(Enum):
    """What a message to the parent holds. Each of the last three ends a call."""

    NEWS = auto()
    PRINTED = auto()
    WARNING = auto()
    RESULT = auto()
    ERROR = auto()
    CANNOT_LOAD = auto()


class Surroundings:
    """What the object of a dry run has around it. `folder` is that of the `DryProcess`."""

    def __init__(self, connection: Connection, start: Start) -> None:
        self._connection = connection
        self._sending = threading.Lock()
        self.folder = start.scratch.parent
        self.mirror = Mirror(start.scratch / "root", start.folders)
        self.mirror.refresh()
        (temporary := start.scratch / "tmp").mkdir()
        os.environ |= dict.fromkeys(("TMPDIR", "TEMP", "TMP"), str(temporary))
        os.environ[_DRY_RUN] = str(self.mirror.root)
        tempfile.tempdir = str(temporary)
        sys.dont_write_bytecode = True
        os.chdir(self.mirror.of(start.folders[-1]))
        sys.path[:] = map(self.place_of, start.search_path)
        sys.path_importer_cache.clear()

        free = [self.folder, *_caches()]
        write_only_in(free)
        self.diversion = Diversion(self.mirror, [*free, OF_PROCESSES])
        self.diversion.begin()
        self._hooks = ExitStack()
        self._hooks.enter_context(on_import("wandb", _disable_tracking))

    def place_of(self, folder: str) -> str:
        """Return where a real folder is here, so that `__file__` leads into the mirror."""
        real = Path(folder)
        return str(self.mirror.of(real)) if self.mirror.has_opened(real) else folder

    def tell(self, news: object) -> None:
        """Let the parent's `on_news` have a value while a call goes on."""
        self.send(Kind.NEWS, news)

    def send(self, kind: Kind, value: object) -> None:
        """Send the parent a message."""
        with self._sending:
            self._connection.send((kind, value))


class _ToParent(io.TextIOBase):
    def __init__(self, surroundings: Surroundings) -> None:
        self._surroundings = surroundings

    def write(self, text: str) -> int:
        self._surroundings.send(Kind.PRINTED, self._surroundings.mirror.as_real(text))
        return len(text)


def _disable_tracking(wandb: Any) -> None:
    """A run of Weights & Biases would be uploaded. Its variable gives way to an argument."""
    os.environ["WANDB_MODE"] = "disabled"
    if (init := getattr(wandb, "init", None)) is not None:
        wandb.init = lambda *given, **named: init(*given, **named | {"mode": "disabled"})


def _caches() -> list[Path]:
    """Return the folders in which libraries keep downloads, which nobody wants to repeat.

    A missing one is made, since native code would not find a first download in the mirror.
    """
    named = [Path(value) for name in _CACHE_VARIABLES if (value := os.getenv(name))]
    needed = [*named, Path("~/.cache"), *([Path("~/.keras")] if find_spec("keras") else [])]
    for folder in needed:
        with suppress(OSError):
            folder.expanduser().mkdir(parents=True, exist_ok=True)
    folders = (folder.expanduser() for folder in (*needed, Path("~/.nv")))
    return [folder.resolve() for folder in folders if folder.is_dir()]


def serve(connection: Connection) -> NoReturn:
    """Answer the parent until it is gone."""
    try:
        make = connection.recv_bytes()
        start: Start = connection.recv()
        requests: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        # It begins before Landlock, which would keep it from removing the scratch folder.
        threading.Thread(target=_listen, args=(connection, requests, start), daemon=True).start()
        surroundings = Surroundings(connection, start)
        try:
            loaded = unpickled(make)
        except Exception as error:
            surroundings.send(Kind.CANNOT_LOAD, first_line(error))
            raise
        hosted = loaded(surroundings)
        while True:
            _answer(unpickled(requests.get()), hosted, surroundings)
    except BaseException:
        sys.excepthook(*sys.exc_info())
        sys.stderr.flush()
    os._exit(1)


def _listen(connection: Connection, requests: queue.SimpleQueue[bytes], start: Start) -> None:
    """Only a thread of its own notices during a long call that the parent has been killed."""
    with suppress(EOFError, OSError):
        while True:
            requests.put(connection.recv_bytes())
    shutil.rmtree(start.scratch.parent, ignore_errors=True)
    children.kill(os.getpid())


def _answer(request: Request, hosted: object, surroundings: Surroundings) -> None:
    if request.sees_changes:
        with surroundings.diversion.paused():
            surroundings.mirror.refresh()
    printing = redirect_stdout(_ToParent(surroundings)) if request.may_print else nullcontext()
    with collected_warnings() as notes, printing:
        try:
            kind, value = Kind.RESULT, request.function(hosted, *request.arguments)
        except (UserError, KeyboardInterrupt) as error:
            if isinstance(error, UserError):
                error.message = surroundings.mirror.as_real(error.message)
                error.hint = surroundings.mirror.as_real(error.hint)
                if isinstance(error.__cause__, PermissionError):
                    error.hint = _ONLY_RELATIVE
                error.args = (error.message,)
            # A pickle drops the cause, which may be of a class that only this process has.
            kind, value = Kind.ERROR, (error, error.__cause__ and first_line(error.__cause__))
    for note in notes:
        surroundings.send(Kind.WARNING, surroundings.mirror.as_real(note))
    surroundings.send(kind, value)


def main() -> NoReturn:
    """Serve the connection whose handle the command line has."""
    serve(children.connection_of(int(sys.argv.pop())))
