"""The small files of a device's state. `checkpoints` tells which release wrote which version."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from peer.base.logs import warn_once
from peer.migrate import cards, specs

OBSOLETE: Final = ("origin.json", "omitted.json")
"""Up to release 0.8.0, the first made commands answer for a state of 0.4.0 as that release did, and
the second served a warning."""


def remembered_peers(content: Any) -> Any:
    """Return the JSON of `peers.json` in today's format. Before version 3, it was the bare list."""
    return {"peers": content} if isinstance(content, list) else content


def card_copy(fields: dict[str, Any]) -> dict[str, Any]:
    """Return the JSON of `model-copy.json` in today's format."""
    card = fields.get("card")
    return fields | {"card": cards.converted(card)} if isinstance(card, dict) else fields


def with_spec(fields: dict[str, Any]) -> dict[str, Any]:
    """Return the JSON of `data.json` or `table.json` in today's format."""
    spec = fields.get("data")
    return fields | {"data": specs.converted(spec)} if isinstance(spec, str) else fields


def settings(table: dict[str, Any], file: Path) -> dict[str, Any]:
    """Return the keys of a device's configuration in today's format.

    Up to release 0.8.0, `share_frozen` let a new device send its frozen tensors, too.
    """
    if "share_frozen" in table:
        warn_once(f"{file}: share_frozen is ignored, since a stored model says that itself")
    return {key: value for key, value in table.items() if key != "share_frozen"}


def rows_of_table(folder: Path) -> int:
    """Return about how many rows the model in a folder was last made of; 0 if nothing tells.

    Up to release 0.4.0, a state did not note the size of its table. The split also remembers rows
    that are long gone, so the last verdict says what share is left.
    """
    # These load numpy, without which the settings are read.
    from safetensors import SafetensorError

    from peer.base.files.tensor_file import opened_tensors

    try:
        with opened_tensors(folder / "split.safetensors") as split:
            train, test = (len(split.get_tensor(side)) for side in ("train", "test"))
    except (OSError, SafetensorError):
        return 0
    tested = _rows_of_last_verdict(folder)
    share = min(1, tested / test) if tested is not None and test else 1
    return round(share * (train + test))


def _rows_of_last_verdict(folder: Path) -> int | None:
    with suppress(OSError):
        for line in reversed((folder / "metrics.jsonl").read_bytes().splitlines()):
            with suppress(ValueError, KeyError, TypeError):  # torn, or without a verdict
                return int(json.loads(line)["verdict"]["rows"])
    return None


def unregistered_neighbours(state: Path) -> list[Path]:
    """Return the other invited states in a state's folder.

    Release 0.5.0 kept no register of the spare copies for data without a path, so only the path of
    a state leads to its copy.
    """
    try:
        others = sorted(other for other in state.parent.iterdir() if other != state)
    except OSError:
        return []
    return [other for other in others if os.access(other / "admission.json", os.F_OK)]
