"""A run that is stopped after any round and resumed leaves what an unbroken one leaves."""

import math
import random
import shutil
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from safetensors.numpy import load_file
from typer.testing import CliRunner

from peer.base.flower_app import FlowerApp
from peer.base.logs import collected_warnings
from peer.base.sources import Sources
from peer.errors import StateError, UserError
from peer.matching import registry
from peer.matching.common import BaseMatcher
from peer.plan import Plan
from peer.plan.methods import METHODS
from peer.storage.run_directory import METRICS, SUMMARY, TOPOLOGY, read_json
from peer.storage.runs.rows import read_metrics
from simulations.cli.main import app
from simulations.engine import children
from simulations.populations.attacks import Threat
from simulations.running import checkpoints
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import changed, kept_in, run_population
from tests.flower.apps import write_app
from tests.own_code.opaque.programs import hits, network, plan_for, site, step
from tests.simulations.test_sums import sites

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]

PLAN = Plan.model_validate(
    {
        "n": 8,
        "rounds": 8,
        "method": "panm-grad",
        "data": "digits",
        "matching": {"l": 4, "k": 2, "t1": 2, "tau": 2},
        "partition": {"kind": "rotation", "clusters": 2, "train_per_peer": 40, "test_per_peer": 20},
        "training": {"batch": 20, "epochs": 1},
    }
)
ENGINE = ComputeOptions()
REFERENCE = ComputeOptions(reference=True)
OF_GOSSIP = {
    "matching.outer_momentum": 0.5,
    "matching.ema": 0.5,
    "network.quantisation": 2.0,
    "defence.clip": 2.0,
}
OF_COORDINATORS = {"central.quantisation": 2.0, "central.fraction": 0.75}
OF_ALL = {"matching.weighting": "samples", "training.prior": True, "final.blend": True}


@pytest.fixture(autouse=True)
def after_every_round(monkeypatch, tmp_path):
    monkeypatch.setattr(checkpoints, "EVERY", 0)
    monkeypatch.setattr(checkpoints, "SHARE", math.inf)
    monkeypatch.chdir(tmp_path)


def run(plan, out, compute, stop=None, inputs="these"):
    """Make a run up to its end or the round `stop`, and return the rounds that it has computed."""
    rounds = []

    def progress(_method, t):
        rounds.append(t)
        if t == stop:
            raise KeyboardInterrupt

    with PopulationMaker(compute, workers=0) as maker:
        try:
            run_population(plan, Path(out), maker=maker, progress=progress, inputs=inputs)
        except KeyboardInterrupt:
            assert rounds[-1] == stop
    return rounds


def left_in(run):
    """Return all that a run directory holds, but for times."""
    run = Path(run)
    files = {str(file.relative_to(run)): file for file in run.rglob("*") if file.is_file()}
    files = {name: file for name, file in files.items() if not name.startswith("report")}
    contents = {name: file.read_bytes() for name, file in files.items()}
    for name in filter(lambda name: name.startswith("models"), files):
        contents[name] = {key: array.tobytes() for key, array in load_file(files[name]).items()}
    contents[METRICS] = [row.model_dump_json(exclude={"time"}) for row in read_metrics(run)]
    return contents | {SUMMARY: read_json(run / SUMMARY) | {"wall_s": 0}}


def check_resuming(plan, make_compute, stops):
    run(plan, "whole", make_compute(), inputs=None)
    first = 1
    with collected_warnings() as notes:
        for stop in [*stops, None]:
            rounds = run(plan, "broken", make_compute(), stop)
            assert rounds == [*range(first, (stop or plan.rounds) + 1)]
            first = stop
    assert left_in("broken") == left_in("whole")
    assert not Path("broken", checkpoints.FOLDER).exists()
    assert [note for note in notes if "before the stop" in note or "checkpoints" in note] == []


@pytest.mark.usefixtures("small_forests")
@pytest.mark.parametrize("method", sorted(METHODS))
def test_every_method_resumes_with_drawn_options(method):
    draw = random.Random(method)
    plan = changed(PLAN, {"method": method})
    options = OF_ALL | (OF_COORDINATORS if plan.traits.is_central else OF_GOSSIP)
    if plan.proximal:
        del options["matching.ema"]
    plan = changed(plan, dict(draw.sample(sorted(options.items()), 2)))
    compute = draw.choice([ENGINE, ENGINE, REFERENCE])
    check_resuming(plan, lambda: compute, sorted(draw.sample(range(2, plan.rounds), 2)))


@pytest.mark.parametrize("method", ["cfl", "ifca"])
def test_a_coordinator_keeps_its_clusters_and_rounding_errors(method):
    keys = {"method": method, "central.quantisation": 2.0, "partition.kind": "label-permutation"}
    keys |= {"training.epochs": 10, "cfl.contrast": 0.1, "cfl.level": 0.2, "cfl.eps1": 1.1}
    check_resuming(changed(PLAN, keys), lambda: ENGINE, range(2, PLAN.rounds))
    assert read_json(Path("broken", SUMMARY))["precision"] == 1


def test_a_defended_run_under_attack_resumes():
    compute = replace(ENGINE, threat=Threat("sign-flip", 0.25))
    check_resuming(changed(PLAN, {"defence.rule": "median"}), lambda: compute, [5])


@pytest.mark.ci("1-fedavg", "2-auto")
@pytest.mark.parametrize("method", ["auto", "fedavg"])
@pytest.mark.parametrize("code", [{}, {"step": step}, {"step": step, "evaluate": hits}], ids=len)
def test_a_users_code_resumes(method, code):
    def compute():
        loaders = {name: site(i) for i, name in enumerate("abc")}
        return ComputeOptions(sources=Sources(loaders, network, **code))

    plan = plan_for(3, method, rounds=6, partition={"kind": "sites", "names": [*"abc"]})
    if "evaluate" not in code:
        plan = plan.model_copy(update={"task": PLAN.task})
    check_resuming(plan, compute, [2, 5])


@pytest.mark.parametrize("method", ["auto", "fedavg"])
def test_a_flower_app_resumes(method, tmp_path):
    app = write_app(tmp_path)
    plan = Plan(n=3, rounds=5, method=method, model="flower", task={"metric": "accuracy"})
    check_resuming(plan, lambda: ComputeOptions(sources=Sources(flower=FlowerApp.of(app))), [3])


@pytest.mark.release
@pytest.mark.usefixtures("small_forests")
def test_tables_with_models_from_sums_resume(tmp_path):
    plan, spec = sites(tmp_path, 3, rounds=6)
    check_resuming(plan, lambda: ComputeOptions(sources=Sources(data=spec)), [2, 5])


class Forgetful(BaseMatcher):
    calls = 0

    def choose(self, now):
        self.calls += 1
        return [now.known[self.calls % len(now.known)]]


class HalfStored(Forgetful):
    def state(self):
        return {"calls": self.calls}


def stopped_run_of(matcher, monkeypatch):
    monkeypatch.setattr(registry, "_methods", dict(registry._methods))
    registry.method("mine")(matcher)
    plan = changed(PLAN, {"method": "mine"})
    run(plan, "run", REFERENCE, stop=4)
    return plan


def test_what_a_method_does_not_store_is_noticed(monkeypatch):
    plan = stopped_run_of(Forgetful, monkeypatch)
    with collected_warnings() as notes:
        run(plan, "run", REFERENCE)
    assert "round 4 of run is not as it was before the stop" in " ".join(notes)


def test_a_method_that_refuses_its_state_does_so_only_once(monkeypatch):
    plan = stopped_run_of(HalfStored, monkeypatch)
    with pytest.raises(UserError, match="run cannot be resumed"):
        run(plan, "run", REFERENCE)
    assert run(plan, "run", REFERENCE)[0] == 1


def damage_checkpoint(run):
    (file,) = (run / checkpoints.FOLDER).glob("*.safetensors")
    file.write_bytes(file.read_bytes()[:-1] + b"?")


def lose_rows(run):
    (run / TOPOLOGY).write_bytes((run / TOPOLOGY).read_bytes()[:100])


@pytest.mark.parametrize(
    ("inputs", "harm"),
    [("others", str), (None, str), ("these", damage_checkpoint), ("these", lose_rows)],
)
def test_a_checkpoint_that_does_not_fit_is_not_used(inputs, harm):
    run(PLAN, "whole", ENGINE)
    run(PLAN, "broken", ENGINE, stop=5)
    assert kept_in(Path("broken")).endswith("to resume")
    harm(Path("broken"))
    assert run(PLAN, "broken", ENGINE, inputs=inputs)[0] == 1
    assert left_in("broken") == left_in("whole")


def test_a_full_disk_costs_only_the_checkpoints(monkeypatch):
    def refuse(*_):
        raise StateError("no space left")

    monkeypatch.setattr(checkpoints, "keep_tensors", refuse)
    with collected_warnings() as notes:
        assert run(PLAN, "run", ENGINE)[-1] == PLAN.rounds
    assert "a run goes on without checkpoints: no space left" in notes


KILLED_IN_ROUND_5 = """
import math, os, signal
from simulations.cli.main import app
from simulations.populations.lockstep import Lockstep
from simulations.running import checkpoints

checkpoints.EVERY, checkpoints.SHARE = 0, math.inf
row = Lockstep._row
Lockstep._row = lambda self, *a: row(self, *a) if self.t < 5 else os.kill(0, signal.SIGKILL)
app()
"""


@pytest.mark.release
@pytest.mark.parametrize(
    "command",
    [["run", "--backend", "laboratory"], ["compare", "--methods", "panm-grad"]],
    ids=["run", "compare"],
)
def test_a_command_resumes_after_a_kill_unless_told_to_overwrite(command):
    def simulate(out, *more):
        result = CliRunner().invoke(app, [*words, out, *more], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return "after round 3" in result.output

    def runs_in(out):
        return [left_in(file.parent) for file in sorted(Path(out).rglob(SUMMARY))]

    Path("plan.toml").write_text(PLAN.to_toml())
    words = [*command, "plan.toml", "--out"]
    program = [sys.executable, "-c", KILLED_IN_ROUND_5, *words, "killed"]
    killed = subprocess.run(
        program, env=children.environment(), start_new_session=True, check=False
    )
    assert killed.returncode == -signal.SIGKILL
    shutil.copytree("killed", "anew")
    assert simulate("killed")
    assert not simulate("anew", "--overwrite")
    assert runs_in("killed") == runs_in("anew") != []
