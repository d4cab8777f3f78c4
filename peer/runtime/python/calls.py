"""Lets a call from Python speak Python: notes are warnings, and messages name arguments."""

from __future__ import annotations

import inspect
import logging
import re
import warnings
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import partial
from types import FrameType

from peer.base.logs import warn_once
from peer.base.user_code import HELD
from peer.data.sources.spec import LISTS, decoded
from peer.data.tables.rules import FORMS
from peer.errors import PanmeshWarning, StateError, UserError
from peer.wording import argument_of, for_python, options_in

_OWN_MODULES = ("peer.", "bootstrap.", "simulations.", "contextlib")
_RENAMED = {"group": "site"}
_SWITCHES = ("overwrite", "insecure", "dealt", "relay", "observable")
_BOOLEANS = {"yes": "True", "true": "True", "no": "False", "false": "False"}

_WORD = r"""[^\s#&,;()'"]*[^\s#&,;()'".:]"""
_HELD_DATA = re.compile(rf"(?:data: )?{HELD}data_[0-9a-f]+")
_ADVISED_SPEC = re.compile(r"--data '[^']*[#&](standardise=yes)'")
_OPTION = re.compile(rf"(?P<mark>[#&])(?P<name>[a-z_]+)=(?P<value>{_WORD})?")
_SET = re.compile(rf"--set (?P<key>[\w.]+)=(?P<value>{_WORD})")
# What follows a flag is its value only if it cannot be a word of the sentence.
_SIGNS = r"\S*(?:[A-Z0-9]|[:/]\w)|(?:regression|classification|auto|sums)\b|\S+ makes it"
_VALUE = rf"'[^']*'|(?={_SIGNS}){_WORD}"
_FLAG = re.compile(rf"(?<![\w-])--(?P<name>[a-z][a-z-]*)(?: (?P<value>{_VALUE}))?")
_COMMAND = re.compile(r"(?<!-)\b(?:peer|bootstrap|simulate)(?: [a-z]+)?(?: --\S+(?: [^\s,;]+)?)* $")


@contextmanager
def python_call(arguments: Collection[str]) -> Iterator[list[str]]:
    """Run the body of a public function that has these `arguments`; yield its notes so far.

    What `warn_once` says becomes a `PanmeshWarning` at the caller's line, in every call anew. A
    UserError or StateError is put `in_python_terms`, and its text ends with its hint.
    `call_progress`, in the module beside this one, shows a bar.
    """
    notes: list[str] = []
    logger = logging.getLogger("peer")
    caller = _calling_frame()
    place = (caller.f_code.co_filename, caller.f_lineno, caller.f_globals.get("__name__", ""))

    def warn(record: logging.LogRecord) -> bool:
        if record.levelno != logging.WARNING:
            return True
        notes.append(in_python_terms(_message_of(record), arguments))
        warnings.warn_explicit(notes[-1], PanmeshWarning, *place)
        return logger.hasHandlers()  # without any, logging would print the note a second time

    warn_once.cache_clear()
    logger.addFilter(warn)
    try:
        yield notes
    except (UserError, StateError) as error:
        if argument := argument_of(error.option or "", arguments):
            if all(named.name != error.option for named in options_in(error.message)):
                error.message = f"{argument}: " + error.message
            error.option = argument
        error.message = in_python_terms(error.message, arguments)
        error.hint = in_python_terms(error.hint, arguments)
        if isinstance(error.__context__, BaseExceptionGroup):  # IPython would print it as raw text
            error.__context__ = None
        error.args = ("; ".join(filter(None, (error.message, error.hint))),)
        raise
    finally:
        logger.removeFilter(warn)


def in_python_terms(text: str, arguments: Collection[str]) -> str:
    """Return a message in which flags and the options of a spec are written as these `arguments`.

    Examples:
        >>> from peer.runtime.python.calls import in_python_terms
        >>> in_python_terms("add #omit=id|name, or give --task regression", ["omit", "task"])
        "add omit=['id', 'name'], or give task='regression'"
    """
    text = for_python(text, arguments)
    if "standardise" in arguments:
        text = _ADVISED_SPEC.sub(r"#\1", text)
    text = _HELD_DATA.sub("data", text)
    text = text.replace("--import the module", "import the module")
    text = text.replace("--import MODULE adds", "importing a module adds")
    text = text.replace("name it: --model module:function", "give its class, such as model=Net")
    text = _SET.sub(lambda found: f"plan={{{found['key']!r}: {_literal(found['value'])}}}", text)
    text = _OPTION.sub(partial(_option, arguments), text)
    return _FLAG.sub(partial(_flag, arguments), text)


def _option(arguments: Collection[str], found: re.Match[str]) -> str:
    name = _RENAMED.get(found["name"], found["name"])
    if name not in arguments:
        return found[0]
    value = found["value"] or ""
    if value and (name in FORMS or name in LISTS):
        parts = [part if name in FORMS else decoded(part) for part in value.split("|")]
        value = repr(parts if len(parts) > 1 else parts[0])
    elif value:
        value = _literal(decoded(value))
    return f"{', ' if found['mark'] == '&' else ''}{name}={value}"


def _flag(arguments: Collection[str], found: re.Match[str]) -> str:
    name = _RENAMED.get(found["name"], found["name"].replace("-", "_"))
    if name not in arguments or _COMMAND.search(found.string, 0, found.start()):
        return found[0]
    if name in _SWITCHES:
        return f"{name}=True{found.string[found.end('name') : found.end()]}"
    value = found["value"]
    if value is None:
        return f"`{name}`"
    is_quoted = value.startswith("'")
    return f"{name}={value if is_quoted else _literal(value)}"


def _literal(value: str) -> str:
    if re.fullmatch(r"-?\d+(\.\d+)?", value):
        return value
    return _BOOLEANS.get(value, repr(value))


def _message_of(record: logging.LogRecord) -> str:
    """Return a record's text. That of `warn_once` keeps its options, which formatting drops."""
    match record.msg, record.args:
        case "%s", (str(note),):
            return note
    return record.getMessage()


def _calling_frame() -> FrameType:
    """Return the innermost frame of the user's program."""
    frame = inspect.currentframe()
    assert frame is not None
    while frame.f_back and frame.f_globals.get("__name__", "").startswith(_OWN_MODULES):
        frame = frame.f_back
    return frame
