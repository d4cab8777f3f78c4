"""Errors of a learned model as a Python program gets them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from peer.errors import UserError
from peer.wording import Option, for_program, for_rows

_ARGUMENTS = ("model", "task", "device")


@contextmanager
def in_python_terms() -> Iterator[None]:
    """Let a UserError of the block name the arguments of `load_model`, and no flag or option of a
    file. Its traceback shows its hint."""
    try:
        yield
    except UserError as error:
        error.message = for_program(error.message, _as_argument)
        error.hint = for_program(for_rows(error.hint), _as_call)
        error.args = (error.message,)
        error.__notes__ = [f"hint: {error.hint}"] if error.hint else []
        raise


def _as_argument(named: Option) -> str:
    if named.name not in _ARGUMENTS:
        return named.command
    return f"`{named.name}`" if named.value is None else f'{named.name}="{named.value}"'


def _as_call(named: Option) -> str:
    if named.name in _ARGUMENTS and named.value is not None:
        return f"load_model(..., {_as_argument(named)})"
    return _as_argument(named)
