"""`auto` matches by gradients, so an app's ClientApp need not evaluate anything."""

from pathlib import Path

import numpy as np
import pytest

from bootstrap.cli.status import look_at
from peer.errors import UserError
from peer.observing import overview
from peer.plan import Plan
from peer.plan.tables.data import TablePlan
from peer.runtime.start.flower_start import app_learner
from peer.settings import PeerSettings
from peer.storage.runs.rows import read_metrics
from tests.flower.apps import MEAN, write_app
from tests.flower.test_fleet import join
from tests.flower.test_runs import final_arrays
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci
NONE = {"@client.evaluate()\n": ""}
NO_EXAMPLES = {'"num-examples": 100}': '"num-examples": 0}'}
AT_SOME = {
    '"num-examples": 100}': '"num-examples": 100 * (context.node_config["partition-id"] < 3)}'
}
TRUTH = np.array([2, -1, 1, 0, 1]) / np.sqrt(7)


@pytest.mark.ci("at-some")
@pytest.mark.parametrize("edits", [NONE, NO_EXAMPLES, AT_SOME], ids=["none", "empty", "at-some"])
def test_two_groups_part_in_all_drivers(tmp_path, edits):
    app = write_app(tmp_path, edits=edits)
    keys = {"n": 6, "rounds": 9, "method": "auto"}
    keys["partition"] = {"kind": "natural", "clusters": 2}
    drivers = ("laboratory", "virtual", "live")[: 1 if edits is AT_SOME else 3]
    first, *others = (final_arrays(own, app, keys, {"groups": 2}) for own in drivers)
    for index, (w, _) in enumerate(first):
        assert (-1) ** index * w @ TRUTH > 0.95 * np.linalg.norm(w)
    for other in others:
        np.testing.assert_allclose([*map(np.hstack, other)], [*map(np.hstack, first)], atol=1e-6)
    for row in read_metrics(Path("laboratory"))[-6:]:
        assert (row.precision, row.recall) == (1, 1)
        assert (row.verdict, row.by_app) == (None, "fair")


@simulated
async def test_devices_part_and_status_says_why_they_have_no_verdict(tmp_path):
    app = write_app(tmp_path, edits=NONE | {'context.run_config["groups"]': "2"})
    keys = {"final": {"verdict": True}, **MEAN}
    async with World(tmp_path, keys=keys, model="flower", roles=TablePlan()) as world:
        sites = [join(world, app, place) for place in range(4)]
        await world.until(lambda: all(site.has_model for site in sites), 9000)
        await world.wait(60)  # the node hears of a notice a little later
        log = await world.node.run(look_at(world.node.directory))
        indices = [site.row.index for site in sites]
        assert [log.partners_of(i) for i in indices] == [(indices[at ^ 2],) for at in range(4)]
        assert log.is_healthy, overview.problems(log)
        assert not log.verdicts()
        assert "verdict" not in "".join(overview.gain_lines(log))
        assert "ClientApp evaluates nothing" in "".join(
            overview.finding_lines(log, are_stuck=False)
        )


@pytest.mark.parametrize(
    "keys", [{"method": "panm-loss"}, {"method": "ifca"}, {"defence": {"gate": True}}]
)
def test_what_needs_losses_is_refused_before_any_round(tmp_path, keys):
    settings = PeerSettings(flower=write_app(tmp_path, edits=NONE), state=tmp_path / "state")
    with pytest.raises(UserError, match="chooses by losses"):
        app_learner(settings, Plan(n=4, model="flower", **MEAN | keys), 0)
