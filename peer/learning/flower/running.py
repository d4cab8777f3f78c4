"""Calls an app's code: without telemetry, and with errors in one line."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from peer.base.flower_app import PROJECT
from peer.base.user_code import user_code_errors, with_place
from peer.errors import UserError, install
from peer.learning.flower import private_names
from peer.wording import flag

OLDEST = (1, 24)
"""The oldest version of Flower that the tests have run with."""


def import_flower() -> None:
    """Import Flower with its telemetry off. Raises UserError if it is missing or too old."""
    os.environ["FLWR_TELEMETRY_ENABLED"] = "0"
    os.environ["FLWR_DISABLE_UPDATE_CHECK"] = "1"
    private_names.turn_telemetry_off()
    try:
        import flwr
    except ImportError:
        raise UserError(
            flag("flower") + " needs flwr, which is not installed", install("flower")
        ) from None
    if tuple(map(int, flwr.__version__.split(".")[:2])) < OLDEST:
        raise UserError(f"flwr {flwr.__version__} is too old", install("flower"))
    private_names.name_the_sender()


@contextmanager
def app_errors(what: str) -> Iterator[None]:
    """Turn whatever the app raises into a UserError that has its file and line."""
    try:
        with user_code_errors(what):
            yield
    except UserError as error:
        cause = error.__cause__
        if cause is None or error.hint:
            raise
        hint = "mend the app, or its " + flag("run_config")
        if isinstance(cause, ImportError):
            hint = f"install what the app's {PROJECT} lists under dependencies"
            if (cause.name or "").startswith("flwr."):
                hint = "install the version of flwr that the app is written for"
        elif isinstance(cause, KeyError):
            hint = "if that is a key of the node config, give " + flag("node_config", "KEY=VALUE")
        raise UserError(with_place(error), hint) from cause
