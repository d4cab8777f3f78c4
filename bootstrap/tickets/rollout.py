"""Which module a change of the plan names, from what the devices have told of theirs."""

from __future__ import annotations

from typing import NamedTuple

from bootstrap.registry.device_log import DeviceLog
from bootstrap.tickets.directory import FederationDirectory
from bootstrap.tickets.invitations import with_invitations
from peer.base.condition import Cause
from peer.base.names import name_key, shown
from peer.errors import UserError
from peer.network.wire.devices import DeviceReport, DeviceState
from peer.plan import Plan

_RUNNING = (DeviceState.ALIVE, DeviceState.JOINING)
_NO_MEMBER = (DeviceState.INVITED, DeviceState.EXPIRED, DeviceState.REVOKED)


class Rollout(NamedTuple):
    """The plan's key `module`, and the names of the devices that are `ready` for it, that are
    `waiting` for its code, and that have `untold` modules."""

    module: str
    ready: list[str]
    waiting: list[str]
    untold: list[str]


def members_of(directory: FederationDirectory, served: Plan) -> list[DeviceReport]:
    """Return what the node has stored of its members. Raises UserError or StateError."""
    devices = DeviceLog(served, directory.run)
    devices.load()
    reports = with_invitations(devices, directory.invitations.read().invitations)
    return [report for report in reports if report.state not in _NO_MEMBER]


def rollout_of(members: list[DeviceReport], name: str) -> Rollout:
    """Return the rollout of the module that one device has. Raises UserError."""
    device = next((own for own in members if name_key(own.name) == name_key(name)), None)
    if device is None:
        raise UserError(f"no member is named {shown([name])}", "bootstrap status lists them")
    if device.condition and device.condition.notice(Cause.MODULE_FAILS):
        raise UserError(f"the module of {device.name} fails", "its own log has the error")
    if device.condition and device.condition.notice(Cause.STANDS_IN):
        raise UserError(
            f"{device.name} still trains its new module alone, which shows whether it works",
            "run this again when bootstrap status no longer says so",
        )
    if device.condition is None or device.condition.module is None:
        raise UserError(
            f"{device.name} has not told the bootstrap node of a module of its own",
            "start the node, and that device with the new code; bootstrap status then shows it",
        )
    rollout = Rollout(
        device.condition.module,
        ready=[own.name for own in members if _layers(own) == _layers(device)],
        waiting=[own.name for own in members if _layers(own) not in ("", _layers(device))],
        untold=[own.name for own in members if not _layers(own)],
    )
    if not (rollout.waiting or any(map(_has_other_module, members))):
        raise UserError(
            f"{device.name} has the module that all devices have, as far as the node has heard",
            "wait until bootstrap status shows its new code, or leave out --module-of",
        )
    return rollout


def check_one_module(members: list[DeviceReport]) -> None:
    """Raise UserError if running devices have different modules: the first to start after the
    change would decide for all."""
    running = [own for own in members if own.state in _RUNNING]
    odd = [own for own in running if _has_other_module(own)]
    if odd and (others := [own.name for own in running if _layers(own) != _layers(odd[0])]):
        raise UserError(
            f"{odd[0].name} has another module than {shown(others)}",
            f"give --module-of {odd[0].name} or --module-of {others[0]}, or stop {odd[0].name}",
        )


def lacking_outputs(members: list[DeviceReport]) -> list[str]:
    """Return the names of the devices whose module has no output for a class of theirs."""
    return [
        own.name
        for own in members
        if own.condition and any(notice.needs_outputs for notice in own.condition.notices)
    ]


def _has_other_module(device: DeviceReport) -> bool:
    return bool(device.condition and device.condition.notice(Cause.OTHER_MODULE))


def _layers(device: DeviceReport) -> str:
    """Return the digest in the name of a device's module; "" if it has told none."""
    name = device.condition.module if device.condition else None
    return (name or "").partition("-")[0]
