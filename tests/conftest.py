"""What all tests start from."""

from __future__ import annotations

import signal

import pytest
from hypothesis import settings

from peer.logs import warn_once

# How long an example takes depends on what else the machine does.
settings.register_profile("panmesh", deadline=None)
settings.load_profile("panmesh")

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell has its background jobs ignore Ctrl-C, and whatever they start: tests send it.
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Let `system` imply `slow`, before -m selects."""
    for item in items:
        if item.get_closest_marker("system"):
            item.add_marker(pytest.mark.slow)


@pytest.fixture(autouse=True)
def _no_warning_was_given():
    warn_once.cache_clear()
