"""Devices with tickets that run an app without end, in virtual time."""

import numpy as np
import pytest

from bootstrap.cli.status import look_at
from peer.export.model import export_model
from peer.observing import overview
from peer.plan.tables.data import TablePlan
from peer.storage.runs.rows import read_metrics
from tests.flower.apps import MEAN, calls, write_app
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci


def join(world, app, place):
    site = world.invite(f"site{place}")
    site.settings = {"bootstrap": site.settings["bootstrap"]}
    site.settings |= {"flower": app, "node_config": {"partition-id": place}}
    site.start()
    return site


@pytest.mark.ci("flower-auto")
@pytest.mark.parametrize("method", ["auto", "panm-grad", "cfl"])
@pytest.mark.parametrize("model", ["flower", "custom", "mlp"])
@simulated
async def test_devices_join_crash_and_follow_a_change(tmp_path, method, model):
    app, keys = write_app(tmp_path), {"final": {"verdict": True}, **MEAN}
    async with World(tmp_path, keys=keys, model=model, method=method, roles=TablePlan()) as world:
        first, second = (join(world, app, place) for place in range(2))
        await world.until(lambda: first.has_model and second.has_model, 3000)
        await first.kill()
        before = first.row
        first.settings = {}
        first.start()
        late = join(world, app, 2)
        await world.until(lambda: late.has_model and first.round > before.t + 1, 9000)
        assert first.row.metrics["train_calls"] > before.metrics["train_calls"]
        rounds = [row.t for row in read_metrics(late.state)]
        assert rounds[0] > 1
        assert {call["server-round"] for call in calls(app, "evaluate", 2)} >= {*rounds}
        assert late.row.accuracy > 0.85

        log = await world.node.run(look_at(world.node.directory))
        assert log.is_healthy, overview.problems(log)
        assert "eval_acc" in overview.gain_lines(log)[0]
        assert {first.row.index, late.row.index} <= {told.index for told in log.verdicts()}
        if model == "flower":  # the plan of a module asks for its ending
            assert (first.verdict.by_app, bool(first.verdict.parts)) == ("fair", False)
            assert overview.health_cells(log, late.row.index)["score"].endswith("%")
        export_model(late.state, "late.npz")
        assert [*np.load("late.npz")] == ["w", "b"]

        world.change()
        await world.until(lambda: first.generation == 2 and first.has_model, 9000)


@pytest.mark.parametrize("method", ["panm-grad", "cfl"])
@simulated
async def test_a_first_device_with_the_wrong_app_binds_nobody_once_it_has_stopped(tmp_path, method):
    wrong = write_app(tmp_path / "wrong", edits={"np.zeros(1,": "np.zeros(2,"})
    async with World(
        tmp_path, keys=MEAN, model="flower", method=method, roles=TablePlan()
    ) as world:
        first = join(world, wrong, 0)
        await world.wait(20)
        await first.stop()
        others = [join(world, write_app(tmp_path), place) for place in (1, 2)]
        await world.until(lambda: all(site.has_model for site in others))
        assert all(site.row.accuracy > 0.8 for site in others)
