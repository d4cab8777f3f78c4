"""New code with the same tensors never answers with the old code's weights."""

import json

import numpy as np
import pytest
from safetensors import safe_open

from panmesh import load_model
from peer.errors import UserError
from peer.export.handing_on import common_model
from peer.export.serving.following import Follower
from peer.learning.ending.training import OWN
from peer.learning.learner import MAKING
from peer.network.wire.devices import DEVICES
from peer.runtime.module.probes import ProbeMaker
from peer.storage.checkpoint import newest_checkpoint
from peer.storage.kept_models import pin_model
from tests.peer.export.asking import peer
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci
KEYS = {"pace": 60, "renew": 2}
OTHER_CODE = "was trained with other code"


async def restart(site, *, is_mirrored):
    await site.stop()
    site.code = site.code._replace(is_mirrored=is_mirrored)
    site.start()


def load_with(site, code):
    installed, site.code = site.code, code
    try:
        return site.load_model()
    finally:
        site.code = installed


async def export_common(state, file):
    common_model(load_model(state), state)[0].export(file)


async def with_other_code(world):
    said = await world.status()
    found = [one for one in said.summary["findings"] if one["cause"] == "other-code"]
    assert said.code == bool(found), said.text
    return [index for one in found for index in one["peers"]]


@pytest.mark.ci("auto")
@pytest.mark.parametrize("method", ["auto", "panm-grad", "cfl"])
@simulated
async def test_a_restart_a_server_and_a_pin_keep_code_and_weights_together(tmp_path, method):
    async with World(tmp_path, model="custom", keys=KEYS | {"method": method}) as world:
        a, b, c = sites = world.join("a", "b", "c")
        await world.until(lambda: all(site.has_model for site in sites))
        old, new = a.code, a.code._replace(is_mirrored=True)
        server = Follower(a.state, lambda: load_with(a, old), follows=True)
        served = server.current()
        with pytest.raises(UserError, match=OTHER_CODE):
            load_with(a, new)
        assert await with_other_code(world) == []

        restarted_in = a.round
        await restart(a, is_mirrored=True)
        await world.wait(30)
        assert a.logged("the module's code has changed")
        assert a.load_model().is_made_alone
        assert await with_other_code(world) == [0]
        await restart(b, is_mirrored=True)
        await world.wait(30)
        assert await with_other_code(world) == [2]
        await restart(c, is_mirrored=True)
        await world.until(lambda: not a.load_model().is_made_alone)
        assert a.load_model().checkpoint.t >= restarted_in + KEYS["renew"]
        await world.wait(30)
        assert await with_other_code(world) == []
        assert server.current() is served

        listed = json.loads(peer(f"rollback --state {a.state} --json"))["models"]
        assert [model.get("has_other_code") for model in (listed[0], listed[-1])] == [True, None]
        assert "with other code" in peer(f"rollback --state {a.state}")
        pin_model(a.state, listed[0]["number"])
        with pytest.raises(UserError, match=OTHER_CODE):
            a.load_model()
        assert load_with(a, old).checkpoint.t == listed[0]["round"]


@simulated
async def test_the_old_code_brings_its_model_back(tmp_path):
    async with World(tmp_path, model="custom", keys={"pace": 600, "renew": 2}) as world:
        a, b = world.join("a", "b")
        await world.until(lambda: a.has_model and b.has_model)
        await b.stop()
        before = a.load_model().arrays
        await restart(a, is_mirrored=True)
        await world.until(lambda: a.logged("the module's code has changed"))
        assert a.load_model().is_made_alone
        listed = peer(f"rollback --state {a.state}")
        assert ("with other code" in listed, "A temporary model" in listed) == (True, True)
        await restart(a, is_mirrored=False)
        await world.wait(20)
        assert "with other code" not in peer(f"rollback --state {a.state}")
        np.testing.assert_equal(a.load_model().arrays, before)


@simulated
async def test_the_model_alone_is_trained_anew_only_for_new_code(tmp_path):
    def own_network(site):
        local = newest_checkpoint(site.state).local
        return {name: own for name, own in local.items() if name.startswith(f"{MAKING}{OWN}/")}

    async with World(tmp_path, model="custom", keys=KEYS) as world:
        a, b = world.join("a", "b")
        await world.until(lambda: a.has_model and b.has_model)
        of_a, of_b, before = own_network(a), own_network(b), a.round
        await restart(a, is_mirrored=True)
        await restart(b, is_mirrored=False)
        await world.until(lambda: min(a.round, b.round) >= before + 4)
        np.testing.assert_equal(own_network(b), of_b)
        assert own_network(a).keys() == of_a.keys()
        assert not any(np.array_equal(own, of_a[name]) for name, own in own_network(a).items())
        assert not b.logged("code has changed")


@simulated
async def test_a_model_from_before_the_probes_warns_of_code_that_came_later(tmp_path):
    async with World(tmp_path, model="custom", keys=KEYS) as world:
        with pytest.MonkeyPatch.context() as earlier_release:
            earlier_release.setattr(ProbeMaker, "with_probes", lambda _, own, is_usable: own)
            a, b = world.join("a", "b")
            await world.until(lambda: a.has_model and b.has_model)
            await a.stop()
        before = a.round
        a.start()
        await world.until(lambda: a.round > before)
        pin_model(a.state, 1)
        a.load_model()
        assert not a.logged("since panmesh was upgraded")
        load_with(a, a.code._replace(is_mirrored=True))
        assert a.logged("since panmesh was upgraded")


@pytest.mark.parametrize("wishes", [{}, {"share": "sums"}])
@simulated
async def test_the_probe_leaves_only_where_numbers_may(tmp_path, wishes):
    async with World(tmp_path, model="custom", keys=KEYS, **wishes) as world:
        a, *_ = world.join("a", "b", "c")
        await world.until(lambda: a.round)
        await world.wait(40)
        heard = (world.node.state / "run" / DEVICES).read_text()
        assert ('"answers"' in heard) == (not wishes)
        await world.until(lambda: a.has_model)
        common = tmp_path / "common.safetensors"
        await a.run(export_common(a.state, common))
        with safe_open(common, "numpy") as file:
            assert ("probe" in file.metadata()) == (not wishes)
