"""The promise: only an app's real trainings and evaluations touch its files."""

import random
import shutil
import tempfile
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from peer.base.flower_app import FlowerApp
from peer.cli.main import app as peer_app
from peer.learning.blend.access import concluded
from peer.learning.flower.build import OpenApp
from peer.plan import Plan
from tests.flower.apps import MEAN, learner_of, write_app
from tests.flower.test_runs import simulate
from tests.support import hosted

pytestmark = pytest.mark.ci
IMPORTS = """
import ctypes, logging, shutil, sqlite3, subprocess, threading
from os import remove, replace
from pyarrow import OSFile
from safetensors.numpy import save_file

def in_thread(function):
    (thread := threading.Thread(target=function)).start()
    thread.join()

def by_c(path):
    libc = ctypes.CDLL(None)
    libc.close(libc.creat(os.fsencode(path), 0o644))

def attempt(writer, path):
    try:
        writer(str(path))
    except (OSError, sqlite3.Error):
        pass
"""
WRITERS = [
    'open(path, "w").write("changed")',
    'open(path, mode="ab", buffering=0).write(b"more")',
    'pathlib.Path(path).write_text("changed")',
    "os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC))",
    'np.memmap(path, "u1", "w+", shape=3).flush()',
    'save_file({"w": np.ones(1)}, path)',
    'OSFile(path, "wb").close()',
    'sqlite3.connect(path).execute("create table t (x)")',
    'subprocess.run(["sh", "-c", "echo changed > $0", path])',
    "by_c(path)",
    'logging.FileHandler(path, "w").close()',
    'in_thread(lambda: attempt(lambda p: open(p, "w").write("changed"), path))',
    "remove(path)",
    'replace(path, path + ".old")',
    "shutil.copyfile(__file__, path)",
    "shutil.rmtree(os.path.dirname(path))",
    'os.makedirs(path + ".d/deep")',
    "os.truncate(path, 1)",
]
FOLDERS = {
    "relative": '"data"',
    "above": '"../beside"',
    "by the code": 'pathlib.Path(__file__).resolve().parent / "own"',
    "through a link": '"link"',
    "hidden": '".hidden"',
    "absolute": 'os.environ["ELSEWHERE"]',
}
OF_SERVER = ("server's import", "before the rounds", "aggregation", "central", "after the rounds")
MAIN = """
from small.app import *

server = ServerApp()
write("server's import")

class Saving(FedAvg):
    def aggregate_train(self, t, replies):
        write("aggregation")
        return super().aggregate_train(t, replies)

@server.main()
def main(grid, context):
    write("before the rounds")
    config = ConfigRecord({"lr": 0.5})
    central = lambda t, arrays: write("central") or MetricRecord({"loss": 1.0})
    Saving().start(grid, record(initial()), 3, train_config=config, evaluate_fn=central)
    write("after the rounds")
"""


@pytest.fixture
def home(monkeypatch):
    """A user's folders. Dry runs may write to shared memory, where tmp_path may lie."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        (work := Path(folder, "work")).mkdir()
        monkeypatch.chdir(work)
        monkeypatch.setenv("ELSEWHERE", f"{folder}/far/elsewhere")
        yield Path(folder)


def write_drawn_app(home, seed, moments):
    """Write an app that uses every writer at one of the `moments`, in a drawn folder."""
    draw = random.Random(seed)
    lines = ["def write(moment):"]
    for number, writer in enumerate(WRITERS):
        name = draw.choice([f"{number}/old", f"{number}/old", f"{number}/new"])
        path = f"pathlib.Path({draw.choice([*FOLDERS.values()])}, {name!r})"
        lines.append(f"    if moment == {draw.choice(moments)!r}:")
        lines.append(f"        attempt(lambda path: {writer}, {path})")
    edits = {
        "def samples(": "\n".join([IMPORTS, *lines, 'write("import")', "def samples("]),
        "    for _ in": '    write("training")\n    for _ in',
        "    margin =": '    write("evaluation")\n    margin =',
        '    note(pathlib.Path(__file__).with_name("calls.jsonl"), call)\n': "",
    }
    app = write_app(home / "work", edits=edits)
    (app / "small/server.py").write_text(MAIN)
    project = (app / "pyproject.toml").read_text()
    (app / "pyproject.toml").write_text(project.replace("app:server", "server:server"))
    folders = ["work/data", "beside", "work/app/small/own", "far/linked", "work/.hidden"]
    for folder in (*folders, "far/elsewhere"):
        for number in range(len(WRITERS)):
            (home / folder / str(number)).mkdir(parents=True)
            (home / folder / f"{number}/old").write_text("" if "sql" in WRITERS[number] else "real")
    (home / "work/link").symlink_to(home / "far/linked")
    return app


def contents(home):
    paths = (path for path in home.rglob("*") if "__pycache__" not in path.parts)
    return {path: path.read_bytes() if path.is_file() else None for path in paths}


def has_landlock():
    import ctypes

    return ctypes.CDLL(None).syscall(444, 0, 0, 1) > 0


@pytest.fixture(autouse=True)
def _writers_that_the_system_can_hold(monkeypatch):
    """Without Landlock, the guide promises less for native writers."""
    if not has_landlock():
        native = ("OSFile", "subprocess", "by_c")
        kept = [writer for writer in WRITERS if not writer.startswith(native)]
        monkeypatch.setitem(globals(), "WRITERS", kept)


@pytest.mark.parametrize("seed", range(4))
def test_the_doctor_changes_no_file(home, seed):
    app = write_drawn_app(home, seed, [*OF_SERVER, "import", "training", "evaluation"])
    before = {*home.rglob("*")}, contents(home)
    words = ["doctor", "--flower", str(app), "--node-config", "partition-id=0"]
    assert "trained 6 weights" in " ".join(CliRunner().invoke(peer_app, words).output.split())
    assert ({*home.rglob("*")}, contents(home)) == before


@pytest.mark.ci("run-0", "compare-1", "python-0")
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("command", ["run", "compare", "python"])
def test_a_server_app_changes_no_file(home, tmp_path, command, seed):
    app = write_drawn_app(home, seed + 10 * len(command), OF_SERVER)
    before = contents(home)
    if command == "python":
        hosted.run({"n": 3, "method": "auto"}, flower=app, state=tmp_path / "state")
    else:
        methods = ["--method", "auto"] if command == "run" else ["--methods", "flower,fedavg"]
        simulate(command, "--flower", app, "--peers", 3, *methods, "--out", tmp_path / "run")
    assert contents(home) == before


def device_rounds(app, keys, *, compares):
    plan = Plan(
        n=4, model="flower", method="panm-loss" if compares else "fedavg", rounds=3, **MEAN | keys
    )
    learner = OpenApp(FlowerApp.of(app), plan, is_simulated=False).learner(0)
    model = learner.initial()
    for t in (1, 2, 3):
        model = 2 * learner.fit(model, t)
        if compares:
            learner.train_losses([model, -model], t)
        if t == 3 and compares:
            assert concluded(learner, model, None, 3) is model
        scores = learner.evaluate(model)
    return scores.verdict


@pytest.mark.ci("0", "1")
@pytest.mark.parametrize("seed", range(4))
def test_the_model_alone_and_comparisons_leave_the_files_of_the_real_rounds(home, seed):
    found = []
    for has_verdict in (False, True):
        for entry in [*home.glob("[!w]*"), *home.glob("work/*")]:
            entry.unlink() if entry.is_symlink() else shutil.rmtree(entry)
        app = write_drawn_app(home, seed, ["import", "training", "evaluation"])
        saving = 'np.save("trained.npy", w)\n    LOG.write(f"{w}\\n")\n    return [w +'
        code = (app / "small/app.py").read_text().replace("return [w +", saving)
        code = code.replace("    margin =", '    LOG.write(f"{w}\\n")\n    margin =')
        (app / "small/app.py").write_text(code + 'LOG = open("log.txt", "a", buffering=1)\n')
        verdict = device_rounds(app, {"final": {"verdict": has_verdict}}, compares=has_verdict)
        assert (verdict is not None) == has_verdict
        found.append(contents(home))
        for name in ("trained.npy", "log.txt"):
            Path(name).unlink()
    assert found[0] == found[1]


def test_a_dry_run_reads_back_what_it_writes_and_tracks_nothing(home, capfd):
    main = """
        import time, torch, wandb
        from torch import save
        assert wandb.init(mode="online") == "disabled"
        for file in ("final.pt", os.environ["ELSEWHERE"] + "/new/final.pt"):
            os.makedirs(os.path.dirname(file) or ".", exist_ok=True)
            save({"dry": 1}, file)
            assert torch.load(file) == {"dry": 1}
        with open("log.txt", "a") as file:
            print("dry", file=file)
        os.replace("log.txt", "other.txt")
        assert pathlib.Path("other.txt").read_text() == "real\\ndry\\n"
        assert not os.path.exists("log.txt")
        print("dry")
        time.sleep(3600)
        FedAvg().start(grid, record(initial()), 2, train_config=ConfigRecord({"lr": 0.5}))
    """
    app = write_app(home / "work", main=main)
    (app / "wandb.py").write_text("init = lambda mode: mode")
    for name in ("log.txt", "final.pt"):
        Path(name).write_text("real\n")
    before = contents(home)
    assert OpenApp(FlowerApp.of(app), Plan(n=4, model="flower"), is_dry=True).server.lost == {}
    assert (contents(home), capfd.readouterr().out) == (before, "")


def test_native_code_can_write_to_an_absolute_path_of_the_run_config(home):
    (out := home / "far" / "out").mkdir(parents=True)
    (out / "old").write_text("real")
    writing = 'OSFile(context.run_config["out"] + "/old", "wb").close()'
    app = write_app(home / "work", edits={"    for _ in": f"    {writing}\n    for _ in"})
    with (app / "small/app.py").open("a") as code, (app / "pyproject.toml").open("a") as project:
        code.write("from pyarrow import OSFile\n")
        project.write(f'out = "{out}"\n')
    assert OpenApp(FlowerApp.of(app), Plan(n=4, model="flower"), is_dry=True).server.lost == {}
    assert (out / "old").read_text() == "real"


PREPARING = """
    folder = pathlib.Path.cwd() / "out"
    folder.mkdir(exist_ok=True)
    for name in ("split.txt", "history.txt"):
        (folder / name).write_text("0.5")
    config = ConfigRecord({"lr": 0.5, "split": str(folder / "split.txt")})
    FedAvg().start(grid, record(initial()), 2, train_config=config)
    (folder / "split.txt").write_text("spoiled")
"""


@pytest.mark.parametrize("is_needed", [True, False])
def test_new_files_of_the_server_are_made_only_if_a_client_fails_without_them(home, is_needed):
    edits = {'context, config["lr"],': 'context, float(open(config["split"]).read()),'}
    app = write_app(home / "work", edits=edits if is_needed else {}, main=PREPARING)
    Path("out").mkdir()
    Path("out/history.txt").write_text("real")
    learner = learner_of(app)
    assert not np.array_equal(learner.fit(learner.initial(), 1), learner.initial())
    found = {file.name: file.read_text() for file in Path("out").iterdir()}
    assert found == {"history.txt": "real"} | ({"split.txt": "0.5"} if is_needed else {})


def test_a_comparison_sees_the_file_of_the_last_real_training(home):
    edits = {
        "    return [w +": '    pathlib.Path("head.txt").write_text(str(t))\n    return [w +',
        '"eval_loss": loss': '"eval_loss": float(open("head.txt").read())',
        ', "eval_acc": accuracy': "",
    }
    learner = learner_of(write_app(home / "work", edits=edits), method="panm-loss")
    for t in (1, 2, 3):
        assert learner.train_losses([learner.fit(learner.initial(), t)], t) == [t]
