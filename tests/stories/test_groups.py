"""Groups of sites through late arrivals, restarts, crashes, revocations and floors."""

import numpy as np
import pytest

from panmesh import load_model
from tests.stories.test_fits import FITTED, OFTEN, agreed
from tests.support.grouped import GroupSums, groups_in
from tests.support.simulator import tables
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

pytestmark = pytest.mark.release
LEVELS = pytest.mark.parametrize("share", ["models", pytest.param("sums", marks=pytest.mark.ci)])
GROUPS = [(0, 1, 2), (3, 4, 5)]


def join(world, names):
    """Start some sites. Those from d on have the opposite labels."""
    return [world.join(n, rows=tables.rows_of(n, 200, is_opposed=n >= "d"))[0] for n in names]


def accuracy(site):
    unseen = tables.rows_of("unseen", 300, is_opposed=site.name >= "d")
    predicted = load_model(site.state).estimator().predict(unseen)
    return np.mean(predicted == [row[tables.LABEL] for row in unseen])


def group_of(site):
    """Return the group whose models are in the blend of a running site."""
    place = site.rounds and site.rounds.learner.progress.place
    return place and place.group


@pytest.mark.release
@LEVELS
@simulated
async def test_two_groups_outlast_a_restart_and_a_late_device_finds_its_own(tmp_path, share):
    async with World(tmp_path, share=share, min_peers=6, keys=OFTEN) as world:
        sums = GroupSums(world.patch)
        sites = join(world, "abcdef")
        await agreed(world, sites, 6)
        first = sites[0].common
        assert groups_in(first) == GROUPS
        assert min(map(accuracy, sites)) > 0.7

        for site in sites:
            await site.kill()
        for site in sites:
            site.start()
        await agreed(world, sites, 6)
        assert sites[0].common.digest == first.digest
        assert [len(site.logged(FITTED)) for site in sites] == [1] * 6
        assert [*map(group_of, sites)] == [0, 0, 0, 1, 1, 1]

        for site in sites[:2]:  # so that no new fit can list the late device
            await site.stop()
        (late,) = join(world, "g")
        await world.until(lambda: late.has_model)
        assert late.common.digest == first.digest
        assert group_of(late) == 1
        assert accuracy(late) > 0.7
        assert sums.too_few == []


@simulated
async def test_a_crash_in_the_fit_leaves_a_group_of_two_without_totals(tmp_path):
    async with World(tmp_path, min_peers=6) as world:
        sums = GroupSums(world.patch)
        *rest, lost = join(world, "abcdef")
        await world.sent(lost, lambda _: {3, 4, 5} in sums.opened, 120)
        await lost.kill()
        await world.until(lambda: all(site.has_model and site.common for site in rest))
        assert {site.common.grouping.answer for site in rest} == {"dissolved"}
        assert min(map(accuracy, rest)) > 0.7
        assert sums.too_few == []


@pytest.mark.release
@pytest.mark.release
@LEVELS
@simulated
async def test_a_revocation_leaves_a_group_of_two_without_totals(tmp_path, share):
    async with World(tmp_path, share=share, min_peers=6, keys=OFTEN) as world:
        sums = GroupSums(world.patch)
        *rest, revoked = sites = join(world, "abcdef")
        await agreed(world, sites, 6)
        assert groups_in(revoked.common) == GROUPS
        world.revoke(revoked)
        await agreed(world, rest, 5, 300)
        assert rest[0].common.grouping.answer == "few-sites"
        await world.until(lambda: {*map(group_of, rest)} == {None})
        assert min(map(accuracy, rest)) > 0.7
        assert sums.too_few == []
