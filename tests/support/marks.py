"""Which cases of a long test CI runs."""

from __future__ import annotations

from typing import Any

import pytest


def first_in_ci(*cases: str, count: int = 1) -> list[Any]:
    """Return parameters of which the first `count` are marked `system` and the others `slow`."""
    return [
        pytest.param(case, marks=pytest.mark.system if place < count else pytest.mark.slow)
        for place, case in enumerate(cases)
    ]
