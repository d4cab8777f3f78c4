"""The commands with the user's step and measure."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from torch.nn import functional
from typer.testing import CliRunner

from bootstrap.cli.change import change
from bootstrap.cli.tickets import init
from peer.cli.main import app
from peer.errors import UserError
from peer.plan import Plan
from tests.own_code.opaque.devices import CODE, HERE, validated
from tests.own_code.opaque.programs import hits, network, plan_for
from tests.support.hosted import run

pytestmark = pytest.mark.ci


def flags(**given):
    given = {"data": f"{HERE}:loaders({{index}})", **CODE, **given}
    return [f"--{name}={value}" for name, value in given.items() if value is not None]


def doctor(folder, plan, **given):
    """Return the exit code of `peer doctor` and its lines, with one space between words."""
    if plan is not None:
        (folder / "plan.toml").write_text(plan.to_toml())
        given |= {"plan": folder / "plan.toml", "index": 0}
    done = CliRunner().invoke(app, ["doctor", *flags(state=folder / "state", **given)])
    assert not (folder / "state").exists()
    return done.exit_code, re.sub(" +", " ", done.output)


def test_init_and_change_state_the_metric_and_its_direction(tmp_path):
    def task():
        found = Plan.load(tmp_path / "fleet" / "plan.toml").task
        return found.metric, found.direction

    with pytest.raises(UserError, match="nothing says whether more dice is better"):
        init(tmp_path / "fleet", model="custom", metric="dice")
    init(tmp_path / "fleet", model="custom", metric="val/dice", direction="max")
    assert task() == ("val_dice", "max")
    change(tmp_path / "fleet", direction="min")
    assert task() == ("val_dice", "min")
    change(tmp_path / "fleet", metric="accuracy")
    assert task() == ("accuracy", None)


def test_the_metric_of_a_custom_task_needs_no_direction(tmp_path):
    plan = plan_for(2, "random", task={"kind": "custom", "metric": "dice", "direction": "min"})
    (tmp_path / "plan.toml").write_text(plan.to_toml())
    init(tmp_path / "fleet", plan=tmp_path / "plan.toml")
    change(tmp_path / "fleet", metric="overlap")
    task = Plan.load(tmp_path / "fleet" / "plan.toml").task
    assert (task.kind, task.metric, task.direction) == ("custom", "overlap", "min")


def test_the_doctor_shows_one_step_and_one_evaluation(tmp_path):
    code, said = doctor(tmp_path, plan_for(2), data=f"{HERE}:validated")
    assert code == 0
    assert re.search(r"ok step: one round took .* moved 195 weights .*returned rate 0.02\n", said)
    assert "ok attributes: kept: optimiser, rounds" in said
    assert re.search(r"ok evaluation: on the validation data, in .*: hits 0.\d+, rounds 1\n", said)
    assert "ok metric: hits decides, and higher is better" in said
    assert "skipped module: only peer itself compares it" in said
    assert "No column, class or statistic" in said
    assert "made-up" not in said


def test_the_doctor_shows_the_numbers_that_the_plan_does_not_name(tmp_path):
    code, said = doctor(tmp_path, plan_for(2, task={}))
    assert code == 1
    assert ", rounds 1\n" in said
    assert "failed evaluation: evaluate returns hits, rounds, but no metric is named" in said
    assert '[task]: metric = "NAME" and direction = "max"\n' in said


def test_the_doctor_needs_no_plan_for_that(tmp_path):
    _, said = doctor(tmp_path, None)
    assert ", rounds 1\n" in said
    assert "which number decides is not known without the plan" in said


def test_the_doctor_asks_a_step_for_its_measure(tmp_path):
    code, said = doctor(tmp_path, plan_for(2, task={}), evaluate=None)
    assert code == 0
    assert "returned rate 0.02\n" in said
    assert re.search(r"evaluation: on the test data, in .*: accuracy 0.\d+", said)
    assert "give --evaluate MODULE:FUNCTION" in said


@pytest.mark.ci
def test_real_replicas_log_the_metric_with_its_direction(tmp_path):
    plan = plan_for(2, rounds=2, task={"metric": "surprise", "direction": "min"})
    (tmp_path / "plan.toml").write_text(plan.to_toml())
    given = {"plan": tmp_path / "plan.toml", "index": 0, "replicas": 2, "log": "json"}
    given |= {"state": tmp_path / "state", "evaluate": f"{HERE}:surprise"}
    done = subprocess.run(
        [sys.executable, "-m", "peer", *flags(**given)],
        cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False, timeout=300,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    assert "NaN" not in done.stderr
    lines = [json.loads(line) for line in done.stderr.splitlines() if line.startswith("{")]
    last = [line for line in lines if line.get("t") == 2 and "score" in line]
    assert [(line["metric"], line["direction"]) for line in last] == [("surprise", "min")] * 2
    assert all(line["score"] < 1 for line in last)


def test_the_doctor_runs_a_lightning_module_under_its_trainer(tmp_path):
    pytest.importorskip("lightning")
    plan = plan_for(2, task={"metric": "val_hits", "direction": "max"})
    code = {"model": f"{__name__}:lit", "train": None, "evaluate": None}
    status, said = doctor(tmp_path, plan, data=f"{HERE}:validated(0)", **code)
    assert status == 0, said
    assert re.search("ok step: one round took .* moved 195 weights", said)
    assert re.search(r"ok evaluation: on the validation data, in .*: val_hits 0.\d+\n", said)
    assert "ok metric: val_hits decides, and higher is better" in said


@pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")
def test_run_takes_a_dict_of_datamodules():
    lightning = pytest.importorskip("lightning")

    def datamodule(index):
        train, validation, test = (own.dataset for own in validated(index))
        return lightning.LightningDataModule.from_datasets(train, validation, test, batch_size=16)

    data = {"north": datamodule(0), "south": datamodule(1)}
    plan = {"rounds": 1, "method": "random"}
    results = run(plan, data=data, model=lit, metric="val_hits", direction="max")
    assert [(own.site, own.score > 0.4) for own in results] == [("north", True), ("south", True)]


def lit():
    import lightning

    class Lit(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layers = network()

        def training_step(self, batch, number):
            return functional.cross_entropy(self.layers(batch[0]), batch[1])

        def validation_step(self, batch, number):
            self.log("val_hits", hits(self.layers, [batch]))

        def configure_optimizers(self):
            return torch.optim.Adam(self.parameters(), 0.02)

    return Lit()
