"""The signals that ask a process to end.

Ctrl-C is SIGINT everywhere. A request by a program is SIGTERM, and on Windows Ctrl+Break.
"""

from __future__ import annotations

import asyncio
import ctypes
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

if sys.platform == "win32":
    _REQUESTS = (signal.SIGTERM, signal.SIGBREAK)
else:
    _REQUESTS = (signal.SIGTERM,)


def on_request_to_end(react: Callable[[], object]) -> None:
    """From now on, call `react` in the main thread when a program asks this process to end."""
    for number in _REQUESTS:
        signal.signal(number, lambda *_: react())


@contextmanager
def signals_in_loop(react: Callable[[int], object]) -> Iterator[None]:
    """During a block, let the running loop call `react` with SIGINT or SIGTERM for each signal."""
    loop = asyncio.get_running_loop()
    with ExitStack() as undo:
        if sys.platform == "win32":
            for number in (signal.SIGINT, *_REQUESTS):
                undo.callback(signal.signal, number, signal.getsignal(number))
            signal.signal(signal.SIGINT, lambda *_: loop.call_soon_threadsafe(react, signal.SIGINT))
            on_request_to_end(lambda: loop.call_soon_threadsafe(react, signal.SIGTERM))
            # Python calls a handler only between two statements, so the loop must wake up.
            woken, waking = map(undo.enter_context, socket.socketpair())
            waking.setblocking(False)
            undo.callback(signal.set_wakeup_fd, signal.set_wakeup_fd(waking.fileno()))
            loop.add_reader(woken, woken.recv, 64)
            undo.callback(loop.remove_reader, woken)
        else:
            for number in (signal.SIGTERM, signal.SIGINT):
                loop.add_signal_handler(number, react, number)
        yield


@contextmanager
def deaf_to_ctrl_c() -> Iterator[None]:
    """Let Ctrl-C pass by the children that the block starts, even while they import."""
    with ExitStack() as undo:
        if sys.platform == "win32":
            ignore_ctrl_c = ctypes.windll.kernel32.SetConsoleCtrlHandler
            ignore_ctrl_c(None, True)
            undo.callback(ignore_ctrl_c, None, False)
        else:
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
            undo.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
        yield
