"""Devices choose one optimiser and rate, whoever comes late, restarts, stands still or lies."""

import pytest

from peer.base.condition import Cause
from peer.base.recipe import Chosen, Recipe
from peer.export.model import load_model
from peer.learning.training.recipe import SiteRecipe
from peer.network.wire.conditions import ToldChoice
from peer.network.wire.messages import RaceResult
from peer.rounds.live.race import LiveRace
from peer.storage.generations import model_directory
from tests.stories.test_adjustments import edit, learn_by
from tests.stories.test_disk_writes import join_with_signals
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import peer_status
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci
RACING = "choosing the optimiser"


def join(world, *names):
    return [join_with_signals(world, name, (3, 64)) for name in names]


def choice_of(site):
    return site.rounds.state.condition.training


@pytest.mark.ci("sums")
@pytest.mark.parametrize(
    "keys", [{"method": "auto"}, {"method": "cfl"}, {"share": "sums"}], ids=["auto", "cfl", "sums"]
)
@simulated
async def test_founders_choose_together_and_later_starts_do_not_race(tmp_path, keys):
    async with World(tmp_path, model="custom", min_peers=3, keys=keys | {"rounds": 9}) as world:
        founders = join(world, "a", "b", "c")
        await world.until(lambda: all(site.round >= 2 for site in founders))
        (chosen,) = set(map(choice_of, founders))
        assert chosen.sites == 3
        first = founders[0]
        await first.kill()
        first.start()
        (late,) = join(world, "d")
        await world.until(lambda: late.round and first.has_learned_since_start)
        assert choice_of(late) == choice_of(first) == chosen
        assert (len(first.logged(RACING)), late.logged(RACING)) == (1, [])
        await world.wait(10)  # until the health files are written
        assert f"The training is {chosen}" in " ".join(peer_status(first.state).text.split())
        is_told = "The training is" in (await world.status()).text
        assert is_told == ("share" not in keys)


@pytest.mark.parametrize("method", ["auto", "cfl"])
@simulated
async def test_an_edit_that_rules_out_the_winner_begins_another_race(tmp_path, method):
    async with World(tmp_path, model="custom", keys={"method": method, "pace": 30}) as world:
        sites = join(world, "a", "b")
        await world.until(lambda: all(site.round >= 2 for site in sites))
        other = "adamw" if choice_of(sites[0]).recipe.optimiser == "muon" else "muon"
        keys = {"training.optimiser": other}
        await edit(world, keys)
        await learn_by(world, keys, sites)
        (chosen,) = set(map(choice_of, sites))
        assert chosen.recipe.optimiser == other
        assert max(len(site.logged(RACING)) for site in sites) == 2


@simulated
async def test_no_errors_leave_a_device_that_shares_sums(tmp_path):
    answers = []
    answer = LiveRace._answer

    async def watched(race, request):
        answers.append(await answer(race, request))
        return answers[-1]

    async with World(tmp_path, model="custom", min_peers=3, keys={"share": "sums"}) as world:
        world.patch.setattr(LiveRace, "_answer", watched)
        sites = join(world, "a", "b", "c")
        await world.until(lambda: all(site.round for site in sites))
    assert answers
    assert not any(result.errors or result.samples for result in answers)


@pytest.mark.ci("kill")
@pytest.mark.parametrize("fault", ["kill", "standstill"])
@simulated
async def test_the_race_goes_on_without_a_lost_juror(tmp_path, fault):
    async with World(tmp_path, model="custom", min_peers=4, keys={"rounds": 9}) as world:
        *others, lost = join(world, "a", "b", "c", "d")
        lost.host.work = 0.5
        await world.until(lambda: lost.logged(RACING))
        if fault == "kill":
            await lost.kill()
        else:
            lost.suspend()
        await world.until(lambda: all(site.round for site in others), 120)
        (chosen,) = set(map(choice_of, others))
        (lost.start if fault == "kill" else lost.resume)()
        await world.until(lambda: lost.round)
        assert choice_of(lost) == chosen
        assert Cause.RACING not in lost.rounds.state.condition.notices


@simulated
async def test_one_liar_does_not_choose_for_the_founders(tmp_path):
    lie = Chosen(Recipe("damped-adamw", 0.00005), 12)
    answer = LiveRace._answer

    async def lying(race, request):
        if race._context.state.path.name == "d":
            return RaceResult(chosen=ToldChoice.of(lie))
        return await answer(race, request)

    async with World(tmp_path, model="custom", min_peers=4) as world:
        world.patch.setattr(LiveRace, "_answer", lying)
        *sites, _ = join(world, "a", "b", "c", "d")
        await world.until(lambda: all(site.round for site in sites))
        (chosen,) = set(map(choice_of, sites))
        assert (chosen.recipe != lie.recipe, chosen.sites) == (True, 3)


@simulated
async def test_a_device_alone_chooses_by_its_own_samples(tmp_path):
    async with World(tmp_path, model="custom") as world:
        (alone,) = join(world, "a")
        await world.until(lambda: alone.logged("made a model of this site's rows alone"))
        recipe = SiteRecipe()
        recipe.restore(load_model(model_directory(alone.state)).checkpoint.local)
        assert recipe.chosen.sites == 1
