"""Write the archive of a release with groups, adaptive plans, and modules of one's own.

    git worktree add ../release COMMIT
    cp tests/releases/write*.py ../release/tests/releases
    PYTHONPATH=../release python tests/releases/write_groups.py tests/releases/COMMIT-groups.tar.xz

The code on PYTHONPATH writes every store. Never write an archive again with later code. The tests
resume the stores with the functions below, so these functions are a program of that release, too.

    finished/groups         six sites of a table in two groups, under an adaptive plan
    finished/CASE           two sites that train `Net` on loaders, arrays or a folder of images
    interrupted/            the same states after `CUT` rounds
    exports/                each federation's first model as safetensors, and one as a pickle
    answers.json            predictions, groups, and the digests of the plans
"""

import json
import pickle
import shutil
import sys
import tempfile
from contextlib import chdir
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import torch
from PIL import Image
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from peer.storage.state import StateDirectory
from tests.releases.write import pack
from tests.releases.write_sums import make_paths_relative, peer

CASES = ("groups", "loaders", "arrays", "images")
CUT = 2
_COMMON = 'rounds = 3\ndata = "own"\ntraining.batch = 10\nnetwork.quantisation = 0\n'
_MODULE = 'n = 2\nmodel = "custom"\n'
_PLANS = {
    "groups": """n = 6
method = "auto"
share = "sums"
adaptive = true
table.label = "cost"
task.kind = "regression"
final = {sums = true, groups = true}
network.request_timeout = 30
""",
    "loaders": f'{_MODULE}method = "auto"\n',
    "arrays": f'{_MODULE}method = "fedavg"\n',
    "images": f"{_MODULE}matching = {{l = 1, k = 1}}\n",
}


class Net(nn.Sequential):
    def __init__(self):
        super().__init__(nn.Conv2d(1, 2, 3), nn.BatchNorm2d(2), nn.Flatten(), nn.Linear(8, 2))


def table(site, rows=60):
    """Return rows with a long tail and a large offset. Age works the other way at odd sites."""
    rng = np.random.default_rng(site)
    age = rng.normal(50, 10, rows).round()
    smoker = rng.choice(["yes", "no"], rows)
    cost = 50 + (age - 50) * (-1) ** site + 3 * (smoker == "yes") + rng.normal(0, 1, rows)
    columns = {
        "smoker": smoker,
        "marker": rng.lognormal(0, 2, rows).round(2),
        "age": age,
        "meter": 1e9 + rng.normal(0, 5, rows).round(1),
        "cost": cost.round(1),
    }
    return pd.DataFrame(columns)


def _write_inputs():
    for site in range(6):
        table(site).to_csv(f"{site}.csv", index=False)
    table(6, 10).drop(columns="cost").to_csv("new.csv", index=False)
    rng = np.random.default_rng(0)
    labels = np.arange(30) % 2
    for site in ("new", "0", "1"):
        pixels = rng.integers(0, 150, (30, 1, 4, 4), dtype=np.uint8)
        pixels[labels == 1, :, :2] += 100
        np.savez(f"{site}.npz", x=pixels / np.float32(255), y=labels)
    for number, label in enumerate(labels):  # as bitmaps, since `pack` leaves out PNG files
        file = Path("images", ("dark", "light")[label], f"{number}.bmp")
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(pixels[number, 0]).save(file)
    for case, text in _PLANS.items():
        Path(f"{case}.toml").write_text(_COMMON + text, encoding="utf-8")


def data_of(case, site):
    """Return what a program gives as the data of a site."""
    if case == "groups":
        return pd.read_csv(f"{site}.csv")
    with np.load(f"{site}.npz") as arrays:
        x, y = arrays["x"], arrays["y"]
    if case == "arrays":
        return x, y
    parts = zip(torch.tensor(x).split(20), torch.tensor(y).split(20), strict=True)
    return tuple(DataLoader(TensorDataset(*part)) for part in parts)


def learn(case, folder, run=panmesh.run, **settings):
    """Run or resume the federation of a case, with its states in a folder."""
    plan = panmesh.Plan.load(Path(f"{case}.toml"))
    data = "images:images" if case == "images" else [data_of(case, i) for i in range(plan.n)]
    return run(plan, data=data, model=None if case == "groups" else Net, state=folder, **settings)


def answers_of(path):
    """Return what the model of a state, an export or a pickle says."""
    is_table = "groups" in str(path)
    if Path(path).suffix == ".pickle":
        model = pickle.loads(Path(path).read_bytes())
    else:
        model = panmesh.load_model(path, model=None if is_table else Net)
    inputs = pd.read_csv("new.csv") if is_table else data_of("arrays", "new")[0][:10]
    return {
        "plan": model.checkpoint.plan,
        "round": model.checkpoint.t,
        "tensors": sorted(model.arrays),
        "scores": model.scores(inputs).tolist(),
    }


def groups_of(folder):
    """Return the groups that `peer status` reads in the states below a folder."""
    return json.loads(peer("status", "--json", folder))["grouping"]["groups"]


def _write_states(case):
    finished = Path("finished", case)
    interrupted = Path("interrupted", case)
    save = StateDirectory.save

    def save_and_copy(state, checkpoint):
        save(state, checkpoint)
        if checkpoint.t == CUT:
            if not interrupted.exists():  # with the coordinator's state, if there is one
                shutil.copytree(finished, interrupted, ignore=shutil.ignore_patterns(".*", "rep*"))
            copy = interrupted / state.path.name
            shutil.copytree(state.path, copy, ignore=shutil.ignore_patterns(".*"))

    with mock.patch.object(StateDirectory, "save", save_and_copy):
        learn(case, finished)[0].export(f"exports/{case}.safetensors")


def main(archive):
    """Write the stores into the working directory, and pack them."""
    _write_inputs()
    Path("exports").mkdir()
    for case in CASES:
        _write_states(case)
    model = panmesh.load_model("exports/groups.safetensors")
    Path("exports/groups.pickle").write_bytes(pickle.dumps(model))
    make_paths_relative()
    models = [*(file.parent for file in Path().rglob("model.json")), *Path("exports").iterdir()]
    plans = sorted(Path().rglob("plan.toml"))
    answers = {
        "models": {path.as_posix(): answers_of(path) for path in sorted(models)},
        "groups": groups_of("finished/groups"),
        "digests": {file.as_posix(): panmesh.Plan.load(file).digest for file in plans},
    }
    assert len(answers["groups"]) == 2, answers["groups"]
    Path("answers.json").write_text(json.dumps(answers), encoding="utf-8")
    places = (sys.prefix, Path(panmesh.__file__).parent, Path(__file__).parent, Path.cwd())
    pack(archive, [str(folder).encode() for folder in places])


if __name__ == "__main__":
    target = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        main(target)
