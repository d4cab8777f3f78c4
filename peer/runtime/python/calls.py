"""Lets a call from Python speak Python: notes are warnings, and messages name arguments."""

from __future__ import annotations

import inspect
import logging
import warnings
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import FrameType

from peer.base.logs import message_of, warn_once
from peer.errors import PanmeshWarning, StateError, UserError
from peer.wording import argument_of, for_python

_OWN_MODULES = ("peer.", "bootstrap.", "simulations.", "contextlib")
_IS_CALL = ContextVar("is a call from Python", default=False)


def is_python_call() -> bool:
    """Tell whether a user's program has asked for the present work, and no command."""
    return _IS_CALL.get()


@contextmanager
def python_call(arguments: Collection[str]) -> Iterator[list[str]]:
    """Run the body of a public function that has these `arguments`; yield its notes so far.

    What `warn_once` says becomes a `PanmeshWarning` at the caller's line, in every call anew. A
    UserError or StateError begins with the argument at fault, and its text ends with its hint.
    `call_progress`, in the module beside this one, shows a bar.
    """
    notes: list[str] = []
    logger = logging.getLogger("peer")
    caller = _calling_frame()
    place = (caller.f_code.co_filename, caller.f_lineno, caller.f_globals.get("__name__", ""))

    def warn(record: logging.LogRecord) -> bool:
        if record.levelno != logging.WARNING:
            return True
        notes.append(for_python(message_of(record), arguments))
        warnings.warn_explicit(notes[-1], PanmeshWarning, *place)
        return logger.hasHandlers()  # without any, logging would print the note a second time

    warn_once.cache_clear()
    logger.addFilter(warn)
    token = _IS_CALL.set(True)
    try:
        yield notes
    except (UserError, StateError) as error:
        if argument := argument_of(error.option or "", arguments):
            if not error.names_option:
                error.message = f"{argument}: " + error.message
                error.names_option = True
            error.option = argument
        error.message = for_python(error.message, arguments)
        error.hint = for_python(error.hint, arguments)
        if isinstance(error.__context__, BaseExceptionGroup):  # IPython would print it as raw text
            error.__context__ = None
        error.args = ("; ".join(filter(None, (error.message, error.hint))),)
        raise
    finally:
        logger.removeFilter(warn)
        _IS_CALL.reset(token)


def _calling_frame() -> FrameType:
    """Return the innermost frame of the user's program."""
    frame = inspect.currentframe()
    assert frame is not None
    while frame.f_back and frame.f_globals.get("__name__", "").startswith(_OWN_MODULES):
        frame = frame.f_back
    return frame
