"""An owner goes back to an earlier model, and a server follows the model in use."""

import json
from functools import partial

import numpy as np
import pytest

from panmesh import load_model
from peer.errors import StateError, UserError
from peer.export.serving.following import Follower
from peer.storage.checkpoint import USABLE
from peer.storage.generations import model_directory
from tests.peer.export.asking import ask, peer, served
from tests.support.faults import copied
from tests.support.simulator.seams import simulate, simulated
from tests.support.simulator.world import World

KEYS = {"pace": 10, "renew": 2}


def listed(state):
    return json.loads(peer(f"rollback --state {state} --json"))


@simulated
async def test_a_pin_outlives_renewals_a_crash_and_a_change(tmp_path):
    async with World(tmp_path, keys=KEYS) as world:
        a, _ = world.join("a", "b")
        await world.until(lambda: a.round == 4)
        first = load_model(a.state).arrays
        facts = {"generation": 1, "round": 4, "time": a.row.time, "score": a.row.accuracy}
        follower = Follower(a.state, a.load_model, follows=True)
        staying = Follower(a.state, a.load_model, follows=False)
        await world.until(lambda: a.round == 6)
        assert (follower.current().checkpoint.t, staying.current().checkpoint.t) == (6, 4)
        assert listed(a.state)["models"][0] == {"number": 1, "metric": "accuracy", **facts}
        assert (a.state / USABLE).samefile(a.state / "kept/2" / USABLE)
        assert (a.state / USABLE).samefile(a.state / "checkpoint-0.safetensors")

        assert "Model 1 is pinned" in peer(f"rollback 1 --state {a.state}")
        await a.kill()
        a.start()
        await world.until(lambda: a.round == 8)
        world.change()
        await world.until(lambda: a.generation == 2 and a.round == 14)
        kept = [(own["generation"], own["round"]) for own in listed(a.state)["models"]]
        assert kept == [(1, 4), (1, 8), (2, 6), (2, 8), (2, 10), (2, 12), (2, 14)]
        np.testing.assert_equal(follower.current().arrays, first)
        assert model_directory(a.state) == a.state

        peer(f"rollback --lift --state {a.state}")
        assert follower.current().checkpoint.t == 14


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    async def learn():
        async with World(tmp_path_factory.mktemp("rollback"), keys=KEYS) as world:
            a, _ = world.join("a", "b")
            await world.until(lambda: a.round == 7)
        return a.state

    return simulate(learn)


@pytest.fixture
def state(stopped, tmp_path):
    """A stopped device that keeps the models of the rounds 4 and 6, and has pinned the first."""
    state = copied(stopped, tmp_path / "state")
    peer(f"rollback 1 --state {state}")
    return state


@pytest.mark.parametrize("flags", ["", "--common"])
def test_an_export_follows_the_pin(state, tmp_path, flags):
    peer(f"export --state {state} --out {tmp_path}/out.safetensors {flags}")
    assert load_model(tmp_path / "out.safetensors").checkpoint.t == 4


def test_the_report_follows_the_pin(state, tmp_path):
    peer(f"report --local --state {state} --out {tmp_path}/page.html")
    page = (tmp_path / "page.html").read_text()
    assert "Model 1 is pinned" in page
    assert "round 4" in page
    assert "round 6" not in page


def test_status_tells_of_the_pin(state):
    assert "model 1 is pinned" in peer(f"status --state {state} --local")


def test_a_server_keeps_the_last_good_model(state):
    follower = Follower(state, partial(load_model, state), follows=True)
    with served(state, successor=follower.current) as port:
        (state / "pin.json").write_text("{")
        assert ask(port, "", "GET /")[1]["round"] == 4
        peer(f"rollback --lift --state {state}")
        assert ask(port, "", "GET /")[1]["round"] == 6
        (state / USABLE).write_text("damaged")
        assert ask(port, "", "GET /")[1]["round"] == 6


def test_no_other_model_answers_for_a_damaged_pinned_one(state):
    file = state / "kept/1" / USABLE
    file.write_bytes(file.read_bytes()[:-4] + b"harm")
    with pytest.raises(StateError, match=f"{file} is damaged"):
        load_model(state)
    peer(f"rollback 2 --state {state}")
    with pytest.raises(StateError, match="is damaged"):
        peer(f"rollback 1 --state {state}")
    assert load_model(state).checkpoint.t == 6


@pytest.mark.parametrize(("words", "error"), [("3", "keeps no model 3"), ("2 --lift", "no number")])
def test_a_mistake_leaves_the_pin(state, words, error):
    with pytest.raises(UserError, match=error):
        peer(f"rollback {words} --state {state}")
    assert listed(state)["pinned"] == 1
