"""What a state keeps of the fits from sums, which end between its checkpoints."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from safetensors import SafetensorError, safe_open

from peer.base.files.atomic import write_atomically
from peer.base.files.formats import STATE
from peer.base.files.tensor_file import Array, tensor_file
from peer.errors import StateError
from peer.storage.checkpoint import checksum

log = logging.getLogger(__name__)

HELD: Final = "sums-common.safetensors"
"""The newest common models, under `common/`. A checkpoint may still have earlier ones."""
PAID: Final = "sums-paid.safetensors"
"""The totals of a private fit that is running."""


def keep_sums(file: Path, plan: str, tensors: Mapping[str, Array]) -> None:
    """Write one of these files for the digest of a `plan`. Raises StateError."""
    metadata = STATE.metadata | {"sha256": checksum(plan, dict(tensors))}
    try:
        write_atomically(file, tensor_file(tensors, metadata))
    except OSError as error:
        raise StateError(f"cannot write {file}: {error.strerror}") from None


def stored_sums(file: Path, plan: str) -> dict[str, Array]:
    """Return the last of `keep_sums`; nothing if it is absent, damaged or of another plan. The
    other members have the same, so the device can go on without it."""
    if not file.exists():
        return {}
    with (
        suppress(OSError, SafetensorError, TypeError, ValueError),
        safe_open(file, framework="numpy") as opened,
    ):
        metadata = opened.metadata() or {}
        STATE.check(metadata, file)
        tensors = {name: opened.get_tensor(name) for name in opened.keys()}  # noqa: SIM118
        if metadata.get("sha256") == checksum(plan, tensors):
            return tensors
    log.warning("%s is damaged or of another plan, and is not used", file)
    return {}
