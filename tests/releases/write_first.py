"""Write the archive of release f270cb2, which knows neither `write.py`'s options nor its modules.

    git worktree add ../release f270cb2
    PYTHONPATH=../release python tests/releases/write_first.py tests/releases/f270cb2.tar.xz

The layout is that of `write.py`, with `sweep/` and `half-sweep/`. The tests resume the stores with
these functions, so they are a program of that release, too. With a second argument `sweep`, only
the sweeps are written: that is `5db6c07-sweep.tar.xz`.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from pathlib import Path
from typing import NamedTuple

import numpy as np
from PIL import Image

from bootstrap.server import BootstrapNode
from peer import Peer, PeerSettings, Plan, export_model


class Case(NamedTuple):
    """A federation: its plan, the data of peer {}, a file to predict, and a model of one's own."""

    plan: str
    data: str | None
    new: str
    model: str | None = None


_TWO = 'n = 2\ndata = "own"\nmatching = {l = 1, k = 1}\n'
_TABLE = "csv:table-{}.csv#label=State"
_NORMED, _LINEAR = "first_release:normed", "first_release:linear"
CASES = {
    "table": Case('n = 3\ndata = "own"\nmatching = {l = 2, k = 1}\n', _TABLE, "new.csv"),
    "gated": Case(_TWO + 'method = "pens"\ndefence.gate = true\n', _TABLE, "new.csv"),
    "private": Case(
        _TWO + "privacy = {noise = 0.3, epsilon = 1e4, repeatable = true}\n", _TABLE, "new.csv"
    ),
    "frame": Case(_TWO + 'method = "panm-loss"\n', "first_release:site_{}", "frame-new.csv"),
    "arrays": Case(_TWO + 'model = "sklearn-sgd"\n', "npz:arrays-{}.npz", "new.npz"),
    "images": Case(_TWO, "images:images-{}", "new.png"),
    "digits": Case(
        'n = 2\nmethod = "fixed"\nmodel = "custom"\nmatching.k = 1\n', None, "8x8.npz", _LINEAR
    ),
    "pinned": Case(
        _TWO + 'model = "custom"\nmodel_digest = "DIGEST"\n', _TABLE, "new.csv", _NORMED
    ),
    "fedavg": Case(_TWO + 'method = "fedavg"\nmodel = "custom"\n', _TABLE, "new.csv", _NORMED),
    "ifca": Case(_TWO + 'method = "ifca"\ncentral.clusters = 2\n', _TABLE, "new.csv"),
    "cfl": Case(
        'n = 4\ndata = "own"\nmethod = "cfl"\ncfl = {patience = 1, permute = true}\n',
        _TABLE,
        "new.csv",
    ),
}
SECRET = "the peers' secret, not the node's"
INTERRUPTED_IN = 4
DEALT = ("plans/dealt.toml", "--data", "csv:table-pooled.csv#label=State")

_COMMON = "rounds = 6\nnetwork.linger = 5.0\ntraining = {batch = 10, lr = 0.02}\n"
_SCENARIO = """name = "small"
plan = {n = 4, rounds = 2, matching = {l = 2, k = 1}}
topology.kind = "ring"
"""
_MODULE = """import pandas as pd
from torch import nn


def normed(shape, classes):
    return nn.Sequential(nn.Linear(shape[0], 8), nn.BatchNorm1d(8), nn.Linear(8, classes))


def linear(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, classes))


def site(index):
    table = pd.read_csv(f"table-{index}.csv", keep_default_na=False)
    return table[["pH", "Temp", "FLOW"]], table["State"].to_numpy(str)


def site_0():
    return site(0)


def site_1():
    return site(1)
"""


def plan_of(case):
    """Return the plan of a case."""
    return Plan.load(Path("plans", f"{case}.toml"))


def settings_of(case, folder, index, address):
    """Return the settings of a peer of a case."""
    own = CASES[case]
    return PeerSettings(
        bootstrap=[address],
        index=index,
        state=folder / f"peer-{index}",
        data=own.data and own.data.format(index),
        model=own.model,
        secret=SECRET,
    )


async def federate(case, folder, on_round=None):
    """Run or resume the peers of a case and their bootstrap node, with states in `folder`."""
    plan = plan_of(case)
    with ThreadPoolExecutor(1) as worker:
        async with (
            BootstrapNode(plan, listen="127.0.0.1:0", state=folder / "bootstrap") as node,
            asyncio.TaskGroup() as group,
        ):
            serving = group.create_task(node.serve())
            settings = [settings_of(case, folder, i, node.address) for i in range(plan.n)]
            peers = [Peer(own, on_round=on_round, worker=worker) for own in settings]
            results = await asyncio.gather(*(group.create_task(own.run()) for own in peers))
            serving.cancel()
    return results


def simulate(*arguments):
    """Run a `simulate` command, which must succeed."""
    subprocess.run([sys.executable, "-m", "simulations", *arguments], check=True)


def compare(out, seeds):
    """Run or resume the comparison in `out`."""
    methods = "local,panm-grad,fedavg"
    simulate("compare", *DEALT, "--methods", methods, "--seeds", seeds, "--out", out)


def sweep(out, seeds):
    """Run or resume the sweep in `out`."""
    simulate("sweep", "small.toml", "--grid", f"plan.seed={seeds}", "--out", out)


def _write_inputs():
    import pandas as pd

    rng = np.random.default_rng(0)
    # Today's rules would sort the columns, drop the index, and take NA for a missing label.
    names = np.array(["NA", "ok", "Worn"])
    for site, rows in {"0": 45, "1": 45, "2": 45, "3": 45, "pooled": 150, "new": 40}.items():
        x = rng.normal(size=(rows, 3)).round(2)
        y = (x.argmax(axis=1) + (site in ("2", "3"))) % 3
        table = pd.DataFrame(x, columns=["pH", "Temp", "FLOW"], index=np.arange(rows) % 2)
        if site == "new":
            table.to_csv("new.csv")
            table.to_csv("frame-new.csv", index=False)
            np.savez("new.npz", x=x)
        else:
            table.assign(State=names[y]).to_csv(f"table-{site}.csv")
            np.savez(f"arrays-{site}.npz", x=x, y=names[y])
    np.savez("8x8.npz", x=rng.integers(0, 17, (40, 1, 8, 8), dtype=np.uint8))
    for site, colour, number in np.ndindex(2, 3, 5):
        # Today's rules would lay transparent pixels on white.
        pixels = rng.integers(0, 60, (4, 5, 4), dtype=np.uint8)
        pixels[..., colour] += 190
        file = Path(f"images-{site}", ("red", "green", "blue")[colour], f"{number}.png")
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(pixels).save(file)
    Image.fromarray(np.full((8, 8, 4), [0, 250, 0, 0], dtype=np.uint8)).save("new.png")
    Path("first_release.py").write_text(_MODULE, encoding="utf-8")
    sys.path.insert(0, "")


def _write_plans():
    import peer
    from peer.learning.build import prepare

    shutil.copytree(Path(peer.__file__).parents[1] / "simulations" / "plans", "plans")
    custom = Plan(n=2, data="own", model="custom")
    learner, _ = prepare(custom, 0, data=_TABLE.format(0), model=_NORMED)
    digest = learner.manifest.digest(learner.initial())
    plans = {name: case.plan for name, case in CASES.items()}
    plans["dealt"] = CASES["table"].plan + "partition.test_per_peer = 10\n"
    for name, text in plans.items():
        text = _COMMON + text.replace("DIGEST", digest)  # noqa: PLW2901
        Path("plans", f"{name}.toml").write_text(text, encoding="utf-8")


def _write_states(case):
    finished, interrupted = Path("finished", case), Path("interrupted", case)

    def copy(_, row):
        if row.t == INTERRUPTED_IN and not interrupted.exists():
            shutil.copytree(finished, interrupted)

    asyncio.run(federate(case, finished, copy))


def _write_all():
    from peer.export import predict_file

    _write_inputs()
    _write_plans()
    Path("exports").mkdir()
    digests = {file.name: Plan.load(file).digest for file in sorted(Path("plans").iterdir())}
    labels = {}
    for case, own in CASES.items():
        _write_states(case)
        export_model(Path("finished", case, "peer-0"), Path("exports", f"{case}.safetensors"))
        for state in sorted(Path().glob(f"*/{case}/peer-*")):
            found = labels[state.as_posix()] = predict_file(state, Path(own.new))
            assert len(set(found)) > 1 or found == ["green"], f"{state} ignores its inputs"
    answers = json.dumps({"digests": digests, "labels": labels})
    Path("answers.json").write_text(answers, encoding="utf-8")
    simulate("run", *DEALT, "--backend", "laboratory", "--out", "run")
    compare("comparison", "0")
    shutil.copytree("comparison", "half-comparison")
    compare("comparison", "0,1")


def main(archive, only_sweep):
    """Write the stores into the working directory, and pack them."""
    if not only_sweep:
        _write_all()
    Path("small.toml").write_text(_SCENARIO, encoding="utf-8")
    sweep("sweep", "0")
    shutil.copytree("sweep", "half-sweep")
    sweep("sweep", "0,1")
    private = [str(text).encode() for text in (sys.prefix, Path.cwd(), "PRIVATE KEY")]
    with tarfile.open(archive, "w:xz") as packed:
        for file in sorted(Path().rglob("*")):
            picture = file.suffix == ".png" and not file.parts[0].startswith(("images", "new"))
            if file.is_dir() or picture or file.suffix in (".svg", ".pdf", ".html", ".pyc", ".gif"):
                continue
            assert not any(text in file.read_bytes() for text in private), file
            entry = tarfile.TarInfo(file.as_posix())
            entry.size, entry.mode = file.stat().st_size, file.stat().st_mode
            with file.open("rb") as source:
                packed.addfile(entry, source)


if __name__ == "__main__":
    target = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        main(target, only_sweep=sys.argv[2:] == ["sweep"])
