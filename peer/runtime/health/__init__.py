"""How a peer's process is doing, the limits of that process, and whom it tells."""

from typing import Any


def __getattr__(name: str) -> Any:
    """Return `Health`, which releases have here. It needs numpy, which a command's start avoids."""
    if name != "Health":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from peer.runtime.health.vitals import Health

    return Health
