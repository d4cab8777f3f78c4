"""The environment variables that hold settings, and those that only look like them."""

from __future__ import annotations

import difflib
from collections.abc import Mapping

from peer.base.files.environment import BOOTSTRAP, CACHE, CONFIG, DATASETS, PREFIX, SUPERVISED
from peer.settings.values import SettingValues


def settings_variables() -> tuple[str, ...]:
    """Return the variables that say how one peer or bootstrap node runs."""
    return (CONFIG, *BOOTSTRAP, *(PREFIX + name.upper() for name in SettingValues.model_fields))


def without_settings(environment: Mapping[str, str]) -> dict[str, str]:
    """Return an environment for processes that are told by flags alone how to run."""
    settings = settings_variables()
    return {name: value for name, value in environment.items() if name.upper() not in settings}


def unread(environment: Mapping[str, str]) -> list[str]:
    """Return a line about every variable that looks like panmesh's and that nobody reads."""
    mine = sorted(name for name in environment if name.upper().startswith(PREFIX))
    if not mine:
        return []
    of_settings = settings_variables()
    known = (CACHE, DATASETS, SUPERVISED, *of_settings)
    lines = []
    for name in mine:
        if name.upper() in of_settings or name in known:
            continue
        near = difflib.get_close_matches(name.upper(), known, 1, cutoff=0.8)
        lines.append(f"nobody reads {name}" + (f"; is it {near[0]}?" if near else ""))
    return lines
