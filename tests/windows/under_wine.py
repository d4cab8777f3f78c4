"""What the README shows, with Windows' own Python, torch and wheels. `make windows` runs this."""

import json
import re
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import numpy as np
import pytest

import panmesh
from peer.storage.run_directory import METRICS
from simulations.running.launcher import free_port
from tests.windows import wine
from tests.windows.wine import DRIVE, ROOT, output_of, run, started

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800)]

CHECKOUT = DRIVE / "My Checkout"
README = (ROOT / "README.md").read_text(encoding="utf-8")
INSTALL, DEMO = [line.split() for line in re.findall(r"^\$ python (-m [^#\n]+)", README, re.M)]
_, COMPARISON, STUDY = re.findall(r"```python\n(.*?)```", README, re.DOTALL)
FOR_TESTS = "flwr hypothesis ipykernel nbclient pandas pytest pytest-asyncio pytest-timeout"
QUICK_TESTS = """
system storage base/files/test_atomic.py base/files/test_shelf.py
network/transport network/reach/test_overlay.py network/reach/test_splice.py
"""

ON_PROCESSES = """
import networkx as nx
import panmesh
from net import Net, loaders
from simulations.experiments.sites.python import running

print("the script begins")
running._gains_by_workers = lambda *_: True  # so few rounds would not
sites = {"north": loaders(0), "south": loaders(1), "east": loaders(2)}
print(panmesh.simulate_sites(sites, model=Net, methods=["auto", "fedavg"], rounds=2))

class Wider(Net):  # only this program has it
    pass

given = {"model": Wider, "data": loaders, "methods": ["dpsgd"]}
ring = nx.cycle_graph(3)
print(panmesh.simulate_topology(ring, {"rounds": 2}, seeds=[0, 1], workers=2, **given))
print(panmesh.simulate_topology(ring, {"rounds": 2}, backend="processes", **given))
"""
IN_A_NOTEBOOK = """
import nbclient, nbformat, pathlib
code = pathlib.Path("script.py").read_text(encoding="utf-8")
notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(code)])
nbclient.execute(notebook, timeout=900, startup_timeout=300)
for output in notebook.cells[0].outputs:
    print(ascii(output.get("text", "")).replace("\\\\n", "\\n"))
"""


@pytest.fixture(scope="module", autouse=True)
def _installed():
    """Install as the README says. The environment stays, so a second run replaces only panmesh."""
    with wine.server():
        wine.copy_checkout(CHECKOUT)
        if not wine.ENVIRONMENT.exists():
            run(wine.FOLDER / "python" / "python.exe", "-m", "venv", wine.ENVIRONMENT, cwd=DRIVE)
        locked = ["--quiet", "--no-compile", "-c", "constraints.txt", "-c", "lock.txt"]
        run("python", *INSTALL, *FOR_TESTS.split(), *locked, cwd=CHECKOUT)
        yield


@pytest.fixture
def work(request):
    """A user's folder, which stays for a look after a failure."""
    folder = DRIVE / "My Work" / re.sub(r"\W", " ", request.node.name)[-30:].strip()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    shutil.copy(ROOT / "examples" / "net.py", folder)
    return folder


def until(condition, *processes):
    while not condition():
        for process in processes:
            assert process.poll() is None, output_of(process) if hasattr(process, "log") else ""
        time.sleep(0.2)


def rounds_in(state):
    file = state / METRICS
    try:
        lines = file.read_bytes().split(b"\n")[:-1]
    except FileNotFoundError:
        return []
    return [json.loads(line)["t"] for line in lines]


def test_the_quick_tests_of_the_system_of_storage_and_of_the_transport():
    plugins = ["-o", "addopts=", "-p", "tests.support.verdicts", "-p", "tests.support.tiers.plugin"]
    folders = [f"tests/peer/{folder}" for folder in QUICK_TESTS.split()]
    run("python", "-m", "pytest", "-qrfEs", "-m", "quick", *plugins, *folders, cwd=CHECKOUT)


def test_the_demo(work):
    output = run("python", *DEMO, cwd=work)
    assert "the processes reached exactly what the one process computes" in output
    assert "\\u" not in output
    assert next(work.rglob("report.html")).stat().st_size > 10_000


@pytest.mark.parametrize(
    ("script", "word"), [(COMPARISON, "north, east"), (STUDY, "complete")], ids=["sites", "graphs"]
)
def test_the_readmes_module(work, script, word):
    (work / "script.py").write_text(script, encoding="utf-8")
    assert word in run("python", "script.py", cwd=work)


@pytest.mark.parametrize(
    "caller", [["script.py"], ["-c", IN_A_NOTEBOOK]], ids=["script", "notebook"]
)
def test_workers_and_real_processes_without_a_guard(work, caller):
    (work / "script.py").write_text(ON_PROCESSES, encoding="utf-8")
    output = run("python", *caller, cwd=work)
    assert output.count("the script begins") == 1
    assert "cannot be sent to workers" not in output
    assert "fedavg" in output
    assert "dpsgd" in output


def test_a_flower_app(work):
    shutil.copytree(ROOT / "examples" / "flower", work / "my app")
    before = sorted((work / "my app").rglob("*.p[yt]"))
    assert "accuracy" in run("simulate", "run", "--flower", work / "my app", cwd=work)
    assert sorted((work / "my app").rglob("*.p[yt]")) == before


def test_tables_in_a_folder_with_foreign_names(work):
    rng = np.random.default_rng(0)
    (work / "Łódź data").mkdir()
    for site in ("北", "süd", "east"):
        rows = "".join(f"{x:.3f},{'yes' if x > 0 else 'no'}\r\n" for x in rng.normal(size=80))
        (work / "Łódź data" / f"{site}.csv").write_text(f"x,ill\r\n{rows}", encoding="utf-8")
    tables = wine.spelled(work / "Łódź data" / "*.csv")
    output = run("simulate", "sites", tables, "--label", "ill", "--out", work / "out", cwd=work)
    assert "süd" in output
    assert len([*(work / "out" / "models" / "auto").iterdir()]) == 3
    assert "北" in (work / "out" / "report.html").read_text(encoding="utf-8")


def test_what_needs_linux_says_so(work):
    assert run("simulate", "bench", cwd=work, code=2).startswith("error: the benchmarks need Linux")


@pytest.mark.parametrize("system_of_node", ["windows", "linux"])
def test_a_mixed_fleet_survives_a_kill_and_its_states_open_on_the_other_system(
    work, system_of_node
):
    def on_linux(program, *arguments):
        command = [Path(sys.executable).with_name(program), *arguments]
        process = stack.enter_context(subprocess.Popen(command, cwd=work))
        stack.callback(process.kill)
        return process

    def on_windows(program, *arguments):
        return stack.enter_context(started(program, *arguments, cwd=work))

    def device(start, name, site):
        code = ["--model", "net:Net", "--data", f"net:loaders({site})"]
        return start("peer", "--bootstrap", "fleet.ticket", *code, "--state", name, "--name", name)

    on_node = on_windows if system_of_node == "windows" else on_linux
    plan = ["--model", "custom", "--min-peers", "2", "--rounds", "40"]
    with ExitStack() as stack:
        listen = ["--listen", f"127.0.0.1:{free_port()}"]
        assert on_node("bootstrap", "init", "fleet", *plan, *listen).wait() == 0
        node = on_node("bootstrap", "--state", "fleet")
        invitation = ["invite", "devices", "--uses", "2", "--out", "fleet.ticket"]
        assert on_node("bootstrap", *invitation).wait() == 0
        north, east = device(on_windows, "north", 0), device(on_linux, "east", 2)

        until(lambda: len(rounds_in(work / "north")) >= 3, node, north, east)
        east.send_signal(signal.SIGSTOP)  # or it would finish alone
        wine.signal_all(north, signal.SIGKILL)
        north.wait()
        reached = rounds_in(work / "north")
        assert reached[-1] < 40
        north = device(on_windows, "north", 0)
        until(lambda: "resum" in output_of(north), node, north)
        east.send_signal(signal.SIGCONT)
        while north.poll() is None:  # a reader never costs the device a write
            on_windows("peer", "status", "--state", "north").wait()
        assert (north.wait(), east.wait()) == (0, 0), output_of(north)
        assert rounds_in(work / "north")[: len(reached)] == reached
        assert rounds_in(work / "north")[-1] == 40
        assert "east" in run("bootstrap", "status", "--state", "fleet", cwd=work)
        if system_of_node == "windows":
            wine.signal_all(node, signal.SIGINT)
            assert node.wait() == 130
            assert "stopped" in output_of(node)
            check_copied_states(work)


def test_a_windows_node_and_its_devices_follow_a_change_of_the_plan(work):
    plan = ["--model", "custom", "--min-peers", "2"]
    run("bootstrap", "init", "fleet", *plan, "--listen", f"127.0.0.1:{free_port()}", cwd=work)
    run("bootstrap", "invite", "devices", "--uses", "2", "--out", "fleet.ticket", cwd=work)
    with ExitStack() as stack:
        living = [stack.enter_context(started("bootstrap", "--state", "fleet", cwd=work))]
        for site, name in enumerate(("north", "south")):
            code = ["--model", "net:Net", "--data", f"net:loaders({site})"]
            device = ["--bootstrap", "fleet.ticket", *code, "--state", name, "--name", name]
            living.append(stack.enter_context(started("peer", *device, cwd=work)))
        until(lambda: 30 in rounds_in(work / "north"), *living)
        run("bootstrap", "change", "--state", "fleet", cwd=work)
        until(lambda: [*work.glob("*th/earlier/*/plan.toml")][1:], *living)
        until(lambda: 0 < len(rounds_in(work / "north")) < 30, *living)
        until(lambda: 30 in rounds_in(work / "north"), *living)


def check_copied_states(work):
    """Each system predicts by a copy of the other's state, as the system that wrote it does."""
    sys.path.append(str(work))
    from net import Net, loaders

    x, y = (part.numpy() for part in loaders(0)[1].dataset.tensors)
    np.savez(work / "new samples.npz", x=x)
    for name in ("north", "east"):
        copy = shutil.copytree(work / name, work / f"copy of {name}")
        on_linux = panmesh.load_model(copy, model=Net).predict(x)
        assert (on_linux == y).mean() > 0.7
        model = ["--state", copy, "--model", "net:Net"]
        run("peer", "predict", work / "new samples.npz", *model, "--out", "out.csv", cwd=work)
        rows = (work / "out.csv").read_text(encoding="utf-8").splitlines()
        assert [*map(int, rows)] == on_linux.tolist()

    address = f"127.0.0.1:{free_port()}"
    with started("peer", "serve", *model, "--listen", address, "--follow", cwd=work) as server:
        until(lambda: "serving" in output_of(server), server)
        body = json.dumps(x[:3].tolist()).encode()
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(f"http://{address}/predict", body, headers)
        with urllib.request.urlopen(request) as answer:
            served = [int(row["prediction"]) for row in json.load(answer)["predictions"]]
        assert served == on_linux[:3].tolist()
        wine.signal_all(server, signal.SIGINT)
        assert server.wait() in (0, 130)
