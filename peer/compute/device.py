"""The torch device that --device names."""

from __future__ import annotations

import torch

from peer.errors import UserError

CPU = torch.device("cpu")
_KNOWN = "use cpu, cuda or mps"


def resolved_device(name: str) -> str:
    """Return a device's name; for auto, cuda where torch can use a GPU, else cpu."""
    return name if name != "auto" else "cuda" if torch.cuda.is_available() else "cpu"


def find_device(name: str) -> torch.device:
    """Return the device of a name: cpu, cuda, mps or auto. Raises UserError if there is none."""
    try:
        device = torch.device(resolved_device(name))
    except RuntimeError:
        raise UserError(f"there is no device {name!r}", _KNOWN, option="device") from None
    if device.type not in ("cpu", "cuda", "mps"):
        raise UserError(f"the device {name!r} is not supported", _KNOWN, option="device")
    if device.type == "cuda":
        _check_gpu(device)
    if device.type == "mps" and not torch.backends.mps.is_available():
        raise UserError(
            "the device mps is not there: torch finds no GPU of Apple's", "use cpu", option="device"
        )
    return device


def idle_gpu() -> str | None:
    """Return the name of a GPU that torch could use on this machine, if there is one."""
    if torch.cuda.is_available():
        return "cuda"
    return "mps" if torch.backends.mps.is_available() else None


def _check_gpu(device: torch.device) -> None:
    """Raise UserError, with the reason, unless torch can use this GPU."""
    # The count also has the cards whose driver is too old.
    is_counted = (device.index or 0) < torch.cuda.device_count()
    if is_counted and torch.cuda.is_available():
        return
    reason = "torch finds no such GPU"
    hint = "use cpu"
    if is_counted:
        reason = "CUDA cannot use the GPU, whose driver may be too old for this torch"
        hint += ", or update the driver"
    elif not torch.backends.cuda.is_built():  # type: ignore[no-untyped-call]
        reason = "this torch was built without CUDA"
        hint += ", or install torch's build for CUDA"
    raise UserError(f"the device {device} is not there: {reason}", hint, option="device")
