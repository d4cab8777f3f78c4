"""The default training follows a site's size, and skewed classes part no sites."""

import numpy as np
import pytest
import torch
from torch import nn

from peer.learning.learner import innermost
from peer.learning.relaxation import RELAXATION, relaxation
from peer.learning.training.tailoring import Sizes, tailored
from peer.plan import Plan
from peer.plan.module_settings import module_training
from simulations.running.run import changed
from tests.own_code.made_up import clouds, network
from tests.own_code.test_tailored import fleet_plan, learner_of, plain, population, site

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]


def sizes_of(samples):
    return Sizes(samples=samples, batch=32, has_step=False)


def test_a_round_is_an_epoch_of_12_to_100_steps():
    plan = fleet_plan()
    steps = [tailored(plan, sizes_of(m)).training.steps for m in (20, 384, 1536, 3200, 10_000)]
    assert steps == [12, 12, 48, 100, 100]


@pytest.mark.parametrize("key", ["lr", "weight_decay"])
def test_a_large_site_takes_the_users_value_exactly(key):
    given = {f"training.{key}": 0.0123}
    plan = changed(Plan(n=2, training=module_training(given)), given)
    assert getattr(tailored(plan, sizes_of(5000)).training, key) == 0.0123


def test_a_large_site_begins_nearer_to_the_mean():
    plan = fleet_plan(n=2)
    small, large = (learner_of(plan, 0, site(count=count), plain) for count in (100, 2000))
    assert relaxation(plan, 2, small) == RELAXATION
    assert relaxation(plan, 2, large) == pytest.approx(RELAXATION * 384 / large.samples)


def test_a_long_round_hardly_moves_the_weights_of_an_absent_class():
    def linear():
        return nn.Sequential(nn.Flatten(), nn.Linear(6, 3))

    torch.manual_seed(0)
    x, y = clouds(6000, spread=1.0)
    moves = []
    for optimiser in "damped-adamw", "adamw":
        keys = {"training.optimiser": optimiser, "training.lr": 0.005, "training.weight_decay": 0.0}
        plan = fleet_plan(n=2, classes=3, **keys)
        learner = innermost(learner_of(plan, 0, (x[y < 2], y[y < 2]), linear))
        change = learner.fit(learner.initial(), 1) - learner.initial()
        by_class = np.linalg.norm(learner.manifest.unflatten(change)["1.weight"], axis=1)
        moves.append(by_class[2] / by_class[0])
    assert moves[0] < 0.1 and moves[1] > 0.5


def bags_of_skewed_sites(seed, concentration, *, conflict=False):
    """Return the bags of six sites. In a `conflict`, every second one swaps its labels in pairs."""
    torch.manual_seed(seed)
    rng = np.random.default_rng(seed)
    centres = torch.randn(10, 2, 3)
    sites = []
    for index, shares in enumerate(rng.dirichlet([concentration] * 10, size=6)):
        y = torch.from_numpy(rng.choice(10, 600, p=shares))
        x = centres[y] + 0.9 * torch.randn(600, 2, 3)
        sites.append((x, y ^ 1 if conflict and index % 2 else y))
    peers = population(sites, lambda: network(6, 10), seed=seed, classes=10, rounds=20)
    for _ in range(11):
        peers.step(evaluate=False)
    return [matcher.bag for matcher in peers.matchers]


@pytest.mark.release
@pytest.mark.parametrize("seed", range(3))
def test_sites_that_differ_only_in_their_class_shares_stay_together(seed):
    assert [*map(len, bags_of_skewed_sites(seed, 0.05))] == [5] * 6


@pytest.mark.release
def test_a_conflict_parts_skewed_sites_all_the_same():
    bags = bags_of_skewed_sites(0, 0.5, conflict=True)
    assert bags == [{*range(index % 2, 6, 2)} - {index} for index in range(6)]
