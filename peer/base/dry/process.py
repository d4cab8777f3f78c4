"""The parent's side of a dry run: it starts the process, calls into it, and cleans up."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from multiprocessing import Pipe
from pathlib import Path
from typing import Any, Generic, TypeVar

from peer.base.dry.child import Kind, Request, Start, Surroundings
from peer.base.dry.mirror import PREFIX
from peer.base.logs import warn_once
from peer.base.names import printable
from peer.base.pickling import pickled
from peer.base.user_code import first_line
from peer.errors import UserError
from peer.system import children
from peer.text.terminal import print_data

Hosted = TypeVar("Hosted")
Result = TypeVar("Result")

_OUTPUT = "output.txt"
_PANMESH = Path(__file__).resolve().parents[3]


class DryProcess(Generic[Hosted]):
    """A process with the object that `make` returns, in a mirror of the `folders` and of the
    working directory. It starts with the first call, and anew after it has ended.

    It is a new Python, since threads, GPUs and the libraries of macOS survive no fork. So `make`
    must pickle. The process may write to its `Surroundings.folder`, which lasts as long as this
    object.
    """

    def __init__(self, make: Callable[[Surroundings], Hosted], folders: Sequence[Path]) -> None:
        self._make = make
        self._folders = [*folders, Path.cwd()]
        self._lock = threading.RLock()
        self._may_be_stale = False
        self._running: list[_Child] = []
        self._folder: list[Path] = []  # it is made at need, since a killed program would leave it
        _all.add(self)
        weakref.finalize(self, _clean_up, os.getpid(), self._running, self._folder)

    def note_changes(self) -> None:
        """Let the next call see the real files as they are then."""
        self._may_be_stale = True

    def call(
        self,
        function: Callable[..., Result],
        *arguments: Any,
        on_news: Callable[[Any], None] = lambda _: None,
        may_print: bool = False,
        meanwhile: Callable[[], object] = lambda: None,
    ) -> Result:
        """Return what `function(object, *arguments)` gives there. All of these must pickle.

        Its warnings are repeated here, and so is its output if it `may_print`. Raises its
        UserError, and also one if the process ends. `meanwhile` is called here while it works.
        """
        with self._lock:
            child = self._running[0] if self._running else self._start()
            request = Request(function, arguments, self._may_be_stale, may_print)
            self._may_be_stale = False
            try:
                child.ask(request)
                meanwhile()
                kind, value = child.answer(on_news)
            except (EOFError, OSError):
                last_words = child.last_words()
                self.stop()
                raise UserError(
                    f"the process of a dry run has ended: {last_words}",
                    "see whether the code ends its process, or lacks memory",
                ) from None
            except BaseException:  # such as Ctrl-C, after which its answer would come too late
                self.stop()
                raise
            if kind is Kind.CANNOT_LOAD:
                self.stop()
                raise _cannot_send(value)
        if kind is Kind.ERROR:
            error, cause = value
            raise error from cause and RuntimeError(cause)
        result: Result = value
        return result

    def stop(self) -> None:
        """End the process, and throw its mirror away."""
        with self._lock:
            while self._running:
                self._running.pop().end()
            if self._folder and not any(self._folder[0].glob("*")):
                shutil.rmtree(self._folder.pop(), ignore_errors=True)

    def stop_if_idle(self) -> None:
        """Do `stop`, unless another thread is in a call."""
        if self._lock.acquire(blocking=False):
            try:
                self.stop()
            finally:
                self._lock.release()

    def _start(self) -> _Child:
        try:
            make = pickled(self._make)
        except Exception as error:  # the user's objects may refuse in any way
            raise _cannot_send(first_line(error)) from None
        if not self._folder:
            self._folder.append(Path(tempfile.mkdtemp(prefix=PREFIX)).resolve())
        scratch = Path(tempfile.mkdtemp(dir=self._folder[0]))
        child = _Child(scratch)
        self._running.append(child)
        self._may_be_stale = False
        search_path = [os.path.realpath(entry) for entry in sys.path]
        with suppress(OSError):  # the first call tells why it has ended
            child.connection.send_bytes(make)
            child.connection.send(Start(scratch, self._folders, search_path))
        return child


_all: weakref.WeakSet[DryProcess[Any]] = weakref.WeakSet()


@contextmanager
def dry_runs_ended() -> Iterator[None]:
    """After a block, end the idle processes, which would else wait for the garbage collector."""
    try:
        yield
    finally:
        for process in [*_all]:
            process.stop_if_idle()


def _cannot_send(cause: str) -> UserError:
    return UserError(
        f"a dry run cannot send your code to a new process: {cause}",
        "put the code into a file, and name that",
    )


class _Child:
    """One process in a session of its own, which a terminal's Ctrl-C does not reach."""

    def __init__(self, scratch: Path) -> None:
        self._scratch = scratch
        self.connection, theirs = Pipe()
        with closing(theirs), (scratch / _OUTPUT).open("wb") as output:
            # It begins in the folder of this very panmesh, which need not be installed.
            self._process = children.start(
                [sys.executable, "-m", "peer.base.dry", str(theirs.fileno())],
                cwd=_PANMESH,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                handles=[theirs.fileno()],
                own_session=True,
            )

    def ask(self, request: Request) -> None:
        """Begin a call."""
        with suppress(OSError):  # it may have said why it cannot begin
            self.connection.send(request)

    def answer(self, on_news: Callable[[Any], None]) -> tuple[Kind, Any]:
        """Return the message that ends a call. Raises EOFError or OSError if the process ends."""
        while True:
            kind, value = self.connection.recv()
            if kind is Kind.NEWS:
                on_news(value)
            elif kind is Kind.PRINTED:
                print_data(value)
            elif kind is Kind.WARNING:
                warn_once(value)
            else:
                return kind, value

    def last_words(self) -> str:
        """Return the last line of its output."""
        with (self._scratch / _OUTPUT).open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - 1000))
            lines = file.read().decode(errors="replace").strip().splitlines()
        return printable(lines[-1], 200) if lines else "it has printed nothing"

    def end(self) -> None:
        """Kill it, with all that it has started."""
        children.kill(self._process.pid)
        self._process.wait()
        self.connection.close()
        shutil.rmtree(self._scratch, ignore_errors=True)


def _clean_up(owner: int, running: list[_Child], folders: list[Path]) -> None:
    if os.getpid() != owner:  # a fork must not end the process of its parent
        return
    for child in running:
        child.end()
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)
