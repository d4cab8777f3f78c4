"""Tasks give the same rows and models in the reference, the engine, the virtual network and live.

One site has a single training row and no test row.
"""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from peer import Plan
from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.build import prepare
from peer.metrics.rows import MetricRow
from peer.plan.methods import METHODS
from peer.runtime.start import plan_check
from peer.storage.runs.rows import read_metrics
from simulations.populations.attacks import Threat
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import changed, run_population
from simulations.scenarios.run_scenario import run_scenario
from simulations.scenarios.spec.scenario import Scenario
from tests.support.coordinated_federation import live
from tests.support.hosted import run
from tests.support.simulator import seams

SIZES = (90, 60, 75, 45, 1)
EVERY = [name for name, traits in METHODS.items() if not traits.needs_clusters]


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> str:
    rng, lines = np.random.default_rng(0), ["site,side,a,b,price,dear"]
    for site, size in enumerate(SIZES):
        for row, (a, b) in enumerate(rng.normal(size=(size, 2))):
            price, side = 500 + 40 * a + 10 * b * (-1) ** site, "test" if row % 3 == 2 else "train"
            lines.append(f"s{site},{side},{a:.4f},{b:.4f},{price:.2f},{int(price > 520)}")
    path = tmp_path_factory.mktemp("sites") / "sites.csv"
    path.write_text("\n".join(lines))
    return f"csv:{path}"


def sites(method: str, **task: Any) -> Plan:
    label, omit = ("price", "dear") if task.get("kind") == "regression" else ("dear", "price")
    return Plan.model_validate(
        {
            "n": len(SIZES),
            "rounds": 3,
            "data": "own",
            "method": method,
            "task": task,
            "table": {"label": label, "omit": [omit], "group": "site", "split_column": "side"},
            "partition": {"kind": "sites"},
            "matching": {"l": 3, "k": 2, "t1": 1, "tau": 1},
            "central": {"clusters": 2},
            "training": {"steps": 6, "batch": 16, "lr": 0.01},
        }
    )


def scores(rows: Iterable[MetricRow]) -> dict[tuple[int, int, str], float]:
    return {
        (row.t, row.index, name): value
        for row in rows
        for name, value in {"accuracy": row.accuracy, "loss": row.loss, **row.metrics}.items()
        if value is not None
    }


def laboratory(plan: Plan, out: Path, data: str, **options: Any) -> dict[Any, Any]:
    with PopulationMaker(ComputeOptions(sources=Sources(data=data), **options), workers=0) as maker:
        run_population(plan, out, maker=maker, overwrite=True)
    return scores(read_metrics(out))


def check(plan: Plan, data: str, out: Path) -> dict[Any, Any]:
    expected = laboratory(plan, out, data=data, reference=True)
    assert {index for _, index, _ in expected} == {0, 1, 2, 3}
    assert laboratory(plan, out, data=data, exact=True) == expected
    rounding = 0.05 if plan.quantisation else 1e-3  # a value may move by a whole step
    assert laboratory(plan, out, data=data) == pytest.approx(expected, rel=rounding)
    scenario = Scenario.model_validate({"plan": plan.model_dump(exclude_none=True)})
    run_scenario(
        scenario,
        out,
        compute=ComputeOptions(exact=True, sources=Sources(data=data)),
        workers=0,
        overwrite=True,
    )
    assert scores(read_metrics(out)) == expected
    return expected


@pytest.mark.ci("auto", "panm-grad", "panm-loss", "fedavg", "cfl", "local")
@pytest.mark.parametrize("method", EVERY)
def test_every_method_runs_regression(method: str, data: str, tmp_path: Path) -> None:
    found = check(sites(method, kind="regression"), data, tmp_path)
    assert found[3, 0, "r2"] > 0.5
    # The rule of these data is linear, and a blend has a linear model.
    least, most = (0, 1) if method == "auto" else (1, 30)
    assert least < found[3, 0, "rmse"] < most


@pytest.mark.parametrize("task", [{}, {"metric": "auc"}, {"class_weights": "balanced"}])
def test_stacks_and_learners_give_the_same_class_metrics(
    task: Any, data: str, tmp_path: Path
) -> None:
    found = check(sites("panm-loss", **task), data, tmp_path)
    assert found[3, 0, "balanced_accuracy"] > 0.6
    assert ((3, 0, "auc") in found) == bool(task)


@pytest.mark.ci("auto", "cfl", "fedavg", "panm-grad", "panm-loss")
@pytest.mark.parametrize("method", EVERY)
def test_live_regression_equals_the_laboratory(method: str, data: str, tmp_path: Path) -> None:
    plan = changed(sites(method, kind="regression"), {"training.optimiser": "adamw"})
    if plan.traits.is_central:
        results = seams.simulate(
            lambda: live(plan, tmp_path, lambda plan, i: prepare(plan, i, data=data, dealt=True)[0])
        )
    else:
        results = run(plan, state=tmp_path / "live", data=data, dealt=True, task="regression")
    rows = [row for result in results for row in read_metrics(result.state)]
    assert scores(rows) == laboratory(plan, tmp_path / "run", data=data, exact=True)


@pytest.mark.parametrize("attack", ["label-flip", "backdoor"])
def test_attacks_on_classes_are_refused(attack: str, data: str, tmp_path: Path) -> None:
    with pytest.raises(UserError, match=f"{attack} is for classes"):
        laboratory(sites("random", kind="regression"), tmp_path, data=data, threat=Threat(attack))


def test_the_laboratory_warns_once_that_nobody_chooses(caplog: pytest.LogCaptureFixture) -> None:
    plan_check.warn_once.cache_clear()
    for method in ("panm-loss", "panm-grad"):
        ComputeOptions().check(changed(Plan(n=4, method=method), {"matching.k": 3}))
    assert caplog.text.count("chooses none") == 1


@pytest.mark.release
def test_the_documented_task_with_several_labels(tmp_path: Path) -> None:
    root = Path(__file__).parents[2]
    guide = (root / "docs/reference/extending.md").read_text(encoding="utf-8")
    page = guide.partition("\n## A task\n")[2].partition("\n## ")[0]
    for included in re.findall(r"^--8<--\n(\S+)\n--8<--$", page, flags=re.M):
        (tmp_path / Path(included).name).write_bytes((root / included).read_bytes())
    x = np.random.default_rng(0).normal(size=(600, 3))
    np.savetxt(
        tmp_path / "machines.csv",
        np.c_[x, x > 0.3],
        "%g",
        ",",
        header="a,b,c,leak,wear,heat",
        comments="",
    )
    (command,) = re.findall(r"^\$ simulate (.*)", page, flags=re.M)
    simulate = [sys.executable, "-c", "from simulations.cli.main import main; main()"]
    found: list[Any] = []
    for more in ("", "--backend processes --overwrite"):
        subprocess.run([*simulate, *shlex.split(f"{command} {more}")], cwd=tmp_path, check=True)
        found.append(scores(read_metrics(tmp_path / "runs" / "faults")))
    assert found[0][3, 0, "micro_f1"] > 0.9
    assert found[1] == pytest.approx(found[0], rel=1e-3)
