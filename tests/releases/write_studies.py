"""Write the archive of a release's simulations, finished and half done.

    git worktree add ../release COMMIT
    cp tests/releases/write*.py ../release/tests/releases
    PYTHONPATH=../release python tests/releases/write_studies.py \
        tests/releases/COMMIT-studies.tar.xz

The code on PYTHONPATH writes every store. Never write an archive again with later code. The tests
resume the stores with the functions below, so these functions are a program of that release, too.

    run/                    a run directory, without pictures
    STUDY/, half-STUDY/     each of `STUDIES` with two seeds, and with the first seed alone
"""

import shutil
import sys
import tempfile
from contextlib import chdir
from pathlib import Path

import numpy as np
import pandas as pd

from tests.releases.write import pack, simulate

PLAN = 'n = 3\nrounds = 4\ndata = "own"\npartition.test_per_peer = 10\nmatching = {l = 2, k = 1}\n'
DEALT = "plan.toml --data csv:table.csv#label=state"
STUDIES = {
    "comparison": f"compare {DEALT} --methods local,panm-grad",
    "module": f"compare {DEALT} --set model=custom --model net:net --methods local,random",
    "sites": "sites table.csv --label state --site plant --methods panm-grad --rounds 4",
}
"""The command of each study, without its seeds and its folder."""
NET = """from torch import nn


def net():
    return nn.Sequential(nn.LazyLinear(8), nn.ReLU(), nn.Linear(8, 2))
"""


def study(name, seeds, out):
    """Run or resume one of `STUDIES`."""
    simulate(*STUDIES[name].split(), "--seeds", seeds, "--out", str(out))


def _write_inputs():
    rng = np.random.default_rng(0)
    table = pd.DataFrame(rng.normal(size=(180, 3)).round(3), columns=["pH", "temp", "flow"])
    table["state"] = np.where(table @ [1.0, -2.0, 0.5] > 0, "worn", "ok")
    table["plant"] = np.tile(["north", "south", "west"], 60)
    table.to_csv("table.csv", index=False)
    Path("plan.toml").write_text(PLAN, encoding="utf-8")
    Path("net.py").write_text(NET, encoding="utf-8")


def main(archive):
    """Write the stores into the working directory, and pack them."""
    _write_inputs()
    simulate("run", *DEALT.split(), "--backend", "laboratory", "--out", "run")
    for name in STUDIES:
        study(name, "0", name)
        shutil.copytree(name, f"half-{name}")
        study(name, "0,1", name)
    pack(archive, [str(folder).encode() for folder in (sys.prefix, Path.cwd())])


if __name__ == "__main__":
    target = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        main(target)
