"""A site with a table keeps its blend while renewals are clearly worse, as long as it may."""

import numpy as np
import pytest

from peer.base.condition import Cause
from peer.learning.ending.renewals import IN_USE, LONGEST_STAY, STANDING
from peer.learning.training.sklearn_learner import EstimatorLearner
from peer.metrics.verdict import KEPT_MODEL
from peer.storage.checkpoint import newest_checkpoint
from peer.tables.models.candidates import TableCandidates
from tests.support.simulator import tables
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

UNSEEN = tables.rows_of("unseen", 300)
KEYS = {"pace": 30, "renew": 2, "final": {"sums": False}}


def scores(site):
    return site.load_model().estimator().predict_proba(UNSEEN)


def ruin(world):
    """Let all later blends be the federated network alone, which answers the wrong way round."""
    fit = EstimatorLearner.fit
    world.patch.setattr(EstimatorLearner, "fit", lambda own, _, t: -fit(own, own.initial(), t))
    world.patch.setattr(TableCandidates, "shares", lambda *_: {"federated": 1.0})


async def renewal(site):
    """Wait for the next renewal, and tell whether the site has kept its model."""
    t = site.world.plan.periods.end_of(site.round + 1)
    await site.world.until(lambda: site.round >= t)
    return KEPT_MODEL in site.verdict.warnings


@pytest.mark.ci
@simulated
async def test_a_blend_outlasts_new_rows_and_a_restart_but_no_deletion(tmp_path):
    async with World(tmp_path, keys=KEYS) as world:
        a, b = world.join("a", "b", rows=300)
        await world.until(lambda: a.has_model and b.has_model)
        first = scores(a)
        ruin(world)
        assert await renewal(a)
        a.write(400)
        await world.until(lambda: a.round % 2)
        await a.kill()
        assert [n for n in newest_checkpoint(a.state).local if IN_USE in n] == [STANDING]
        a.start()
        await renewal(a)
        assert await renewal(a)
        assert a.rows_in_use == 400
        np.testing.assert_array_equal(scores(a), first)

        a.write(tables.rows_of("a", 400)[10:])
        await renewal(a)
        await renewal(a)
        assert not np.allclose(scores(a), first, atol=0.1)

        assert KEPT_MODEL in b.verdict.warnings
        while await renewal(b):
            assert b.round <= (LONGEST_STAY + 1) * world.plan.rounds


@pytest.mark.release
@pytest.mark.parametrize("rows", [40, 120, 600])
@pytest.mark.parametrize("sums", [False, True])
@simulated
async def test_ordinary_renewals_are_all_taken(tmp_path, sums, rows):
    async with World(tmp_path, keys=KEYS | {"final": {"sums": sums}}) as world:
        sites = world.join("a", "b", "c", rows=rows)
        await world.until(lambda: sites[0].round >= 30, 2000)
        assert not any(site.logged("clearly worse") for site in sites)


@pytest.mark.release
@simulated
async def test_a_site_that_hides_its_scores_tells_nobody_of_a_kept_model(tmp_path):
    async with World(tmp_path, share="sums", keys={"pace": 30, "renew": 2}) as world:
        a, *_ = world.join("a", "b", "c")
        await world.until(lambda: a.has_model)
        condition = a.rounds.state.condition
        world.patch.setattr("peer.rounds.live.model_notices.kept_from", lambda _: 4)
        await world.wait(120)
        assert Cause.KEPT_MODEL in condition.notices
        assert not (await world.status()).peers_with(Cause.KEPT_MODEL)
