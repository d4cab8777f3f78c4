"""The addresses at which a peer listens and is dialled, as its settings give them."""

from __future__ import annotations

from peer.errors import UserError
from peer.network.wire.address import WILDCARDS, HostPort, check_ports, parse_address
from peer.settings.values import SettingValues
from peer.wording import flag

_ADVERTISE = (
    "give "
    + flag("advertise", "HOST")
    + ", or "
    + flag("advertise", "auto")
    + ": the one that faces the bootstrap node"
)


def shifted(address: str, number: int) -> str:
    """Return the address of replica `number`, given the first's: each takes two ports. An address
    without a port stays as it is."""
    if address == "auto":
        return address
    host, port = parse_address(address, default_port=0, listening=True)
    if port == 0:
        return address
    return str(HostPort(host, port + 2 * number))


def nothing_to_dial(settings: SettingValues) -> UserError:
    """Return the error of a peer that listens at every address, and advertises none."""
    keyless = settings.federation is None and not settings.insecure
    return UserError(
        flag("listen", settings.listen)
        + " listens at every address of this machine"
        + (": without keys anybody could join and read along," if keyless else ",")
        + " and others need one to dial",
        _ADVERTISE
        + (
            "; and " + flag("federation", "FILE") + ", or say " + flag("insecure", True)
            if keyless
            else ""
        ),
    )


def check_advertised(address: str, replicas: int) -> None:
    """Raise UserError if others cannot dial an advertised address, or those of its replicas."""
    advertised = parse_address(address, default_port=0, listening=True)
    check_ports("advertise", advertised, replicas=replicas)
    if advertised.host in WILDCARDS:
        raise UserError(
            flag("advertise", address) + f": {advertised.host} is no address to dial", _ADVERTISE
        )
