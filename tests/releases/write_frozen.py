"""Write the archive of a release's federations whose model is partly frozen.

    cp -r tests ../release && cd ../release
    PYTHONPATH=$PWD python tests/releases/write_frozen.py COMMIT-frozen.tar.xz

The code of the release writes every store. Never write an archive again with later code.

    finished/CASE, interrupted/CASE   state directories, the bootstrap node's too
    answers.json                      the classes that each peer's state gives `INPUTS`
"""

import json
import sys
import tempfile
from contextlib import chdir
from pathlib import Path

import numpy as np
from torch import nn

from panmesh import Plan, load_model
from tests.releases.write import pack
from tests.support.bootstrapped import federate, power_cut

MODEL = "tests.releases.write_frozen:partly_frozen"
SETTINGS = {"model": MODEL, "secret": "sixteen bytes or more"}
INPUTS = np.random.default_rng(0).random((40, 1, 8, 8), dtype=np.float32)
CASES = {
    # Rounding on the wire, and IFCA's initial models, changed the frozen values.
    "gossip": {"method": "panm-grad", "network": {"precision": "bfloat16", "linger": 5.0}},
    "cfl": {"method": "cfl", "cfl": {"permute": True}},
    "ifca": {"method": "ifca"},
}


def partly_frozen(_shape, classes):
    base = nn.Linear(64, 12).requires_grad_(requires_grad=False)
    return nn.Sequential(nn.Flatten(), base, nn.ReLU(), nn.Linear(12, classes))


def plan_of(case):
    common = {
        "n": 2, "rounds": 4, "model": "custom", "matching": {"l": 1, "k": 1},
        "partition": {"kind": "rotation", "clusters": 2, "train_per_peer": 60},
        "training": {"batch": 10, "lr": 0.2},
    }  # fmt: skip
    return Plan.model_validate(common | CASES[case])


def main(archive):
    for case in CASES:
        with power_cut(2, Path("interrupted", case)):
            federate(plan_of(case), Path("finished", case), real=True, **SETTINGS)
    states = sorted(Path().glob("*/*/peer-*"))
    answers = {state.as_posix(): load_model(state).predict(INPUTS).tolist() for state in states}
    Path("answers.json").write_text(json.dumps(answers), encoding="utf-8")
    pack(archive, [str(Path.cwd()).encode()])


if __name__ == "__main__":
    target = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        main(target)
