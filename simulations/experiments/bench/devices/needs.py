"""Measures devices with a ResNet-18 and with a LoRA, and holds `peer doctor` against them.

A *size* is the bytes of the trained weights. Each figure is that of the device that needs most.
"""

from __future__ import annotations

import math
import re
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from peer.errors import UserError, install
from peer.plan.module_settings import ROUNDS
from peer.system.abilities import has_linux_kernel
from simulations.experiments.bench.devices.fleet import DEVICES, PACE, RESTING_ROUNDS, Fleet, Spent
from simulations.experiments.bench.harness import Row, announce, markdown_table, timed

_DATA: Final = {"resnet": "images", "lora": "texts"}
_UNITS: Final = {"kB": 1e3, "MB": 1e6, "GB": 1e9, "TB": 1e12, "s": 1, "min": 60, "h": 3600}
_PREDICTIONS: Final = 30


def run_devices() -> Iterator[Row]:
    """Yield the row of each model, and then that of a prediction. Raises UserError if the machine
    cannot run them, and FederationError when a device fails."""
    if not has_linux_kernel():
        raise UserError("--devices reads the memory and the writes of processes, as Linux has them")
    if find_spec("peft") is None:
        raise UserError("the LoRA of --devices needs extra packages", install("pretrained"))
    for model in _DATA:
        announce(f"{model}: a plain loop, and {DEVICES} devices")
        yield measured(model, ROUNDS)
    announce("the prediction of an ensemble")
    yield predicted()


def measured(model: str, rounds: int) -> Row:
    """Return what the devices of a model need until their first model of so many `rounds`, and in
    the resting rounds. `estimated` has the shares of that which `peer doctor` has foreseen."""
    code = {"model": model, "data": _DATA[model], "train": "step"}
    flags = [part for flag, name in code.items() for part in (f"--{flag}", f"workloads:{name}")]
    # Not among the temporary files, which may lie in memory and then count as no writes.
    with tempfile.TemporaryDirectory(prefix=".panmesh-bench-", dir=".") as name:
        folder = Path(name).absolute()
        shutil.copy(Path(__file__).with_name("workloads.py"), folder)
        fleet = Fleet(folder, flags, rounds)
        fleet.run("workloads", model)
        plain, size = map(int, (folder / "plain").read_text(encoding="ascii").split())
        with fleet.serving():
            said = fleet.run("peer", "doctor", *fleet.doctor_flags())
            spent = fleet.measured()

    def most(field: str, first: int, last: int) -> float:
        """Return what rounds `first` to `last` have added to a field, in which 0 is the start."""
        series = [[0, *(getattr(own, field) for own in device)] for device in spent]
        return float(max(own[last] - own[max(0, first - 1)] for own in series))

    last = rounds + RESTING_ROUNDS
    a_day = 86_400 / int(PACE.removesuffix("s")) / RESTING_ROUNDS
    found = {
        "memory": most("peak", 0, last),
        "first model": most("sent", 0, rounds),
        "sent a day": a_day * most("sent", rounds + 1, last),
        "written a day": a_day * most("written", rounds + 1, last),
        "time": most("cpu", 2, rounds) * rounds / (rounds - 1),
    }
    return {
        "model": model,
        "size_mb": size / 1e6,
        "plain_mb": plain / 1e6,
        "above_mb": (found["memory"] - plain) / 1e6,
        "written": most("written", 0, last) / last / size,
        "most_written": max(most("written", t, t) for t in range(2, last + 1)) / size,
        "sent": found["first model"] / size,
        "cpu_s": _beside_computing(spent, rounds),
        "estimated": {key: told / found[key] for key, told in _estimates(said).items()},
    }


def _beside_computing(spent: Sequence[Sequence[Spent]], rounds: int) -> float:
    """Return the CPU seconds of an early round outside the user's step and forward passes. The
    first round has the start, and the last one the final steps."""
    ends = [(device[0], device[rounds - 2]) for device in spent]
    seconds = [last.cpu - last.computed - first.cpu + first.computed for first, last in ends]
    return max(seconds) / (rounds - 2)


def _estimates(said: str) -> dict[str, float]:
    """Return the figures that `peer doctor` has printed, in bytes or seconds."""
    figure = r"([\d.]+) (\w+)"
    patterns = {
        "memory": rf"memory: +about {figure}",
        "first model": rf"traffic: +about {figure}",
        "sent a day": rf"then {figure} a day",
        "written a day": rf"with {figure} written",
        "time": rf"time: +about {figure}",
    }
    matches = {key: re.search(pattern, said) for key, pattern in patterns.items()}
    return {key: float(own[1]) * _UNITS[own[2]] for key, own in matches.items() if own}


def predicted() -> Row:
    """Return the `networks` in a blend with a frozen body, and the `ratio` of its best time for one
    image to that of the bare network."""
    import torch

    from peer.learning.blend.blend import shares_of
    from simulations.experiments.bench.devices import workloads
    from simulations.experiments.sites.python.call import simulate_sites

    torch.set_num_threads(1)
    sites = {f"site-{site}": workloads.images_of(site, side=96) for site in range(3)}
    result = simulate_sites(sites, model=workloads.head, methods="auto", rounds=4)
    counts = {own: len(shares_of(own.checkpoint.local)) or 1 for own in result.models.values()}
    model = max(counts, key=counts.__getitem__)
    x = torch.randn(1, 3, 96, 96)
    network = workloads.head().eval()
    blend = bare = math.inf
    for _ in range(_PREDICTIONS):
        blend = min(blend, timed(partial(model.predict, x)))
        with torch.no_grad():
            bare = min(bare, timed(partial(network, x)))
    return {"networks": counts[model], "ratio": blend / bare}


def devices_text(rows: Sequence[Row]) -> str:
    """Return the rows of `run_devices` as a Markdown table and some sentences."""
    *fleets, prediction = rows
    table = markdown_table(
        "| model | size, MB | plain loop, MB | peak above it, MB | sizes written a round "
        "| in one round at most | sizes sent until the first model | other CPU a round, s |",
        "| {model} | {size_mb:.1f} | {plain_mb:.0f} | {above_mb:.0f} | {written:.2f} "
        "| {most_written:.2f} | {sent:.2f} | {cpu_s:.2f} |",
        fleets,
    )
    lines = [
        f"peer doctor's estimates for {row['model']}, as shares of the measurements: "
        + ", ".join(f"{key} {share:.2f}" for key, share in row["estimated"].items())
        for row in fleets
        if row["estimated"]
    ]
    lines.append(
        f"An ensemble of {prediction['networks']} networks with a frozen body takes "
        f"{prediction['ratio']:.2f} times as long as one network."
    )
    return "\n".join([table, "", *lines])
