"""Devices of a fleet with their own step and measure, in virtual time."""

import pytest

from peer.base.condition import Cause
from peer.plan.tables.data import TablePlan
from peer.runtime.health.prometheus import _headlines, _scores
from peer.storage.made_alone import models_alone
from peer.storage.owner.known_table import confirm_smaller
from tests.own_code.opaque import devices
from tests.own_code.opaque.devices import CODE, HERE
from tests.own_code.opaque.programs import hits, site
from tests.support.simulator.world import World

pytestmark = [pytest.mark.simulated, pytest.mark.ci]

BY_HITS = {"model": "custom", "metric": "hits", "direction": "max", "light": False}


@pytest.fixture(autouse=True)
def samples(monkeypatch):
    monkeypatch.setattr(devices, "TRAINING_SAMPLES", changed := {})
    return changed


def join(world, name, **code):
    device = world.invite(name)
    device.settings |= {"data": f"{HERE}:loaders({len(world.sites) - 1})", **CODE, **code}
    device.start()
    return device


def score_of(device):
    index = [*device.world.sites].index(device.name)
    return float(hits(device.load_model().network(), site(index)[1]))


async def test_a_device_waits_with_a_model_alone_and_another_joins_late(tmp_path):
    async with World(tmp_path, **BY_HITS) as world:
        a = join(world, "a")
        await world.until(lambda: models_alone(a.state))
        assert score_of(a) > 0.7

        b = join(world, "b")
        await world.until(lambda: a.verdict and b.verdict)
        assert a.verdict.federated == score_of(a)
        said = await world.status()
        assert "The metric is hits, and higher is better" in said.text
        summary = said.summary
        assert (summary["metric"], summary["direction"]) == ("hits", "max")
        health = a.peer.health()
        (served,) = _headlines([health]).samples
        assert (served.labels["direction"], served.value) == ("max", score_of(a))
        assert [own.labels["metric"] for own in _scores([health]).samples] == ["hits", "rounds"]

        c = join(world, "c")
        await world.until(lambda: c.verdict, 7200)
        assert c.verdict.federated == score_of(c) > 0.7


async def test_loaders_that_grow_fail_and_shrink(tmp_path, samples):
    def notices():
        return a.rounds.state.condition.notices

    async with World(tmp_path, **BY_HITS, pace="60s") as world:
        a, _ = join(world, "a"), join(world, "b")
        await world.until(lambda: a.has_model)
        samples[0] = 600
        await world.until(lambda: a.rounds.learner.samples == 600)

        samples[0] = None
        await world.until(lambda: Cause.TABLE_REFUSED in notices())
        before = a.round
        await world.until(lambda: a.round > before)

        await a.stop()
        a.start()
        await world.until(lambda: a.logged("waiting for the data"))
        samples[0] = 600
        await world.until(lambda: a.has_learned_since_start)

        samples[0] = 6
        await world.until(lambda: Cause.TABLE_SHRUNK in notices())
        assert a.rounds.learner.samples == 600
        assert confirm_smaller(a.state)
        await world.until(lambda: a.rounds.learner.samples == 6)


async def test_loaders_of_the_same_length_are_taken_and_test_no_trained_sample(tmp_path, samples):
    def inputs(side):
        dataset = getattr(a.rounds.learner.whole.loaders, side).dataset
        return {float(x[0]) for x, _ in dataset}

    async with World(tmp_path, **BY_HITS, pace="60s") as world:
        a, _ = (join(world, name, data=f"{HERE}:latest({i})") for i, name in enumerate("ab"))
        await world.until(lambda: a.has_model)
        trained = inputs("train")
        samples[0] = 20
        await world.until(lambda: inputs("train") != trained)
        assert len(inputs("train")) == 40
        assert 10 < len(inputs("test")) < 40
        assert not inputs("test") & trained


async def test_devices_with_and_without_evaluate_learn_together(tmp_path):
    async with World(tmp_path, model="custom", light=False) as world:
        a = join(world, "a", evaluate=f"{HERE}:accuracy")
        b = join(world, "b", evaluate=None)
        await world.until(lambda: a.verdict and b.verdict)
        assert (a.row.bag_size, b.row.bag_size) == (1, 1)
        assert a.verdict.federated == score_of(a)


async def test_a_mistyped_metric_ends_no_member(tmp_path):
    async with World(tmp_path, **BY_HITS) as world:
        a, b = join(world, "a"), join(world, "b")
        await world.until(lambda: a.has_model and b.has_model)
        world.change(metric="hist", direction="max")
        # The first to measure a model says it, and the other then waits for a partner.
        hint = "bootstrap change --metric hits --direction max"
        await world.until(lambda: a.logged(hint) or b.logged(hint))
        assert min(score_of(a), score_of(b)) > 0.7

        world.change(metric="rounds", direction="min")
        await world.until(lambda: a.generation == 3 and a.has_model, 3600)
        assert not a.verdict.maximise


async def test_a_floor_of_sums_holds(tmp_path):
    keys = {"training": {"steps": 12}}
    async with World(tmp_path, **BY_HITS, share="sums", keys=keys) as world:
        a, b, c = (join(world, name, share="sums") for name in "abc")
        await world.until(lambda: a.verdict and b.verdict and c.verdict)
        assert a.verdict.federated == score_of(a) > 0.7
        assert not a.verdict.isolated


async def test_a_fleet_starts_although_no_device_guesses_the_task(tmp_path):
    roles = TablePlan(label="y")  # the devices' labels are then to decide the task
    async with World(tmp_path, **BY_HITS, roles=roles, task=None) as world:
        a, b = join(world, "a"), join(world, "b")
        await world.until(lambda: a.verdict and b.verdict)
        assert a.verdict.federated == score_of(a) > 0.7
