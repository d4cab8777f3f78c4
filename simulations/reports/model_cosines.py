"""Cosines between the final models in `models/` of a run."""

from __future__ import annotations

from pathlib import Path

import numpy as np
from safetensors.numpy import load_file

from peer.storage.run_directory import MODELS
from simulations.reports.curves import Values

MAX_BYTES = 1 << 29
"""Models of more bytes in all are not compared."""


def model_cosines(run: Path) -> tuple[list[int], Values] | None:
    """Return the peers, and the cosines [m, m] of the ways w_i - mean(w) of their final models.

    None for fewer than two models, for too large ones, or if all are equal. [choice] Relative to
    the mean of all, not to w_0 like h: w_0 is not among the files of a run.
    """
    files = sorted((run / MODELS).glob("peer-*.safetensors"))
    if len(files) < 2 or sum(file.stat().st_size for file in files) > MAX_BYTES:
        return None
    models = [load_file(file) for file in files]
    # Personal heads may differ in their names and shapes.
    layouts = [{(k, v.shape) for k, v in own.items() if v.dtype.kind == "f"} for own in models]
    if not (names := sorted(name for name, _ in set.intersection(*layouts))):
        return None
    w = np.stack([np.concatenate([own[name].ravel() for name in names]) for own in models])
    ways = w.astype(np.float64) - w.mean(axis=0, dtype=np.float64)
    norms = np.linalg.norm(ways, axis=1)
    if not norms.all():
        return None
    ways /= norms[:, None]
    return [int(file.stem.removeprefix("peer-")) for file in files], ways @ ways.T
