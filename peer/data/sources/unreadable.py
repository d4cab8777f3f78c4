"""The error of a Dataset that fails. A device that keeps learning outlives it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from peer.base.user_code import user_code_errors
from peer.errors import UserError


class UnreadableSampleError(UserError):
    """A Dataset fails to give a sample, or gives another one than at its reading."""


@contextmanager
def sample_errors(name: str) -> Iterator[None]:
    """Raise whatever the user's Dataset of this name raises as an `UnreadableSampleError`."""
    failure = f"{name}: cannot read a sample"
    try:
        with user_code_errors(failure):
            yield
    except UserError as error:
        if not error.message.startswith(failure):
            raise
        raise UnreadableSampleError(error.message, error.hint) from error.__cause__
