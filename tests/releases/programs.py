"""Short programs as the users of each release wrote them. This records what a release answers:

    git worktree add ../release COMMIT
    cp tests/releases/users_code.py ../release/tests/releases
    PYTHONPATH=../release python tests/releases/programs.py COMMIT

It writes answers/COMMIT.json, which `test_programs.py` compares with today's answers. Never record
these with later code. To extend a program, record it again with each release's own code.

A program returns what a script would act on: exit codes, predictions, keys and files. It returns
no wording for people, and of a new model only answers that any sound training gives.
"""

import io
import json
import runpy
import sys
import tarfile
import tempfile
from contextlib import chdir, redirect_stdout
from importlib import import_module
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import torch
from safetensors.numpy import load_file

import peer

HERE = Path(__file__).resolve().parent
STORED = {
    "f270cb2": ("finished/table/peer-0", "new.csv"),
    "5db6c07": ("finished/unit/peer-0", "unit-new.csv"),
    "4d309dc": ("invited/north", "new.csv"),
    "e5623d9": ("changed/north", "new.csv"),
    "a03253c9": ("changed/north", "new.csv"),
    "44079994": ("changed/north", "new.csv"),
    "4b47d8a9": ("changed/north", "new.csv"),
}
"""A state in the archive of each release, and a file that it predicts. The oldest comes first."""
RELEASES = list(STORED)
PLAN = """n = 2
rounds = 3
data = "own"
matching = {l = 1, k = 1}
training = {batch = 10, lr = 0.1}
network.linger = 0.5
"""


def command(line, read=str.splitlines):
    """Run a command. Return its exit code, and what `read` makes of its output."""
    words = line.split()
    package = "simulations" if words[0] == "simulate" else words[0]
    cli = import_module(f"{package}.cli")
    if hasattr(cli, "__path__"):  # in the first releases, it was a single module
        cli = import_module(f"{package}.cli.main")
    with mock.patch.object(sys, "argv", words), redirect_stdout(io.StringIO()) as output:
        try:
            code = cli.main()
        except SystemExit as end:
            code = end.code
    return {"exit": code or 0, "output": read(output.getvalue())}


def exit_code(line):
    return command(line)["exit"]


def _status(output):
    found = json.loads(output)
    answer = {"keys": dict.fromkeys(found, True), "peers": [own["index"] for own in found["peers"]]}
    if "healthy" in found:  # 5db6c07 lacks it
        answer["healthy"] = found["healthy"]
    return answer


def _records(output):
    return pd.read_csv(io.StringIO(output)).to_dict("list")


def _write_inputs(**further):
    """Write rows whose class follows from the sign of z, and the plan."""
    z = np.linspace(1, 2, 60).round(2) * np.tile([1, -1], 30)
    columns = {"z": z, "a": np.cos(np.arange(60)).round(2), **further}
    pd.DataFrame(columns | {"y": np.where(z > 0, "worn", "ok")}).to_csv("mine.csv", index=False)
    Path("plan.toml").write_text(PLAN)


def train_and_predict():
    """Train from Python, and use the model by commands, with some mistakes."""
    _write_inputs()
    Path("rows.csv").write_text("z,a\n2,0.1\n-2,0.2\n")
    Path("narrow.csv").write_text("z\n2\n-2\n")
    plan = peer.Plan.load(Path("plan.toml"))
    results = peer.run(plan, data="csv:mine.csv#label=y", state=Path("state"))
    state = results[0].state
    return {
        "results": [[own.index, own.rounds] for own in results],
        "predict": command(f"peer predict rows.csv --state {state}"),
        "predict --out": exit_code(f"peer predict rows.csv --state {state} --out labels.txt"),
        "labels.txt": Path("labels.txt").read_text(),
        "export": exit_code(f"peer export --state {state} --out model.safetensors"),
        "model.safetensors": Path("model.safetensors").exists(),
        "health": exit_code(f"peer health --state {state}"),
        "a missing column": exit_code(f"peer predict narrow.csv --state {state}"),
        "a missing state": exit_code("peer predict rows.csv --state nowhere"),
        "a missing plan": exit_code("bootstrap --plan nowhere.toml"),
        "an unknown flag": exit_code("peer --nonsense"),
    }


def simulate_a_run():
    """Read the files of a run directory."""
    _write_inputs()
    Path("plan.toml").write_text(f"{PLAN}partition.test_per_peer = 10\n")
    line = "simulate run plan.toml --data csv:mine.csv#label=y --backend laboratory --out run"
    return {
        "exit": exit_code(line),
        "files": {file.name: True for file in Path("run").iterdir()},
        "summary.json": dict.fromkeys(json.loads(Path("run/summary.json").read_bytes()), True),
        "rounds.csv": dict.fromkeys(pd.read_csv("run/rounds.csv"), True),
        "metrics.jsonl": dict.fromkeys(pd.read_json("run/metrics.jsonl", lines=True), True),
    }


def predict_odd_rows():
    """Predict a batch with a word in a yes-or-no column, and one with an empty row."""
    _write_inputs(oiled=["yes", "no", "no"] * 20)
    plan = peer.Plan.load(Path("plan.toml"))
    state = peer.run(plan, data="mine.csv#label=y", state=Path("state"))[0].state
    Path("word.csv").write_text("z,a,oiled\n2,0.1,yes\n-2,0.2,unknown\n")
    Path("empty.csv").write_text("id,z,a,oiled\n1,2,0.1,yes\n2,,,\n3,-2,0.2,no\n")
    model = peer.load_model(state)
    return {
        "word": command(f"peer predict word.csv --state {state}"),
        "empty": command(f"peer predict empty.csv --state {state}", lambda out: out.split()[::2]),
        "word in Python": model.predict(pd.read_csv("word.csv")).tolist(),
        "empty in Python": model.predict(pd.read_csv("empty.csv"))[::2].tolist(),
    }


def _users_code():
    """Write the code of a user of 0.6.0, and return its names and what makes its samples."""
    written = import_module("tests.releases.users_code")  # the trees of earlier releases lack it
    written.write_code()
    return runpy.run_path("released_modules.py"), written.samples


def _north_of(model, sites, **options):
    plan = {"training.lr": 0.03}
    result = import_module("panmesh").simulate_sites(
        dict(zip(("north", "south"), sites, strict=True)),
        model=model,
        methods="fedavg",
        rounds=4,
        plan=plan,
        **options,
    )
    return result.models["north"]


def deploy_a_module_on_bytes():
    """Train modules whose `forward` scales bytes, and give bytes to all forms of the model."""
    code, samples = _users_code()
    sites = [samples("bytes", site) for site in range(2)]
    x = torch.from_numpy(samples("bytes", 9, 6)[0])
    answers = {}
    for name in ("Dividing", "Centring"):
        model = _north_of(code[name], sites)
        model.export("model.pt2")
        forms = {
            "network": model.network(),
            "module": model.module(),
            "program": torch.export.load("model.pt2").module(),
        }
        answers[name] = {form: own(x).argmax(1).tolist() for form, own in forms.items()}
        answers[name]["predict"] = model.predict(x).tolist()
    return answers


def deploy_a_regression():
    """Use a regression's network, also as a plain state dict, without scaling its outputs."""
    code, samples = _users_code()
    sites = [samples("prices", site) for site in range(2)]
    model = _north_of(code["Price"], sites, task="regression")
    plain = code["Price"]()
    plain.load_state_dict(model.network().state_dict())
    x, y = map(torch.from_numpy, samples("prices", 9, 6))
    forms = {"network": model.network(), "module": model.module(), "state dict": plain}
    return {form: bool((own(x).flatten() - y).abs().max() < 60) for form, own in forms.items()}


def train_by_an_own_step():
    """Give a training step by its import path, and go back and forth between commands."""
    _, samples = _users_code()
    for name, seed, count in (("mine", 0, 60), ("new", 9, 6)):
        x, y = samples("signals", seed, count)
        np.savez(f"{name}.npz", x=x, y=y)
    Path("plan.toml").write_text(f'model = "custom"\n{PLAN}')
    plan = peer.Plan.load(Path("plan.toml"))
    code = {"model": "released_modules:Net", "train": "released_modules:step"}
    with mock.patch.object(sys, "path", [str(Path.cwd()), *sys.path]):
        state = peer.run(plan, data="mine.npz", state=Path("state"), **code)[0].state
        export = f"peer export --state {state} --network --out net.safetensors"
        return {
            "predict": command(f"peer predict new.npz --state {state}"),
            "export --network": exit_code(export),
            "tensors": sorted(load_file("net.safetensors")),
            "rollback": command(f"peer rollback --state {state} --json", json.loads),
            "a model that is not kept": exit_code(f"peer rollback 7 --state {state}"),
            "rollback --lift": exit_code(f"peer rollback --lift --state {state}"),
        }


def run_a_flower_app():
    """Simulate an app, and read its metrics and its arrays."""
    _users_code()
    code = exit_code("simulate run --flower app --peers 3 --run-config lr=2.0 --out run")
    rows = pd.read_json("run/metrics.jsonl", lines=True)
    last = rows[rows.t == rows.t.max()]
    arrays = load_file("run/models/peer-000.safetensors")
    return {
        "exit": code,
        "calls": [int(own["train_calls"]) for own in last.metrics],
        "has learned": bool(last.accuracy.min() > 0.75),
        "signs": {name: np.sign(own).tolist() for name, own in arrays.items()},
    }


def judge_by_an_own_measure():
    """Simulate sites with a step and a measure, and load a site's model from the run's files."""
    written = import_module("tests.releases.users_code")
    written.write_code()
    code = runpy.run_path("released_measured.py")
    panmesh = import_module("panmesh")
    sites = {name: written.loaders(site) for site, name in enumerate(("north", "south"))}
    result = panmesh.simulate_sites(
        sites,
        model=code["Scaled"],
        train=code["step"],
        evaluate=code["evaluate"],
        metric="surprise",
        direction="min",
        methods="fedavg",
        rounds=4,
        out="trial",
    )
    network = result.models["north"].network()
    measured = code["evaluate"](network, sites["north"][-1])
    (row,) = (row for row in result.scores if (row["method"], row["site"]) == ("fedavg", "north"))
    (file,) = Path("trial").glob("**/fedavg*/models/peer-000.safetensors")
    loaded = panmesh.load_model(file, model=code["Scaled"]).network()
    return {
        "files": {entry.name: True for entry in Path("trial").glob("[!.]*")},
        "scores": dict.fromkeys(row, True),
        "has learned": float(measured["hits"].mean()) > 0.9,
        "has its reported score": abs(row["surprise"] - float(measured["surprise"].mean())) < 1e-4,
        "verdicts": sorted(result.verdicts),
        "shapes of its attribute": [list(module.scale.shape) for module in (network, loaded)],
    }


def study_an_own_algorithm():
    """Run an algorithm on a ring, on the virtual network and in the laboratory."""
    written = import_module("tests.releases.users_code")
    written.write_code()
    code = runpy.run_path("released_modules.py")
    runpy.run_path("released_algorithm.py")
    answers = {}
    for backend in ("virtual", "laboratory"):
        result = import_module("panmesh").simulate_topology(
            import_module("networkx").cycle_graph(4),
            {"rounds": 3},
            methods="released-momentum",
            model=code["Net"],
            train=code["step"],
            data=written.loaders,
            backend=backend,
        )
        (summary,) = result.summary
        answers[backend] = {
            "summary": dict.fromkeys(summary, True),
            "has learned": summary["mean"] > 0.9,
            "bytes_sent": summary["bytes_sent"],
        }
    return answers


def use_a_stored_state(release):
    """Predict with a stopped device whose node is off, and monitor it."""
    state, rows = STORED[release]
    known = RELEASES[: RELEASES.index(release) + 1]
    answers = {"health": exit_code(f"peer health --state {state}")}
    if "4d309dc" in known:
        answers["predict"] = command(f"peer predict {rows} --state {state} --csv", _records)
    else:
        answers["predict"] = command(f"peer predict {rows} --state {state}")
    if release == "5db6c07":
        # It called a finished peer absent unless it got that state, too. 0.3.0 corrected this.
        both = f"--state {state} --state finished/unit/peer-1"
        answers["status"] = command(f"peer status {both} --json", _status)
    if "4d309dc" in known:
        answers["status"] = command(f"peer status --state {state} --json", _status)
    if "e5623d9" in known:
        estimator = peer.load_model(state).estimator()
        order = ["ward", "age"] if "a03253c9" in known else ["age", "ward"]
        answers["array"] = estimator.predict(pd.read_csv(rows)[order].to_numpy()).tolist()
    if "a03253c9" in known:
        answers["status --local"] = command(f"peer status --state {state} --json --local", _status)
    return answers


FROM_SCRATCH = {
    train_and_predict: RELEASES,
    simulate_a_run: RELEASES,
    predict_odd_rows: ["4d309dc", "e5623d9", "44079994", "4b47d8a9"],
    deploy_a_module_on_bytes: ["44079994", "4b47d8a9"],
    deploy_a_regression: ["44079994", "4b47d8a9"],
    train_by_an_own_step: ["44079994", "4b47d8a9"],
    run_a_flower_app: ["44079994", "4b47d8a9"],
    judge_by_an_own_measure: ["4b47d8a9"],
    study_an_own_algorithm: ["4b47d8a9"],
}
"""The programs that begin in an empty folder, and the releases with which they work."""


def main(release):
    """Record the answers of the code on PYTHONPATH."""
    assert not HERE.is_relative_to(Path(peer.__file__).parents[1]), "this is the checkout's code"
    answers = {}
    for program, releases in FROM_SCRATCH.items():
        if release in releases:
            with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
                answers[program.__name__] = program()
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        with tarfile.open(HERE / f"{release}.tar.xz") as archive:
            archive.extractall()
        if release in RELEASES[RELEASES.index("a03253c9") :]:  # status needs the device's key
            import_module("tests.releases.write_tickets").write_keys(Path("changed"))
        answers["use_a_stored_state"] = use_a_stored_state(release)
    text = json.dumps(answers, indent=1, sort_keys=True)
    (HERE / "answers" / f"{release}.json").write_text(f"{text}\n", encoding="utf-8")


if __name__ == "__main__":
    main(sys.argv[1])
