"""A peer's restart forgets no limit: which settings its state keeps, and how a start takes them."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from peer.base.logs import warn_once
from peer.errors import StateError
from peer.network.wire.address import parse_address
from peer.runtime.owner.daily_bytes import FILE as DAY_FILE
from peer.settings import PeerSettings
from peer.storage.limits import LIFTED, Limits
from peer.wording import flag

_EVERY_ADDRESS: Final = "::"


class DeviceLimits(Limits):
    """The settings that protect or limit a device, and that no other file of its state keeps.

    `listen` has port 0: the admission keeps the port, and gives way if that is taken.
    """

    daily_bytes: int | None = None
    relay_limit: float | None = None
    listen: str | None = None
    federation: Path | None = None
    mqtt_ca: Path | None = None

    def _in_words(self, name: str) -> str:
        if name == "listen" and self.listen is not None:
            return "the host of " + flag(name, self.listen.removesuffix(":0"))
        return super()._in_words(name)


def with_kept_limits(settings: PeerSettings) -> PeerSettings:
    """Return the settings with the limits that their state keeps, where they give none.

    It writes nothing. Raises UserError or StateError.
    """
    limits = DeviceLimits.stored(settings.state)
    return settings.model_copy(update=_taken(settings, limits))


def keep_limits(settings: PeerSettings) -> PeerSettings:
    """Return what `with_kept_limits` does, log what it takes, and store the limits that are given.

    The caller must hold the state. Raises UserError or StateError.
    """
    limits = DeviceLimits.stored(settings.state).replaced(_given(settings))
    if "daily_bytes" in settings.lifted:
        # First, since a count without a cap shows that the cap was lost.
        _forget_day(settings.state)
    limits.keep(settings.state)
    taken = _taken(settings, limits)
    limits.tell_of(taken)
    if limits.daily_bytes is None and (settings.state / DAY_FILE).exists():
        warn_once(
            "this device had a cap on its bytes, but its state does not know the size, so it runs "
            "without one; give "
            + flag("daily_bytes", "SIZE")
            + " once, or "
            + flag("daily_bytes", LIFTED)
        )
    return settings.model_copy(update=taken)


def _given(settings: PeerSettings) -> dict[str, Any]:
    """Return the limits that the settings give or lift."""
    named = DeviceLimits.model_fields.keys() & settings.model_fields_set
    given = {name: getattr(settings, name) for name in named - {"listen"}}
    given = {name: value for name, value in given.items() if value is not None}
    if "listen" in named and settings.is_invited:
        address = parse_address(settings.listen, listening=True)._replace(port=0)
        given["listen"] = LIFTED if address.host == _EVERY_ADDRESS else str(address)
    return given | dict.fromkeys(settings.lifted, LIFTED)


def _taken(settings: PeerSettings, limits: DeviceLimits) -> dict[str, Any]:
    """Return those of the `limits` that the settings leave open, and that bear on such a start."""
    bears = {
        "daily_bytes": True,
        "relay_limit": settings.relay,
        "listen": settings.is_invited,  # any other peer listens on loopback by default
        "federation": not settings.is_invited,
        "mqtt_ca": settings.mqtt is not None,
    }
    given = _given(settings)
    kept = {name: value for name, value in limits if value is not None}
    return {name: value for name, value in kept.items() if bears[name] and name not in given}


def _forget_day(state: Path) -> None:
    try:
        (state / DAY_FILE).unlink(missing_ok=True)
    except OSError as error:
        raise StateError(f"cannot remove {state / DAY_FILE}: {error.strerror}") from None
