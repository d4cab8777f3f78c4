"""The names of the environment variables that panmesh reads, apart from those of settings."""

from __future__ import annotations

from typing import Final

PREFIX: Final = "PANMESH_"
CONFIG: Final = "PANMESH_CONFIG"
"""TOML file with settings of peers, as `peer --config`."""
CACHE: Final = "PANMESH_CACHE"
"""Folder of derived files."""
DATASETS: Final = "PANMESH_DATASETS"
"""Folder in which data sets lie, each in a folder of its name."""
SUPERVISED: Final = "PANMESH_SUPERVISED"
"""1 under a service manager that restarts a command after every failure but exit code 2."""
BOOTSTRAP: Final = tuple(
    f"PANMESH_BOOTSTRAP_{name}"
    for name in (
        "PLAN", "LISTEN", "STATE", "RECLAIM_AFTER", "EXIT_WHEN_DONE", "FEDERATION", "KEY",
        "INSECURE", "OBSERVABLE", "WEB", "WEB_TOKEN_FILE", "IMPORTS", "LOG", "ADVERTISE",
        "RELAY_LIMIT",
    )
)  # fmt: skip
"""Options of the command `bootstrap`."""
