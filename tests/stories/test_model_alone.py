"""A site always has a model: its own, if nobody else is there."""

import shutil

import pytest
from typer.testing import CliRunner

from panmesh import held_out, load_model
from peer.base.logs import warn_once
from peer.cli.main import app
from peer.errors import UserError
from peer.export.handing_on import common_model, risk_of
from peer.export.serving.routes import ModelServer
from peer.runtime.start.model_alone import PATIENCE
from peer.storage.generations import model_directory
from peer.storage.made_alone import models_alone
from peer.storage.state import stored_sides, stored_spent
from tests.support.simulator import tables
from tests.support.simulator.seams import simulate, simulated
from tests.support.simulator.world import World

WISHES = {
    "models": {},
    "task unknown": {"task": None},
    "sums": {"share": "sums"},
    "epsilon": {"epsilon": 4.0},
    "coordinator": {"keys": {"method": "cfl", "final": {"sums": False}}},
    "addresses": {"tickets": False, "keys": {"n": 3}},
}
UNSEEN = tables.rows_of("unseen", 300)


async def made_alone(world, site):
    await world.until(lambda: models_alone(site.state), 2 * PATIENCE)
    model = load_model(site.state)
    assert model.is_made_alone
    assert site.logged("this site's rows alone")
    assert model.estimator().score(UNSEEN, [row[tables.LABEL] for row in UNSEEN]) > 0.65
    return model


@pytest.mark.ci("models", "epsilon", "coordinator")
@pytest.mark.parametrize("kind", WISHES)
@simulated
async def test_the_first_site_has_its_own_model_until_the_others_come(tmp_path, kind):
    async with World(tmp_path, **WISHES[kind]) as world:
        (first,) = world.join("a")
        model = await made_alone(world, first)
        assert not stored_spent(first.state)
        assert len(held_out(first.state)[1]) > 10
        with pytest.raises(UserError, match="no common model yet"):
            common_model(model, first.state)
        others = world.join("b", "c")
        await world.until(lambda: all(site.has_model for site in (first, *others)))
        assert not load_model(first.state).is_made_alone


@simulated
async def test_sites_that_need_not_wait_make_no_model_alone(tmp_path):
    async with World(tmp_path) as world:
        sites = world.join("a", "b")
        await world.wait(3 * PATIENCE)
        assert all(site.has_model and not models_alone(site.state) for site in sites)


@simulated
async def test_a_model_alone_is_never_called_private(tmp_path):
    keys = {"method": "fedavg", "model": "mlp", "until": None, "pace": 0, "final": {"sums": False}}
    keys |= {"privacy": {"noise": 1.0}, "class_names": ["ill", "well"]}
    async with World(tmp_path, keys=keys) as world:
        (first,) = world.join("a")
        await world.until(lambda: models_alone(first.state), 2 * PATIENCE)
        assert not stored_spent(first.state)
        assert "is not private" in risk_of(load_model(first.state), first.state)


@simulated
async def test_a_newcomer_keeps_its_own_model_through_its_first_rounds(tmp_path):
    async with World(tmp_path) as world:
        founders = world.join("a", "b")
        await world.until(lambda: all(site.has_model for site in founders))
        for site in founders:
            await site.stop()
        (late,) = world.join("late")
        await made_alone(world, late)
        for site in founders:
            site.start()
        late.host.work = 0.2
        await world.until(lambda: late.round)
        assert load_model(late.state).is_made_alone
        await world.until(lambda: late.has_model)
        assert model_directory(late.state) == late.state
        await late.stop()
        late.start()
        await world.until(lambda: not models_alone(late.state))


@simulated
async def test_a_model_alone_follows_a_growing_table_and_no_stump(tmp_path):
    async with World(tmp_path, task=None) as world:
        (first,) = world.join("a")
        await made_alone(world, first)
        first.write(300)
        await world.until(lambda: len(models_alone(first.state)) == 2)
        assert sum(map(len, stored_sides(model_directory(first.state)))) == 300
        newest = model_directory(first.state)
        first.write(120)
        await world.wait(3 * PATIENCE)
        await first.kill()
        first.start()
        await world.wait(3 * PATIENCE)
        assert len(first.logged("120 rows in place of 300")) == 2
        assert model_directory(first.state) == newest


@simulated
async def test_a_coordinator_that_goes_in_the_first_rounds_leaves_a_model_alone(tmp_path):
    keys = WISHES["coordinator"]["keys"] | {"rounds": 20}
    async with World(tmp_path, keys=keys) as world:
        first, _ = world.join("a", "b")
        await world.until(lambda: first.round)
        await world.node.kill()
        await made_alone(world, first)


def test_the_commands_use_a_model_alone_and_say_so(tmp_path, monkeypatch, caplog):
    state = tmp_path / "waiting"

    async def story():
        async with World(tmp_path) as world:
            (first,) = world.join("a")
            await made_alone(world, first)
            first.back_up().rename(state)
            world.join("b")
            await world.until(lambda: first.has_model)

    def run(*arguments):
        warn_once.cache_clear()
        caplog.clear()
        done = CliRunner().invoke(app, [*arguments, "--state", str(state)], catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return done.output + caplog.text

    def serve(server):
        assert server.model_in_use().is_made_alone
        shutil.copytree(tmp_path / "a", state, dirs_exist_ok=True)
        assert not server.model_in_use().is_made_alone

    simulate(story, 0)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(ModelServer, "serve_forever", serve)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    assert "own rows alone" in run("predict", "b.csv")
    assert "own rows alone" in run("export", "--out", "model.safetensors")
    assert "does not examine" not in run("report", "--local", "--out", "report.html")
    assert "own rows alone" in run("serve", "--listen", "127.0.0.1:0")


@simulated
async def test_a_network_from_before_the_first_blend_is_named_as_such(tmp_path, monkeypatch):
    notes = []
    monkeypatch.setattr("peer.storage.generations.warn_once", notes.append)
    async with World(tmp_path, keys={"rounds": 30}) as world:
        a, b, early = world.join("a", "b", "early")
        await world.sent(early, lambda _: early.round >= 2)
        await early.stop()
        await world.until(lambda: a.has_model and b.has_model)
        load_model(a.state)
        assert not notes
        load_model(early.state)
        assert "the first usable model is not ready" in notes[0]
