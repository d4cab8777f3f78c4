"""Write the archive of a release that runs a user's code as it was written.

    git worktree add ../release COMMIT
    cp tests/releases/{write*,users_code}.py ../release/tests/releases
    PYTHONPATH=../release python tests/releases/write_own_code.py tests/releases/COMMIT-code.tar.xz

The code on PYTHONPATH writes every store. Never write an archive again with later code. The tests
resume the stores with the functions below, so these functions are a program of that release, too.

    finished/CASE       two sites that train a module of `CASES`, or the Flower app
    interrupted/CASE    the same states after `CUT` rounds
    exports/            each federation's first model, and further forms for `DEPLOYED`
    answers.json        what the models and programs answer, and the digests of the plans
"""

import json
import pickle
import pkgutil
import shutil
import sys
import tempfile
from contextlib import chdir
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import numpy as np
import torch

import panmesh
from peer.storage.state import StateDirectory
from tests.releases.users_code import samples, write_code
from tests.releases.write import _remove_from_program, pack
from tests.releases.write_sums import make_paths_relative, peer


class Case(NamedTuple):
    """A federation: its kind of `samples`, the import paths of its code, and its method."""

    data: str
    model: str
    method: str
    train: str | None = None


CASES = {
    "step": Case("signals", "released_modules:Net", "panm-grad", "released_modules:step"),
    "lightning": Case("signals", "released_lightning:Lit", "fedavg"),
    "dividing": Case("bytes", "released_modules:Dividing", "auto"),
    "centring": Case("bytes", "released_modules:Centring", "panm-grad"),
    "converted": Case("bytes", "released_modules:Net", "panm-grad"),
    "price": Case("prices", "released_modules:Price", "auto"),
    "hooked": Case("prices", "released_modules:PriceWithoutBias", "panm-grad"),
}
"""The module of "converted" fails on bytes, and that of "hooked" cannot hold the label's scale."""
FLOWER = "flower"
DEPLOYED = ("dividing", "price")
"""The cases that are also exported by torch.export, as a single network, and as a pickle."""
ROUNDS = 4
CUT = 2


def _plan_text(case):
    # Without quantisation, whose rounding would amplify that of another processor.
    text = f"n = 2\nrounds = {ROUNDS}\nnetwork.quantisation = 0\n"
    if case == FLOWER:
        return f'{text}model = "flower"\nmatching = {{l = 1, k = 1}}\n'
    own = CASES[case]
    text += f'data = "own"\nmodel = "custom"\ntailored = true\nmethod = "{own.method}"\n'
    text += 'training = {batch = 10, optimiser = "adamw", lr = 0.02}\n'
    if own.method == "panm-grad":
        text += "matching = {l = 1, k = 1}\n"
    if own.data == "prices":
        text += 'task.kind = "regression"\n'
    return text


def learn(case, folder, run=panmesh.run, **settings):
    """Run or resume the federation of a case, with its states in a folder."""
    plan = panmesh.Plan.load(Path(f"{case}.toml"))
    if case == FLOWER:
        return run(plan, flower="app", run_config={"lr": 2.0}, state=folder, **settings)
    own = CASES[case]
    data = [samples(own.data, site) for site in range(plan.n)]
    return run(plan, data=data, model=own.model, train=own.train, state=folder, **settings)


def model_of(case, path):
    """Return the model of a state, an export or a pickle."""
    if Path(path).suffix == ".pickle":
        return pickle.loads(Path(path).read_bytes())
    return panmesh.load_model(path, model=pkgutil.resolve_name(CASES[case].model))


def inputs_of(case):
    """Return new inputs of a case, in the type of its data."""
    return samples(CASES[case].data, 9, 6)[0]


def outputs_of(case, network):
    """Return what a torch module makes of the new inputs, as a list."""
    x = torch.from_numpy(inputs_of(case))
    with torch.no_grad():
        return network(x / 255 if case == "converted" else x).tolist()


def answers_of(case, path):
    """Return what the model of a state, an export or a pickle says."""
    model = model_of(case, path)
    return {
        "plan": model.checkpoint.plan,
        "round": model.checkpoint.t,
        "predict": model.predict(inputs_of(case)).tolist(),
        "scores": model.scores(inputs_of(case)).tolist(),
        "module": outputs_of(case, model.module()),
        "network": outputs_of(case, model.network()),
    }


def write_states(case, learn):
    """Let `learn` run a case, and keep its states after `CUT` rounds, too. Export a model."""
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


def _write_deployed(case, folders):
    state = f"finished/{case}/replica-0"
    peer("export", "--state", state, "--out", f"exports/{case}.pt2")
    _remove_from_program(Path(f"exports/{case}.pt2"), folders)
    peer("export", "--state", state, "--network", "--out", f"exports/{case}-network.safetensors")
    Path(f"exports/{case}.pickle").write_bytes(pickle.dumps(model_of(case, state)))


def _models_of(case):
    states = sorted(Path().glob(f"*/{case}/replica-*"))
    pickles = Path("exports").glob(f"{case}.pickle")
    return [*states, Path(f"exports/{case}.safetensors"), *pickles]


def main(archive):
    """Write the stores into the working directory, and pack them."""
    places = (sys.prefix, Path(panmesh.__file__).parent, Path(__file__).parent, Path.cwd())
    folders = [str(folder).encode() for folder in places]
    write_code()
    Path("exports").mkdir()
    for case in (*CASES, FLOWER):
        Path(f"{case}.toml").write_text(_plan_text(case), encoding="utf-8")
        write_states(case, learn)
    for case in DEPLOYED:
        _write_deployed(case, folders)
    peer("export", "--state", f"finished/{FLOWER}/replica-0", "--out", f"exports/{FLOWER}.npz")
    make_paths_relative()
    models = {case: {str(own): answers_of(case, own) for own in _models_of(case)} for case in CASES}
    for case, by_path in models.items():
        for path, answers in by_path.items():
            assert np.ptp(answers["predict"]) > 0, f"{path} of {case} ignores its inputs"
    plans = sorted(Path().rglob("plan.toml"))
    digests = {file.as_posix(): panmesh.Plan.load(file).digest for file in plans}
    text = json.dumps({"models": models, "digests": digests})
    Path("answers.json").write_text(text, encoding="utf-8")
    pack(archive, folders)


if __name__ == "__main__":
    target = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        sys.path.insert(0, scratch)
        main(target)
