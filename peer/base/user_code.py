"""Imports and calls a person's own code: whatever it raises becomes one line.

Import paths come only from a command line or a local file: a plan cannot carry one.
"""

from __future__ import annotations

import importlib
import inspect
import re
import sys
import sysconfig
import traceback
from asyncio import CancelledError
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, cast

from peer.base.name_clash import refuse_if_hidden
from peer.errors import PanmeshError, StateError, UserError
from peer.system.abilities import can_fork
from peer.wording import flag

HELD = "python-object:"
"""Begins the stored name of an object without an import path, which only its program holds."""
BARE = "()"
"""Ends the path of a model's factory that is called without arguments."""
SHAPED = "(shape, outputs)"
"""Ends the path of a stored model's factory that gets these two arguments if it takes them."""
_TWO_DEVICES = re.compile(r"the same device|torch\.cuda\.\w+Tensor.* should be the same")
"""How torch says that tensors of a GPU have met those of the CPU."""
_ONE_DEVICE = (
    "let your code follow its input's device, as in .to(x.device), or name the one that it uses, "
    "such as " + flag("device", "cuda")
)
_LOST_WORKER = re.compile(r"DataLoader worker .* exited unexpectedly")
_MAIN_GUARD = (
    "each worker of a DataLoader runs your script anew on this system: put the call under "
    'if __name__ == "__main__", or set num_workers=0'
)
_NOT_OWN = {"peer", "bootstrap", "simulations", "panmesh", *sys.stdlib_module_names}


@contextmanager
def user_code_errors(
    what: str, hint: str = "", kind: type[UserError] = UserError
) -> Iterator[None]:
    """Run a person's own code: whatever it raises becomes the `kind` "`what`: first line".

    SystemExit too, which would end the process without a word; Ctrl-C interrupts as ever.
    """
    try:
        yield
    except (PanmeshError, KeyboardInterrupt, CancelledError, GeneratorExit):
        raise
    except BaseException as error:
        if isinstance(error, RuntimeError) and _TWO_DEVICES.search(str(error)):
            hint = _ONE_DEVICE
        if _LOST_WORKER.search(first_line(error)) and not can_fork():
            hint = _MAIN_GUARD
        raise kind(f"{what}: {first_line(error)}", hint) from error


def with_place(error: UserError | StateError) -> str:
    """Return an error's message, with the innermost line of a person's code that has caused it."""
    cause = error.__cause__
    while isinstance(cause, PanmeshError):
        cause = cause.__cause__
    places: list[str] = []
    for frame, line in traceback.walk_tb(cause.__traceback__ if cause else None):
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        file = frame.f_code.co_filename
        # A module may be installed like a library, but then its `forward` is not torch's.
        is_forward = frame.f_code.co_name == "forward" and package != "torch"
        if package not in _NOT_OWN and ("-packages" not in file or (is_forward and not places)):
            places.append(f"{file}, line {line}")
    return f"{error.message} ({places[-1]})" if places else error.message


def is_users_module(module: ModuleType) -> bool:
    """Tell whether a module is neither of Python nor an installed library."""
    if module.__name__.partition(".")[0] in _NOT_OWN:
        return False
    attributes = vars(module)  # a lazy module would import in `getattr`
    places = [*(attributes.get("__path__") or ()), attributes.get("__file__")]
    return any(places) and not any(_is_installed(str(place)) for place in places)


def _is_installed(path: str) -> bool:
    return "-packages" in path or path.startswith(sysconfig.get_path("stdlib"))


def is_of_library(kind: type) -> bool:
    """Tell whether a class is of Python or of an installed library."""
    if kind.__module__ == "__main__":
        return False
    module = sys.modules.get(kind.__module__)
    return module is not None and not is_users_module(module)


def first_line(error: BaseException) -> str:
    """Return the kind of an error and the first line of its text, of 200 characters at most."""
    lines = str(error).strip().splitlines()
    text = lines[0].strip()[:200] if lines else ""
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def import_callable(
    path: str, what: str, is_allowed: Callable[[Any], bool] = callable
) -> Callable[..., Any]:
    """Return the callable that `module:function` names; `what` says what it is for, in messages.

    Raises UserError when the text is not of that form, the module cannot be imported, or it has no
    such callable. `is_allowed` may admit other objects, too.
    """
    check_importable(path, what)
    module_name, _, name = path.partition(":")
    if not module_name or not name.isidentifier():
        raise UserError(f"{what}: {path!r} is not an import path", "write it as module:function")
    module = import_module(module_name, what)
    function = getattr(module, name, None)
    if not (callable(function) or is_allowed(function)):
        state = "has no" if function is None else "has something that cannot be called as"
        raise UserError(f"{what}: module {module_name!r} {state} {name!r}")
    return cast(Callable[..., Any], function)


def import_factory(path: str) -> Callable[..., Any]:
    """Return the factory that a model's path names, which may end in `BARE` or `SHAPED`."""
    return import_callable(path.removesuffix(BARE).removesuffix(SHAPED), "model")


def import_data_function(path: str) -> Callable[[], Any]:
    """Return what calls `module:function`, or `module:function(3)` with that whole number."""
    if call := re.fullmatch(r"(.+)\(([0-9]{1,18})\)", path):
        return partial(import_callable(call[1], "data"), int(call[2]))
    return import_callable(path, "data")


def check_importable(path: str, what: str) -> None:
    """Raise UserError if a stored path names an object that only another program had."""
    is_of_program = path.startswith("__main__:")
    if path.startswith(HELD) or (
        is_of_program and not hasattr(sys.modules["__main__"], path.partition(":")[2])
    ):
        raise UserError(
            f"{what}: it was defined in another Python program",
            "give it again, or put it into a file and name it: " + flag(what, "MODULE:NAME"),
        )


def takes(function: Callable[..., Any], count: int) -> bool:
    """Tell whether a function can be called with so many positional arguments."""
    try:
        inspect.signature(function).bind(*range(count))
    except TypeError:
        return False
    except ValueError:  # it has no signature, so only a call can tell
        pass
    return True


def import_module(name: str, what: str) -> ModuleType:
    """Return the module of that name; `what` says what it is for, in messages.

    The working directory is searched too, as `python -m` does. Raises UserError when it cannot be
    imported.
    """
    here = str(Path.cwd())
    if here not in sys.path:
        sys.path.append(here)
    hint = f"it is looked for in {here} and among the installed packages"
    if name.endswith(".py"):
        hint = "leave out .py; " + hint
    with user_code_errors(f"{what}: cannot import {name!r}", hint):
        module = importlib.import_module(name)
    refuse_if_hidden(name)  # the import succeeds where panmesh has the same name, as with peer.data
    return module
