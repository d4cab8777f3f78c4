"""The peers' settings under docker-compose.yml. One that could have no effect there is refused."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from peer.base.files.environment import CACHE, CONFIG, DATASETS, PREFIX
from peer.errors import UserError
from peer.settings import PeerSettings

_REFUSED_FOR: Final = {
    "the peers join the node beside them, without tickets": (
        "BOOTSTRAP", "PEER", "TICKET", "TICKET_FILE", "NAME", "RELAY", "RELAY_LIMIT",
        "BOOTSTRAP_ADVERTISE", "BOOTSTRAP_RELAY_LIMIT",
    ),
    "each container has its own address": ("LISTEN", "ADVERTISE", "BOOTSTRAP_LISTEN"),
    "each container has its own folder in a volume": ("STATE", "BOOTSTRAP_STATE"),
    "setup makes the keys": ("FEDERATION", "BOOTSTRAP_FEDERATION", "BOOTSTRAP_KEY"),
    "PLAN names the plan": ("PLAN", "BOOTSTRAP_PLAN"),
    "--scale makes the peers, and the node numbers them": ("INDEX", "REPLICAS"),
    "the node always ends with its peers": ("BOOTSTRAP_EXIT_WHEN_DONE",),
    "--profile web shows the page at PAGE_PORT": ("BOOTSTRAP_WEB", "BOOTSTRAP_WEB_TOKEN_FILE"),
}  # fmt: skip
REFUSED: Final = {PREFIX + name: why for why, names in _REFUSED_FOR.items() for name in names}
"""The variables that docker-compose.yml overrules, each with the reason."""
_WRITABLE: Final = ("/state", "/tmp")  # noqa: S108 - each container has its own /tmp


def peer_settings() -> PeerSettings:
    """Return the settings that each peer will have. Raises UserError."""
    config = os.getenv(CONFIG)
    return PeerSettings.gather(config=Path(config) if config else None)


def check_settings(settings: PeerSettings) -> None:
    """Raise UserError for a setting that would be lost, or whose path is one of the host."""
    for variable, reason in REFUSED.items():
        if os.getenv(variable):
            raise UserError(f"{variable} has no effect in Compose: {reason}", f"unset {variable}")
    for name in sorted(settings.model_fields_set):
        if (variable := PREFIX + name.upper()) in REFUSED:
            raise UserError(
                f"the setting {name} has no effect in Compose: {REFUSED[variable]}",
                f"take it out of {os.getenv(CONFIG)}",
            )
    if settings.flower is not None and not os.getenv("FOLDER"):
        raise UserError(
            "the containers see only FOLDER, and PANMESH_FLOWER is set without it",
            "give the app's folder as FOLDER=./my-app, and PANMESH_FLOWER=.",
        )
    if settings.flower is None and (settings.run_config or settings.node_config):
        raise UserError("a run config or a node config is for a Flower app", "set PANMESH_FLOWER")
    if (datasets := os.getenv(DATASETS)) and not Path(datasets).is_dir():
        raise UserError(
            f"the containers have no folder {datasets}, which {DATASETS} names",
            f"give a path within FOLDER, or unset {DATASETS}",
        )
    cache = Path(os.getenv(CACHE) or _WRITABLE[0])
    if not (any(map(cache.is_relative_to, _WRITABLE)) or os.access(cache, os.W_OK)):
        raise UserError(
            f"the containers cannot write to {cache}, which {CACHE} names",
            f"give a path below /state, or unset {CACHE}",
        )
