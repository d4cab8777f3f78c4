"""The memory of real peers that train on a large folder of images, against the bytes of its
pixels."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterator
from pathlib import Path

import numpy as np
from PIL import Image

from peer.base.rng import Purpose, generator
from peer.plan import Plan
from peer.plan.catalog import OWN
from simulations.experiments.bench.measured_peer import MEASURED
from simulations.running.launcher import FederationProcesses

SIDE = 224
_KINDS = 100
"""Different images; the others are links to them, and are decoded like any file."""


def measure_images(count: int, models: list[str]) -> Iterator[dict[str, str | float]]:
    """Yield a row for each built-in model, of two peers that each train a round on `count` images.

    A row has `model`, `images`, the larger `peak_mb` (VmHWM, with libraries), and that as a
    `multiple` of the pixels' bytes. Raises FederationError when a peer fails.
    """
    with tempfile.TemporaryDirectory(prefix="panmesh-bench-") as folder:
        _write(Path(folder, "images"), count)
        for model in models:
            keys = {"training": {"epochs": 1, "lr": 0.001}, "final": {"verdict": False}}
            plan = Plan.model_validate(
                {"n": 2, "rounds": 1, "method": "random", "data": OWN, "model": model, **keys}
            )
            with FederationProcesses(
                plan,
                Path(folder, model),
                module="simulations.experiments.bench.measured_peer",
                peer_flags=["--data", f"images:{folder}/images"],
            ) as federation:
                federation.wait(600 + count)
            files = (own.directory / MEASURED for own in federation.peers)
            peak = max(json.loads(file.read_bytes())["peak"] for file in files)
            multiple = peak / (count * 3 * SIDE**2)
            yield {"model": model, "images": count, "peak_mb": peak / 1e6, "multiple": multiple}


def _write(folder: Path, count: int) -> None:
    rng = generator(0, Purpose.PARTITION)
    for number in range(count):
        path = folder / "ab"[number % 2] / f"{number}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        if number < _KINDS:
            pixels = rng.integers(0, 255, (8, 8, 3), dtype=np.uint8)
            Image.fromarray(pixels).resize((SIDE, SIDE)).save(path)
        else:
            path.hardlink_to(path.with_name(f"{number % _KINDS}.jpg"))
