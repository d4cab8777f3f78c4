"""Connects to a Ray cluster, or starts one here that tells nobody of itself."""

from __future__ import annotations

import importlib.util
import logging
import os
import secrets
import socket
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from peer.base.user_code import first_line
from peer.errors import UserError, install

LOOK_SECONDS = 5.0
CLUSTER_FILE = "ray_bootstrap_config.yaml"
"""Unless its home has this file, a head asks the clouds' metadata addresses, with statistics off,
too. Ray has no switch for that."""
HEAD_COMMANDS = (
    f"test -e ~/{CLUSTER_FILE} || echo '{{}}' > ~/{CLUSTER_FILE}",
    "ray get-auth-token --generate > /dev/null",
    "RAY_USAGE_STATS_REPORT_URL= ray start --head --disable-usage-stats",
)
"""What starts a head, as the manual has it."""
_OWN_TOKEN = secrets.token_hex(32)
"""For a user who has none. Ray keeps a process's first token, so all its clusters need the same."""


@contextmanager
def quiet_variables() -> Iterator[dict[str, str]]:
    """Yield the variables under which a head asks no metadata address and reports nothing.

    Its home is a temporary one, since Ray Tune gives `CLUSTER_FILE` a meaning. Links
    lead to all that the user's home has, such as Ray's token, packages and caches.
    """
    with tempfile.TemporaryDirectory(prefix="panmesh-home-") as home:
        Path(home, CLUSTER_FILE).write_text("{}\n", encoding="utf-8")
        for entry in Path.home().glob("*"):
            if entry.name != CLUSTER_FILE:
                Path(home, entry.name).symlink_to(entry)
        # With an address to report to, a head reports that its statistics are off.
        silent = {"RAY_USAGE_STATS_ENABLED": "0", "RAY_USAGE_STATS_REPORT_URL": ""}
        token = {} if _has_token() else {"RAY_AUTH_TOKEN": _OWN_TOKEN}
        yield {"HOME": home, **silent, **token}


def _has_token() -> bool:
    is_named = any(map(os.environ.get, ("RAY_AUTH_TOKEN", "RAY_AUTH_TOKEN_PATH")))
    return is_named or (Path.home() / ".ray/auth_token").is_file()


@contextmanager
def connected(ray: Any, address: str, environment: Mapping[str, Any]) -> Iterator[None]:
    """Connect to the cluster at a `RayOptions.address` for a block. Raises UserError."""
    named = os.environ.get("RAY_ADDRESS", "") if address == "auto" else address
    if named.startswith("ray://") and importlib.util.find_spec("grpc") is None:
        raise UserError(f"{named} needs Ray's client, which is not installed", install("ray"))
    # The first failure is reported. Ray would print those of the other runs, with tracebacks.
    os.environ.setdefault("RAY_IGNORE_UNHANDLED_ERRORS", "1")
    may_start = named in ("", "local")
    with ExitStack() as stack:
        variables = stack.enter_context(quiet_variables()) if may_start else {}
        stack.callback(ray.shutdown)
        try:
            if not may_start and named != "auto":
                _look(named)
            with patch.dict(os.environ, variables):
                ray.init(
                    named or None, include_dashboard=False if may_start else None,
                    log_to_driver=False, logging_level=logging.ERROR, configure_logging=False,
                    runtime_env=environment,
                )  # fmt: skip
        except (OSError, ValueError, RuntimeError, ray.exceptions.RayError) as error:
            raise _refusal(named or address, error) from None
        yield


def _look(address: str) -> None:
    """Raise OSError or ValueError unless something listens there: Ray itself tries for minutes."""
    if address.startswith("ray://") and address.count(":") == 1:
        address += ":10001"  # the default of Ray's client
    host, _, port = address.removeprefix("ray://").rpartition(":")
    socket.create_connection((host.strip("[]"), int(port)), timeout=LOOK_SECONDS).close()


def _refusal(address: str, error: Exception) -> UserError:
    if type(error).__name__ == "AuthenticationError":  # not every supported Ray has the class
        return UserError(
            f"the token for the Ray cluster at {address} is missing or wrong",
            "copy ~/.ray/auth_token from its head; if it has none, set RAY_AUTH_MODE=disabled",
        )
    return UserError(
        f"no Ray cluster answers at {address}: {first_line(error)}",
        f"leave out the address, or start a head: {'; '.join(HEAD_COMMANDS)}",
    )
