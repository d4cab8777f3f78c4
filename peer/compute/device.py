"""The torch device that --device names."""

from __future__ import annotations

import torch

from peer.errors import UserError


def resolved_device(name: str) -> str:
    """Return a device's name; for auto, cuda where torch finds a GPU, else cpu."""
    return name if name != "auto" else "cuda" if torch.cuda.device_count() else "cpu"


def find_device(name: str) -> torch.device:
    """Return the device of a name, cpu, cuda or auto, ready for products in float32.

    TF32, which torch lets cuDNN's convolutions take by default, is switched off in this process:
    of an operand it keeps ten bits, and no GPU would agree with a CPU any more. Raises UserError
    when there is no such device.
    """
    try:
        device = torch.device(resolved_device(name))
    except RuntimeError:
        raise UserError(f"there is no device {name!r}", "use cpu or cuda") from None
    if device.type not in ("cpu", "cuda"):
        raise UserError(f"the device {name!r} is not supported", "use cpu or cuda")
    if device.type == "cuda" and (device.index or 0) >= torch.cuda.device_count():
        raise UserError(f"the device {name} is not there: torch finds no such GPU", "use cpu")
    if device.type == "cuda":
        torch.backends.cuda.matmul.allow_tf32 = False
        torch.backends.cudnn.allow_tf32 = False
    return device
