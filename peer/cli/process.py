"""How a panmesh command ends: exit codes, one-line errors, and signals."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

from peer.base.files.environment import SUPERVISED
from peer.base.files.full_disk import says_disk_full
from peer.base.logs import with_usage
from peer.cli.entry_points import is_command
from peer.errors import AloneError, StateError, UserError
from peer.runtime.health.file_limit import allow_open_files
from peer.settings.variables import unread
from peer.storage.run_directory import panmesh_version
from peer.system import event_loop
from peer.system.signals import on_request_to_end, signals_in_loop
from peer.text.terminal import escape_the_unencodable, print

log = logging.getLogger(__name__)

USER_ERROR = 2
LEFT_ALONE = 3
"""A device has ended with a model, but before its last round: the others were gone."""
ERROR, HINT = "error: ", "hint: "
"""How the lines begin in which a command tells of a person's mistake."""
TRY_AGAIN = 75
"""EX_TEMPFAIL: the disk of a supervised command is full, which may pass without a person."""
INTERRUPTED = 130
READER_GONE = 1
"""Whoever read the output has closed it, as `head` does: nobody is left to tell anything."""

CLEAN_UP = 12.0
"""[choice] Seconds from a signal in which a command cleans up; what is on the disk is whole at any
moment."""

_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)
"""What goes wrong with an output, whatever it is."""
_EXHAUSTED = (errno.EMFILE, errno.ENFILE)


def run_command(command: Callable[[], Any]) -> NoReturn:
    """Run a command and exit: 0, 2 after a user's mistake (one line and a hint), 130 after Ctrl-C.

    An unusable file, folder or output is a user's mistake, too.
    """
    if sys.argv[1:] == ["--version"]:
        print(f"panmesh {panmesh_version()}")
        sys.exit(0)
    _allow_any_text()
    try:
        for line in unread(os.environ):
            print(f"warning: {line}", file=sys.stderr)
        try:
            command()
        finally:
            # At the interpreter's end nobody could catch what this raises.
            sys.stdout.flush()
    except AloneError as error:
        _tell(str(error), error.hint)
        sys.exit(LEFT_ALONE)
    except (UserError, StateError) as error:
        _fail(str(error), error.hint)
    except BrokenPipeError:
        _forget_output()
        sys.exit(READER_GONE)
    except OSError as error:
        # Without a name of a file: sockets, processes, our mistakes.
        if error.filename is None and error.errno not in (*_FULL, *_EXHAUSTED):
            raise
        if error.errno in _EXHAUSTED:
            _fail(os.strerror(error.errno), "raise the limit of open files: ulimit -n 4096")
        if error.filename is None:
            _forget_output()
            _fail(f"cannot write: {error.strerror}")
        _fail(f"cannot use {os.fsdecode(error.filename)}: {error.strerror}")
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    sys.exit(0)


def _allow_any_text() -> None:
    """Let names with accents pass under any locale.

    Python fixes the encoding of arguments and of file names when it starts. Where that is ASCII,
    one of our commands starts again in UTF-8 mode; a user's program that calls one does not.
    """
    if is_command() and sys.getfilesystemencoding() == "ascii" and os.getenv("PYTHONUTF8") != "1":
        os.environ["PYTHONUTF8"] = "1"
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606
    escape_the_unencodable()


def end_by_exception() -> None:
    """Let SIGTERM end this process as Ctrl-C does: what it has started and made is then removed."""
    on_request_to_end(lambda: sys.exit(128 + signal.SIGTERM))


def _tell(message: str, hint: str) -> None:
    with suppress(OSError):  # where stderr is full, too, the exit code must say it
        print(f"{ERROR}{message}", file=sys.stderr)
        if hint:
            print(f"{HINT}{with_usage(hint)}", file=sys.stderr)


def _fail(message: str, hint: str = "") -> NoReturn:
    """Tell a person what is wrong, and exit."""
    _tell(message, hint)
    sys.exit(TRY_AGAIN if says_disk_full(message) and os.getenv(SUPERVISED) == "1" else USER_ERROR)


def _forget_output() -> None:
    """Drop unwritten standard output, or the interpreter would write it again at its end."""
    with suppress(OSError):
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, sys.stdout.fileno())
        os.close(nowhere)


def state_kept(state: Path | None) -> str:
    """Return what a node that is stopped leaves in its state directory, and how to go on."""
    if state is None:
        return "nothing was kept, since there is no --state"
    return f"the state stays in {state}; repeat the command to resume"


def end_on_signal(work: Coroutine[Any, Any, object], *, peers: int = 1, kept: str = "") -> None:
    """Run `work`; SIGTERM and SIGINT cancel it, a second one ends the process at once.

    On Windows, Ctrl+Break counts as SIGTERM.

    After SIGTERM the process exits with 0, after Ctrl-C with 130, both as soon as `work` has
    cleaned up, `CLEAN_UP` seconds later at most: a training step that still runs in its thread is
    not waited for. `peers`: how many this process runs. Raises UserError where it may not open
    enough files for them. `kept` is for the last line of the log after a signal.
    """
    try:
        allow_open_files(peers)
    except UserError:
        work.close()
        raise
    received: list[int] = []

    async def supervise() -> None:
        task = asyncio.current_task()
        assert task is not None

        def stop(number: int) -> None:
            if received:
                os._exit(128 + number)
            received.append(number)
            log.info("stopping")
            overdue = threading.Timer(CLEAN_UP, os._exit, [_code(number)])
            overdue.daemon = True
            overdue.start()
            task.cancel()

        with signals_in_loop(stop):
            await work

    try:
        event_loop.run(supervise())
    except asyncio.CancelledError:
        if not received:
            raise
    if received:
        if kept:
            log.info("stopped; %s", kept)
        logging.shutdown()
        sys.stdout.flush()
        os._exit(_code(received[0]))


def _code(number: int) -> int:
    """Return the exit code of a process that has ended because of a signal."""
    return 0 if number == signal.SIGTERM else INTERRUPTED
