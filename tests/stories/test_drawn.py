"""Stories that are drawn from seeds. `make release` also draws 500 new ones."""

import inspect
import os
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from tests.support.simulator.events import Events
from tests.support.simulator.promises import Promises, check
from tests.support.simulator.story import OF_BOARDS, OF_FLEETS, WITHOUT_FLEET, draw

OF_APPS = (4000024, 4000105, 4000146, 4000194)
"""These have a Flower app with a state, under masked sums, a coordinator, or gossip."""
SEEDS = [*WITHOUT_FLEET, *OF_FLEETS, *OF_BOARDS, *OF_APPS]
QUICK_SEED = 2
CI_SEEDS = (6, 10001, 10034, 920008, 931359, 2000006, 2000015, 2000034, 3000013, 4000146)
"""`make test` runs the quick seed, `make ci` also these, and `make release` the others."""


def tier_of(seed):
    if seed == QUICK_SEED:
        return pytest.mark.quick
    return pytest.mark.ci if seed in CI_SEEDS else pytest.mark.release


@pytest.fixture(scope="module")
def checked_trace(tmp_path_factory):
    """Return a function that checks a seed's story, once for all tests, and returns its trace."""
    return cache(lambda seed: check(draw(seed), tmp_path_factory.mktemp("story")))


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=tier_of(seed)) for seed in SEEDS])
def test_the_promises_hold(seed, checked_trace):
    assert checked_trace(seed)


def test_the_seeds_have_every_size_of_story():
    assert {2, 12} < {len(draw(seed).arrivals) for seed in SEEDS}


def test_the_seeds_of_ci_have_every_kind_of_story():
    assert set(CI_SEEDS) < set(SEEDS)
    stories = [draw(seed) for seed in (QUICK_SEED, *CI_SEEDS)]
    methods = inspect.getmembers(Events, inspect.iscoroutinefunction)
    kinds = {name for name, _ in methods if not name.startswith("_")} - {"run"}
    assert {event.kind for story in stories for event in story.events} == kinds
    assert any(arrival.is_opposed for story in stories for arrival in story.arrivals)
    assert {story.tickets for story in stories} == {False, True}
    assert {story.keys["method"] for story in stories} == {"auto", "cfl", "panm-grad", "panm-loss"}
    wishes = {wish for story in stories for wish in story.wishes}
    assert wishes == {"share", "epsilon", "task", "model"}
    arrivals = [arrival for story in stories for arrival in story.arrivals]
    assert {story.wishes.get("model") for story in stories} == {None, "custom", "flower"}
    assert any(arrival.listed for arrival in arrivals)
    devices = [arrival.device for arrival in arrivals if arrival.device]
    assert {device["form"] for device in devices} == {"npz", "function", "dataset"}
    assert {device["has_signals"] for device in devices} == {False, True}
    assert {device["has_other_bits"] for device in devices} == {False, True}


@pytest.mark.ci
def test_a_seed_repeats_every_byte_in_another_process(checked_trace):
    replayed = subprocess.run(
        [sys.executable, "-m", "tests.support.simulator", "6"], capture_output=True, text=True,
        cwd=Path(__file__).parents[2], env=os.environ | {"PYTHONHASHSEED": "1"}, check=True,
    )  # fmt: skip
    assert f"trace {checked_trace(6):.12}" in replayed.stdout


def test_a_failure_tells_its_story_and_how_to_replay_it(tmp_path, monkeypatch):
    async def fail(_):
        raise AssertionError("a broken promise")

    monkeypatch.setattr(Promises, "hold", fail)
    with pytest.raises(AssertionError) as failure:
        check(draw(5), tmp_path)
    assert str(draw(5)) in failure.value.__notes__[-1]
    assert failure.value.__notes__[-1].endswith("python -m tests.support.simulator --log 5")
