"""The intervals of a site and of the federation cover the true difference of errors."""

from dataclasses import replace
from functools import cache
from unittest import mock

import numpy as np
import pytest

from peer import Plan
from peer.data.dataset.dataset import Dataset
from peer.learning.blend import comparison
from peer.learning.blend.comparison import errors_of
from peer.learning.build import prepare
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import task_for
from peer.plan.tables.data import Scale
from simulations.populations.reference import ReferencePopulation
from tests.peer.learning.blend.small_federations import Tally, sites_of

FEDERATIONS = 200


@cache
def scorer_of(classes):
    plan = Plan(n=2, data="own", task={"kind": "classification" if classes > 1 else "regression"})
    return Scorer(plan, task_for(plan), classes)


def ridge(sites):
    """Return a function from inputs to outputs, fitted to the training rows of some sites."""
    x, y = (np.concatenate([getattr(d, name) for d in sites]) for name in ("train_x", "train_y"))
    classes = sites[0].classes
    y = np.eye(classes)[y] if classes > 1 else y[:, None]
    slopes = np.linalg.solve(x.T @ x + 3 * np.eye(4), x.T @ (y - y.mean(axis=0)))

    def outputs(inputs):
        fitted = inputs @ slopes + y.mean(axis=0)
        return np.log(fitted.clip(0.005)) if classes > 1 else fitted

    return outputs


def tally_of(rival, **keys):
    """Compare a model of all sites' rows with the `rival(site)` of each site."""
    tally = Tally()
    for seed in range(FEDERATIONS):
        sites = sites_of(seed, fresh=1000, **keys)
        ours, found = ridge([data for data, _ in sites]), []
        for index, pair in enumerate(sites):
            theirs, scorer = rival(pair[0]), scorer_of(pair[0].classes)
            target = Scale(centre=0, scale=10.0 ** (index % 3))
            found.append(
                [
                    errors_of(scorer, replace(d, target=target), ours(d.test_x), theirs(d.test_x))
                    for d in pair
                ]
            )
        tally.add(*zip(*found, strict=True))
    print(tally.coverage(), tally.said_gain(), tally.said_gain(truly=[False]))
    return tally


def test_both_intervals_cover_the_truth_and_the_federations_can_tell():
    tally = tally_of(lambda site: ridge([site]))
    assert min(tally.coverage().values()) >= 0.9
    assert max(tally.said_gain(truly=[False]).values()) <= 0.05
    assert tally.said_gain()["federation"] > 2 * tally.said_gain()["site"]


def test_on_labels_of_chance_a_model_that_is_nearer_to_a_constant_is_no_gain():
    def overfitted(site):
        return ridge([replace(site, train_x=site.train_x[:8], train_y=site.train_y[:8])])

    tally = tally_of(overfitted, signal=0)
    assert min(tally.coverage().values()) >= 0.9
    assert max(tally.said_gain().values()) <= 0.05


@pytest.mark.release
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("signal", [1, 0])
def test_they_do_so_in_federations_of_auto(signal):
    """Each site's test set is its few rows and then the fresh ones, and is cut for the verdict."""
    tally, compare = Tally(), comparison.compare
    training = {"optimiser": "adamw", "lr": 0.02, "steps": 8, "batch": 16}
    for seed in range(FEDERATIONS):
        sites, found = sites_of(seed, signal=signal), {}

        def on_few_rows(scorer, index, _, ours, theirs, *, kind, sites=sites, found=found):
            (data, fresh), m = sites[index], len(sites[index][0].test_y)
            verdict = compare(scorer, index, data, ours[:m], theirs[:m], kind=kind)
            found[index] = verdict.error, errors_of(scorer, fresh, ours[m:], theirs[m:])
            return verdict

        plan = Plan(
            n=len(sites), rounds=4, seed=seed, method="auto", data="own", training=training,
            task=scorer_of(sites[0][0].classes).plan.task,
        )  # fmt: skip
        learners = [prepare(plan, i, dataset=joined(*pair))[0] for i, pair in enumerate(sites)]
        with mock.patch.object(comparison, "compare", on_few_rows):
            list(ReferencePopulation(plan, plan.method, learners=learners).run(evaluate_every=4))
        tally.add(*zip(*found.values(), strict=True))
    false = tally.said_gain(truly=[False]) if signal else tally.said_gain()
    print(f"covered {tally.coverage()}; gain {tally.said_gain()}; with nothing to gain {false}")
    assert min(tally.coverage().values()) >= 0.9
    assert max(false.values()) <= 0.05


def joined(data, fresh):
    x, y = np.concatenate([data.test_x, fresh.test_x]), np.append(data.test_y, fresh.test_y)
    dataset = Dataset(data.train_x, data.train_y, x, y, data.classes, data.shape)
    return replace(dataset, train_unit=data.train_unit)
