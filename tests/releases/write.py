"""Write the archive of a release: its stores, the data behind them, and its answers.

    git worktree add ../release COMMIT
    PYTHONPATH=../release python tests/releases/write.py tests/releases/COMMIT.tar.xz

The code on PYTHONPATH writes every store. Never write an archive again with later code. The tests
resume the stores with the functions below, so these functions are a program of that release, too.

    finished/CASE, interrupted/CASE   state directories; `cfl` has the coordinator's as well
    exports/                          the models of the finished peers 0
    run/                              a run directory, without pictures
    COMPARISON/, half-COMPARISON/     two seeds, and the first seed alone
    plans/                            plan files
    answers.json                      predictions, and the digests of the plans
"""

from __future__ import annotations

import asyncio
import json
import re
import shutil
import sys
import tarfile
import tempfile
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import numpy as np
from typer.testing import CliRunner

import peer
from bootstrap.server import BootstrapNode
from panmesh import Peer, PeerSettings, Plan, Result, export_model, load_model
from peer.export.model import predict_file
from peer.storage.recorder import OnRound, Recorder
from simulations.cli.main import app
from simulations.running.launcher import free_port


class Case(NamedTuple):
    """A federation: its plan, the data of peer {}, and a file to predict (an npz has its rows)."""

    plan: str
    data: str
    new: str


CASES = {
    "unit": Case("gossip", "csv:unit-{}.csv#label=State", "unit-new.csv"),
    "far": Case("small-steps", "csv:far-{}.csv#label=State", "far-new.csv"),
    "standardised": Case("gossip", "csv:far-{}.csv#label=State&standardise=yes", "far-new.csv"),
    "arrays": Case("gossip", "npz:far-{}.npz#standardise=yes", "far-new.npz"),
    "frame": Case("gossip", "released_frames:site_{}", "frame-new.csv"),
    "cfl": Case("cfl", "csv:swapped-{}.csv#label=State", "frame-new.csv"),
}
PROGRAMS = ("unit", "standardised")
"""The cases that are exported by torch.export, too."""
INTERRUPTED_IN = 4
DEALT = ("plans/dealt.toml", "--data", "csv:far-pooled.csv#label=State&omit=Row&standardise=yes")
"""Without the row counter: a new run leaves identifiers out, and 5db6c07 trained on them."""
COMPARISONS = {
    "comparison": DEALT[-1],
    "with-counter": "csv:far-pooled.csv#label=State&standardise=yes",
    "unscaled": "csv:far-pooled.csv#label=State",
}
"""The data of each comparison."""

_COMMON = 'rounds = 6\ndata = "own"\nnetwork.linger = 5.0\ntraining.batch = 10\n'
_PLANS = {
    "gossip": "n = 2\nmatching = {l = 1, k = 1}\ntraining.lr = 0.002\n",
    "small-steps": 'n = 2\nmethod = "random"\nmatching.k = 1\ntraining.lr = 0.00002\n',
    "cfl": 'n = 4\nmethod = "cfl"\ncfl.patience = 1\n',
    "dealt": "n = 3\nmatching = {l = 2, k = 1}\npartition.test_per_peer = 10\n",
    "private": 'n = 4\nmethod = "random"\nprivacy.noise = 1.0\nclass_names = ["ok", "worn"]\n',
    "defended": 'n = 8\nmethod = "kith"\ndefence.rule = "median"\n',
}
_FRAMES = """import pandas as pd


def site(index):
    table = pd.read_csv(f"unit-{index}.csv")
    return table[["pH", "Temp", "FLOW"]], (table["State"] == "worn").astype(int)


def site_0():
    return site(0)


def site_1():
    return site(1)
"""


def plan_of(case: str) -> Plan:
    """Return the plan of a case."""
    return Plan.load(Path("plans", f"{CASES[case].plan}.toml"))


def inputs_of(case: str) -> np.ndarray:
    """Return the raw rows [m, features] of the file that a case predicts."""
    with np.load(Path(CASES[case].new).with_suffix(".npz")) as arrays:
        return arrays["x"]


async def federate(case: str, folder: Path, on_round: OnRound | None = None) -> list[Result]:
    """Run or resume the peers of a case and their bootstrap node, with states in `folder`."""
    plan, address = plan_of(case), f"127.0.0.1:{free_port()}"
    settings = [
        PeerSettings(
            bootstrap=[address],
            index=i,
            state=folder / f"peer-{i}",
            data=CASES[case].data.format(i),
        )
        for i in range(plan.n)
    ]
    with ThreadPoolExecutor(1) as worker:
        async with (
            BootstrapNode(plan, listen=address, state=folder / "bootstrap") as node,
            asyncio.TaskGroup() as group,
        ):
            serving = group.create_task(node.serve())
            peers = [Peer(own, on_round=on_round, worker=worker) for own in settings]
            results = await asyncio.gather(*(group.create_task(own.run()) for own in peers))
            serving.cancel()
    return results


def simulate(*arguments: str) -> None:
    """Run a `simulate` command, which must succeed."""
    result = CliRunner().invoke(app, arguments, catch_exceptions=False)
    assert result.exit_code == 0, result.output


def compare(out: str, seeds: str) -> None:
    """Run or resume the comparison in `out`, which is named as in `COMPARISONS`."""
    dealt = (*DEALT[:-1], COMPARISONS[Path(out).name])
    if "standardise" not in dealt[-1]:  # larger steps would amplify a processor's rounding
        dealt += ("--set", "training.lr=0.00002")
    simulate("compare", *dealt, "--methods", "local,panm-grad", "--seeds", seeds, "--out", out)


def _write_table(name: str, x: np.ndarray, y: np.ndarray | None) -> None:
    import pandas as pd

    table = pd.DataFrame(x.round(3), columns=["Row", "pH", "Temp", "FLOW"][-x.shape[1] :])
    arrays = {"x": table.to_numpy(np.float32)}
    if y is not None:
        arrays["y"], table["State"] = y.astype(np.int64), np.where(y, "worn", "OK")
    table.to_csv(f"{name}.csv", index=False, float_format="%g")
    np.savez(f"{name}.npz", **arrays)


def _write_inputs(release: Path) -> None:
    rng = np.random.default_rng(0)
    for site, rows in {"0": 30, "1": 30, "2": 30, "3": 30, "pooled": 150, "new": 30}.items():
        x, counter = rng.normal(size=(rows, 3)), np.arange(1, rows + 1)
        y = None if site == "new" else x @ [1.0, -2.0, 0.5] > 0
        _write_table(f"unit-{site}", np.column_stack([counter, 5 * x]), y)
        _write_table(f"far-{site}", np.column_stack([counter, x * [15, 40, 5] + [7, 20, 60]]), y)
        if y is None:
            _write_table("frame-new", x, None)
        else:
            _write_table(f"swapped-{site}", x, y ^ (site in ("2", "3")))
    Path("released_frames.py").write_text(_FRAMES, encoding="utf-8")
    shutil.copytree(release / "simulations" / "plans", "plans")
    for name, text in _PLANS.items():
        Path("plans", f"{name}.toml").write_text(_COMMON + text, encoding="utf-8")


def _write_states(case: str) -> None:
    finished, interrupted = Path("finished", case), Path("interrupted", case)

    record = Recorder.record

    def record_and_copy(recorder: Recorder, t: int, **row: Any) -> None:
        record(recorder, t, **row)
        # What a power cut leaves: a peer has written the row of a round, but not its checkpoint.
        if t == INTERRUPTED_IN and not interrupted.exists():
            shutil.copytree(finished, interrupted)

    with mock.patch.object(Recorder, "record", record_and_copy):
        asyncio.run(federate(case, finished))


def _remove_from_program(file: Path, folders: list[bytes]) -> None:
    """Remove this machine's folders from the stack traces that torch.export stores."""
    with zipfile.ZipFile(file) as program:
        members = {name: program.read(name) for name in program.namelist()}
    with zipfile.ZipFile(file, "w") as program:
        for name, content in members.items():
            program.writestr(name, re.sub(b"|".join(map(re.escape, folders)), b"", content))


def pack(archive: Path, folders: list[bytes]) -> None:
    """Pack the working directory, whose files must hold no key and none of the `folders`."""
    with tarfile.open(archive, "w:xz") as packed:
        for file in sorted(Path().rglob("*")):
            if file.is_dir() or file.suffix in (".png", ".svg", ".pdf", ".html", ".pyc"):
                continue
            content = file.read_bytes()
            assert not any(text in content for text in (*folders, b"PRIVATE KEY")), file
            entry = tarfile.TarInfo(file.as_posix())
            entry.size, entry.mode = len(content), file.stat().st_mode
            with file.open("rb") as source:
                packed.addfile(entry, source)


def main(archive: Path) -> None:
    """Write the stores into the working directory, and pack them."""
    release = Path(peer.__file__).parents[1]
    folders = [str(folder).encode() for folder in (sys.prefix, release, Path.cwd())]
    _write_inputs(release)
    Path("exports").mkdir()
    digests = {file.name: Plan.load(file).digest for file in sorted(Path("plans").iterdir())}
    labels, classes = {}, {}
    for case, files in CASES.items():
        _write_states(case)
        export_model(Path("finished", case, "peer-0"), Path("exports", f"{case}.safetensors"))
        for state in sorted(Path().glob(f"*/{case}/peer-*")):
            labels[state.as_posix()] = predict_file(state, Path(files.new))
            classes[state.as_posix()] = load_model(state).predict(inputs_of(case)).tolist()
            assert len(set(labels[state.as_posix()])) > 1, f"{state} ignores its inputs"
    for case in PROGRAMS:
        export_model(Path("finished", case, "peer-0"), Path("exports", f"{case}.pt2"))
        _remove_from_program(Path("exports", f"{case}.pt2"), folders)
    answers = {"digests": digests, "labels": labels, "classes": classes}
    Path("answers.json").write_text(json.dumps(answers), encoding="utf-8")

    simulate("run", *DEALT, "--backend", "laboratory", "--out", "run")
    for name in COMPARISONS:
        compare(name, "0")
        shutil.copytree(name, f"half-{name}")
        compare(name, "0,1")

    pack(archive, folders)


if __name__ == "__main__":
    target = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        main(target)
