"""The verdict's interval covers the true difference, and no choice sees a test row."""

from dataclasses import replace
from unittest import mock

import numpy as np
import pytest

from peer import Plan
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.partition import PeerData
from peer.learning.blend import comparison
from peer.learning.blend.comparison import compare
from peer.learning.build import prepare
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import task_for
from simulations.populations.reference import ReferencePopulation
from tests.peer.learning.blend.made_up import site

TRIALS = 200


def scorer_of(metric):
    kind = "regression" if metric in ("rmse", "mae") else "classification"
    plan = Plan(n=2, data="own", task={"kind": kind, "metric": metric})
    return Scorer(plan, task_for(plan), 2)


def two_models(rng, metric, count):
    """Return labels, and the outputs of two models that share a part of their errors."""
    truth, shared = rng.normal(size=(2, count))
    guesses = [truth + 0.6 * shared + rng.uniform(0.1, 0.8) * rng.normal(size=count) for _ in "ab"]
    if metric in ("rmse", "mae"):
        return truth.astype(np.float32), *(guess[:, None] for guess in guesses)
    return (truth > 0.5).astype(int), *(np.column_stack([0 * g, g - 0.5]) for g in guesses)


def site_of(labels, **keys):
    """Return a site with these test labels, and the same for training."""
    x = np.zeros((len(labels), 1), np.float32)
    return PeerData(x, labels, x, labels, 1 if labels.dtype.kind == "f" else 2, (1,), **keys)


def share_covered(verdicts, truths):
    pairs = [(own.interval, truth) for own, truth in zip(verdicts, truths, strict=True)]
    told = [low <= truth <= high for (low, high), truth in filter(lambda pair: pair[0], pairs)]
    assert len(told) >= 0.75 * len(pairs)
    print(f"covered {sum(told)} of {len(told)}")
    return np.mean(told)


def split(scorer, index, labels, ours, theirs, *, rows):
    """Return the verdict of the first `rows`, and the difference on all the others."""
    verdict = compare(
        scorer, index, site_of(labels[:rows]), ours[:rows], theirs[:rows], kind="network"
    )
    rest = [comparison._score(scorer, labels[rows:], own[rows:]) for own in (ours, theirs)]
    return verdict, rest[0] - rest[1]


@pytest.mark.parametrize(
    "metric",
    [
        "accuracy",
        pytest.param("rmse", marks=pytest.mark.ci),
        *(
            pytest.param(m, marks=pytest.mark.release)
            for m in ("auc", "f1", "balanced_accuracy", "mae")
        ),
    ],
)
def test_the_interval_covers_the_true_difference(metric):
    found = []
    for seed in range(TRIALS):
        rng = np.random.default_rng(seed)
        models, rows = two_models(rng, metric, 10_000), int(rng.integers(10, 80))
        found.append(split(scorer_of(metric), seed, *models, rows=rows))
    assert share_covered(*zip(*found, strict=True)) >= 0.9


def federation(seed, sites, **keys):
    kind = "regression" if sites[0].classes == 1 else "classification"
    training = {"optimiser": "adamw", "lr": 0.02, "steps": 8, "batch": 16}
    plan = Plan(
        n=len(sites), rounds=4, seed=seed, method="auto", data="own", task={"kind": kind},
        training=training, **keys,
    )  # fmt: skip
    own = [Dataset(d.train_x, d.train_y, d.test_x, d.test_y, d.classes, d.shape) for d in sites]
    learners = [prepare(plan, i, dataset=dataset)[0] for i, dataset in enumerate(own)]
    population = ReferencePopulation(plan, plan.method, learners=learners)
    *_, last = population.run(evaluate_every=plan.rounds)
    return population, [row["verdict"] for row in last]


@pytest.mark.release
def test_it_does_so_in_small_federations():
    found = []

    def on_few_rows(scorer, index, data, ours, theirs, *, kind):
        found.append(split(scorer, index, data.test_y, ours, theirs, rows=10 + 7 * len(found) % 60))
        return found[-1][0]

    with mock.patch.object(comparison, "compare", on_few_rows):
        for seed in range(TRIALS // 2):
            classes = (0, 2, 3)[seed % 3]
            federation(seed, [site([seed, i], 30, 4000, classes) for i in range(2)])
    assert len(found) == TRIALS
    assert share_covered(*zip(*found, strict=True)) >= 0.9


@pytest.mark.parametrize(("metric", "rows"), [("accuracy", 9), ("rmse", 0), ("auc", 12)])
def test_with_too_few_rows_it_cannot_tell(metric, rows):
    labels, ours, theirs = two_models(np.random.default_rng(0), metric, rows)
    verdict = compare(scorer_of(metric), 0, site_of(labels), ours, theirs, kind="trees")
    assert (verdict.rows, verdict.interval) == (rows, None)
    # The outcome goes by the Brier score, which needs no rows of the second class.
    assert (verdict.outcome == "too few rows") == (rows < 10)


@pytest.mark.parametrize("metric", ["accuracy", "rmse"])
def test_it_knows_which_way_is_better(metric):
    labels, good, _ = two_models(np.random.default_rng(0), metric, 200)
    pairs = {"gain": (good, -good), "loss": (-good, good), "unclear": (good, good)}
    for outcome, pair in pairs.items():
        assert (
            compare(scorer_of(metric), 0, site_of(labels), *pair, kind="trees").outcome == outcome
        )


def test_other_test_rows_change_no_choice():
    sites = [site(i, train=20) for i in range(2)]
    others = [replace(own, test_x=-own.test_x, test_y=own.test_y[::-1].copy()) for own in sites]
    (first, told), (second, retold) = federation(0, sites), federation(0, others)
    for i in range(2):
        np.testing.assert_equal(*(own.tensors(i, own.exported[i]) for own in (first, second)))
        assert (told[i].alone_model, told[i].parts) == (retold[i].alone_model, retold[i].parts)
        assert told[i].federated != retold[i].federated


@pytest.mark.parametrize("classes", [0, 3])
def test_sites_of_one_row_and_without_test_rows_finish(classes):
    sites = [site(0, 1, 0, classes), site(1, 4, 3, classes), site(2, 16, 12, classes)]
    population, verdicts = federation(0, sites)
    assert [own.rows for own in verdicts] == [0, 3, 12]
    assert [own.interval is None for own in verdicts] == [True, True, False]
    assert np.isfinite(
        population.learners[0].outputs(population.exported[0], sites[2].test_x)
    ).all()


def test_a_tiny_site_does_not_take_its_trees_for_those_of_large_ones():
    sites = [site(0, 8, 400, 0), site(1, 300, 20, 0), site(2, 150, 20, 0)]
    _, (tiny, large, _) = federation(0, sites)
    assert "trees" in large.parts
    assert tiny.parts.keys() <= {"federated", "tuned-lightly", "tuned-heavily"}
    assert tiny.outcome == "gain"
