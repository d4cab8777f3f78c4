"""Write the archive of a release in which the user's measure decides, and algorithms are classes.

    git worktree add ../release COMMIT
    cp tests/releases/{write*,users_code}.py ../release/tests/releases
    PYTHONPATH=../release python tests/releases/write_measured.py \
        tests/releases/COMMIT-measured.tar.xz

The code on PYTHONPATH writes every store. Never write an archive again with later code. The tests
resume the stores with the functions below, so these functions are a program of that release, too.

    finished/CASE       two sites that train a module of `CASES`, or the Flower app
    interrupted/CASE    the same states after `CUT` rounds
    exports/            each federation's first model
    answers.json        what the models answer, the verdicts, and the digests of the plans
"""

import json
import pkgutil
import runpy
import sys
import tempfile
from contextlib import chdir
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch

import panmesh
from tests.releases.users_code import loaders, samples, write_code
from tests.releases.write import pack
from tests.releases.write_own_code import ROUNDS, write_states
from tests.releases.write_sums import make_paths_relative, peer
from tests.releases.write_tickets import verdicts_of

_SCALED = "released_measured:Scaled"
_STEP = "released_measured:step"
_EVALUATE = "released_measured:evaluate"


class Case(NamedTuple):
    """A federation: its method, and the import paths of its code."""

    method: str
    model: str
    train: str | None = _STEP
    evaluate: str | None = _EVALUATE
    has_validation: bool = True


CASES = {
    "measured": Case("auto", _SCALED),
    "guessed": Case("fedavg", _SCALED, evaluate=None, has_validation=False),
    "shelved": Case("fedavg", "released_measured:Large", has_validation=False),
    "algorithm": Case("released-momentum", _SCALED),
    "validated": Case("auto", "released_validated:Validated", train=None, evaluate=None),
}
"""Only "guessed" lacks a measure: that of "validated" is its `validation_step`."""
FLOWER = "personal"
"""The app keeps an array in `context.state`, and each device trains a model alone, too."""
JUDGED = ("measured", "validated", FLOWER)
"""The federations with a verdict."""


def register_algorithm():
    """Register the user's algorithm, without which its plan cannot be read."""
    runpy.run_path("released_algorithm.py")


def _plan_text(case):
    # Without quantisation, whose rounding would amplify that of another processor.
    text = f'n = 2\nrounds = {ROUNDS}\ndata = "own"\nnetwork.quantisation = 0\n'
    if case == FLOWER:
        return f'{text}model = "flower"\nmethod = "auto"\n'
    text += f'model = "custom"\nmethod = "{CASES[case].method}"\n'
    if CASES[case].method == "auto":
        text += "tailored = true\n"
    if case != "guessed":
        text += 'task = {metric = "surprise", direction = "min"}\n'
    return text


def learn(case, folder, run=panmesh.run, **settings):
    """Run or resume the federation of a case, with its states in a folder."""
    plan = panmesh.Plan.load(Path(f"{case}.toml"))
    if case == FLOWER:
        return run(plan, flower=FLOWER, state=folder, **settings)
    code = CASES[case]
    data = [loaders(site) for site in range(plan.n)]
    if not code.has_validation:
        data = [(train, test) for train, _, test in data]
    settings |= {"model": code.model, "train": code.train, "evaluate": code.evaluate}
    return run(plan, data=data, state=folder, **settings)


def model_of(case, path):
    """Return the model of a state, an export, or a file in a state's `models/`."""
    return panmesh.load_model(path, model=pkgutil.resolve_name(CASES[case].model))


def answers_of(case, path):
    """Return what the network of such a model says, and the attributes that a step has set."""
    network = model_of(case, path).network()
    with torch.no_grad():
        answers = {"outputs": network(torch.from_numpy(samples("signals", 9, 6)[0])).tolist()}
    if CASES[case].train is not None:
        answers |= {"scale": network.scale.tolist(), "rounds": network.rounds}
    return answers


def arrays_of(state):
    """Return the arrays that the state of a Flower app exports, by name and in their order."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "model.npz")
        peer("export", "--state", state, "--with-state", "--out", file)
        with np.load(file) as arrays:
            return {name: array.tolist() for name, array in arrays.items()}


def verdicts_in(folder):
    """Return the verdicts of the two sites below a folder."""
    return verdicts_of([f"{folder}/replica-0", f"{folder}/replica-1"])


def _states_of(case):
    return sorted(Path().glob(f"*/{case}/replica-*"))


def _models_of(case):
    files = sorted(Path("finished", case).glob("replica-*/models/*.safetensors"))
    return [*_states_of(case), *files, Path(f"exports/{case}.safetensors")]


def main(archive):
    """Write the stores into the working directory, and pack them."""
    write_code()
    register_algorithm()
    Path("exports").mkdir()
    for case in (*CASES, FLOWER):
        Path(f"{case}.toml").write_text(_plan_text(case), encoding="utf-8")
        write_states(case, learn)
    make_paths_relative()
    plans = sorted(Path().rglob("plan.toml"))
    answers = {
        "models": {
            case: {path.as_posix(): answers_of(case, path) for path in _models_of(case)}
            for case in CASES
        },
        "arrays": {state.as_posix(): arrays_of(state) for state in _states_of(FLOWER)},
        "verdicts": {case: verdicts_in(f"finished/{case}") for case in JUDGED},
        "digests": {file.as_posix(): panmesh.Plan.load(file).digest for file in plans},
    }
    for case, verdicts in answers["verdicts"].items():
        assert all(verdicts.values()), f"a site of {case} has no verdict"
    Path("answers.json").write_text(json.dumps(answers), encoding="utf-8")
    places = (sys.prefix, Path(panmesh.__file__).parent, Path(__file__).parent, Path.cwd())
    pack(archive, [str(folder).encode() for folder in places])


if __name__ == "__main__":
    target = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        sys.path.insert(0, scratch)
        main(target)
