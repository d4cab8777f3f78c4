"""Stands in for the calls by which a script starts Flower, and for its command line.

The first such call ends the script, since what follows it would save or plot results that do not
exist. This is no sandbox: a process that the script starts is not covered.
"""

from __future__ import annotations

import importlib
import logging
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import chdir, contextmanager, suppress
from dataclasses import dataclass, field
from functools import wraps
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NoReturn
from weakref import WeakSet

from peer.base.script_arguments import command_line

_STARTS = {
    "flwr.client": ("start_client", "start_numpy_client"),
    "flwr.server": ("start_server",),
    "flwr.simulation": ("start_simulation", "run_simulation"),
}
_POSITIONAL = ("server_app", "client_app", "num_supernodes")
"""The first arguments of `run_simulation`. The other calls take only keywords."""


@dataclass
class Heard:
    """The `arguments` of a script's calls by their names, and the `options` that it has read."""

    arguments: dict[str, Any] = field(default_factory=dict)
    options: set[str] = field(default_factory=set)


class _Started(BaseException):
    """Ends the script. It is no Exception, so that the script does not catch it."""


_listening: list[tuple[Heard, int, set[threading.Thread]]] = []
"""While a script runs: its calls, its thread's id, and the program's other threads."""
_left_behind: WeakSet[threading.Thread] = WeakSet()
"""Threads that a script has started. They may get to their calls long after it has ended."""
_stand_ins: set[Callable[..., Any]] = set()


@contextmanager
def listening(program: str, options: Mapping[str, Any], *, names_ray: bool) -> Iterator[Heard]:
    """Run the script `program` in the block, up to its first call that would start Flower.

    It has no arguments, but a parser of argparse gets those `options` that it knows, and raises
    UserError. If the script `names_ray`, `ray.init` does nothing.
    """
    for module, names in _STARTS.items():
        for name in names:
            _stand_in(module, name, _note_and_end)
    if names_ray and find_spec("ray") is not None:
        _stand_in("ray", "init", lambda _: None)
    heard = Heard()
    threads = {*threading.enumerate()}
    _listening.append((heard, threading.get_ident(), threads - {threading.current_thread()}))
    try:
        with (
            command_line(program, options, heard.options),
            _surroundings_kept(),
            suppress(_Started),
        ):
            yield heard
    finally:
        _left_behind.update({*threading.enumerate()} - threads)
        _listening.pop()


def _stand_in(module: str, name: str, answer: Callable[[dict[str, Any]], None]) -> None:
    """Let `answer` get the arguments of a script's calls of a function. All others reach it.

    The stand-in stays, since a script's modules and threads may keep it anyway.
    """
    owner = importlib.import_module(module)
    real = getattr(owner, name)
    if real in _stand_ins:
        return

    @wraps(real)
    def stand_in(*given: Any, **named: Any) -> Any:
        thread = threading.current_thread()
        if thread in _left_behind or (_listening and thread not in _listening[-1][2]):
            return answer(dict(zip(_POSITIONAL, given, strict=False)) | named)
        return real(*given, **named)

    _stand_ins.add(stand_in)
    for place in (owner, sys.modules[real.__module__]):
        setattr(place, name, stand_in)


def _note_and_end(arguments: dict[str, Any]) -> NoReturn:
    for heard, thread, _ in _listening[-1:]:
        if threading.current_thread() not in _left_behind:
            heard.arguments |= {key: own for key, own in arguments.items() if own is not None}
        if threading.get_ident() == thread:
            raise _Started
    raise SystemExit  # it ends a thread without a word


@contextmanager
def _surroundings_kept() -> Iterator[None]:
    """Hydra may change the working directory, and would print and file panmesh's log as well."""
    root = logging.getLogger()
    handlers, level = [*root.handlers], root.level
    try:
        with chdir(Path.cwd()):
            yield
    finally:
        root.handlers[:] = handlers
        root.setLevel(level)
