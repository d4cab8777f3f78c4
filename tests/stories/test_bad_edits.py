"""An edit of the plan ruins the federation's model, and the devices keep their models alone."""

import numpy as np
import pytest

from peer.learning.training import torch_learner
from peer.metrics.verdict import KEPT_MODEL
from peer.storage.runs.rows import read_metrics
from tests.stories.test_adjustments import edit, learn_by
from tests.stories.test_backups import QUICK
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World


def verdicts(site):
    return [row.verdict for row in read_metrics(site.state) if row.verdict]


@pytest.mark.parametrize("method", ["auto", "cfl"])
@simulated
async def test_a_ruinous_rate_leaves_the_model_alone_as_it_was(tmp_path, method):
    keys = {"method": method, "pace": 30, "renew": 2, "final": {"blend": method == "auto"}}
    async with World(tmp_path, model="custom", keys=keys) as world:
        a, b = world.join("a", "b", form="npz", rows=300)
        await world.until(lambda: a.has_model and b.has_model)
        before = verdicts(a)[-1]
        await edit(world, {"training.lr": 8.0})
        await learn_by(world, {"training.lr": 8.0}, [a, b])
        count = len(verdicts(a))
        await world.until(lambda: len(verdicts(a)) > count)
        after = verdicts(a)[-1]
        # It has gone on for some rounds, at the founding rate.
        assert after.error.alone == pytest.approx(before.error.alone, rel=0.05)
        if method == "auto":
            assert after.federated >= before.alone - 0.02
        else:
            assert after.error.federated == before.error.federated
            assert KEPT_MODEL in after.warnings


@simulated
async def test_the_model_alone_passes_over_a_founding_batch_that_cannot_train(tmp_path):
    keys = {"pace": 30, "renew": 2, "training": {"batch": 1, "steps": 2}}
    async with World(tmp_path, model="custom", keys=keys) as world:
        a, b = world.join("a", "b", form="npz")
        await world.until(lambda: a.has_model and b.has_model)
        sizes = set()
        batches = torch_learner.TorchLearner._batches

        def watched(learner, t):
            sizes.update(map(len, batches(learner, t)))
            return batches(learner, t)

        world.patch.setattr(torch_learner, "fewest_in_batch", lambda _: 2)  # as with BatchNorm
        world.patch.setattr(torch_learner.TorchLearner, "_batches", watched)
        await edit(world, {"training.batch": 8})
        await learn_by(world, {"training.batch": 8}, [a, b])
        sizes.clear()
        await a.stop()
        count = len(verdicts(a))
        a.start()
        await world.until(lambda: len(verdicts(a)) > count)
        assert a.rounds.plan.founding.training.batch == 1
        assert sizes == {8}


@pytest.mark.parametrize(
    ("method", "tickets", "remedy"),
    [
        ("panm-loss", True, "bootstrap change"),
        ("cfl", True, "bootstrap change"),
        ("panm-loss", False, "fresh states"),
    ],
)
@simulated
async def test_lasting_divergence_names_its_remedy(tmp_path, method, tickets, remedy):
    keys = QUICK | {"method": method}
    async with World(tmp_path, tickets=tickets, model="custom", keys=keys) as world:
        a, b = world.join("a", "b", form="npz")
        await world.until(lambda: a.has_model and b.has_model)
        world.patch.setattr(torch_learner.TorchLearner, "fit", lambda _, model, t: model * np.nan)
        await world.until(lambda: a.logged("keeps diverging"))
        assert len(a.logged("training diverged")) == 3
        assert remedy in a.logged("keeps diverging")[0]
        await edit(world, {"training.lr": 0.003})
        await world.until(lambda: len(a.logged("keeps diverging")) == 2)
        assert len(a.logged("standardised")) == 1
