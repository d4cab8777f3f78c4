"""The model alone of a user's module is a fair rival at any size, and luck is no verdict."""

import numpy as np
import pytest
import torch
from torch import nn

import panmesh
from peer.learning.blend.comparison import compare, errors_of, row_errors
from peer.learning.ending.training import OWN
from peer.metrics.difference import Errors, Overall, of_site, terms_of
from peer.metrics.verdict import Verdict
from peer.storage.runs.rows import read_metrics
from tests.own_code.test_tailored import fleet_plan, learner_of

pytestmark = pytest.mark.ci
SHAPE = (4, 5)
TESTS = 300


def drawn(count, task, signal):
    """Return samples of whose labels the inputs tell the more, the larger the `signal` is."""
    x = torch.randn(count, *SHAPE)
    if task == "regression":
        return x, signal * x[:, 0, 0] + torch.randn(count)
    y = torch.arange(count) % 3
    x[torch.arange(count), 0, y] += signal
    return x, y


def site_of(count, task="classification", signal=0.0):
    parts = (torch.utils.data.TensorDataset(*drawn(n, task, signal)) for n in (count, TESTS))
    return tuple(map(torch.utils.data.DataLoader, parts))


def module_for(task):
    outputs = 1 if task == "regression" else 3
    return lambda: nn.Sequential(nn.Flatten(), nn.Linear(20, 64), nn.ReLU(), nn.Linear(64, outputs))


def learner_at(site, task="classification", rounds=12, lr=0.02, **keys):
    """Return a site's learner, with a rate that is high enough to overfit."""
    keys |= {"training.optimiser": "damped-adamw"}
    keys |= {"training.lr": lr / (3 if task == "regression" else 1)}
    plan = fleet_plan(n=2, rounds=rounds, **{"task.kind": task, "final.verdict": True}, **keys)
    return learner_of(plan, 0, site, module_for(task))


def error_of(learner, outputs):
    return row_errors(learner._scorer, learner._data, outputs).mean()


def error_of_last_round(learner):
    last = learner.alone.model.last_forms()[0]
    return error_of(learner, learner.alone.networks(None).outputs(last, learner._data.test_x))


@pytest.mark.parametrize("task", ["classification", "regression"])
@pytest.mark.parametrize("count", [5, 12, 40, 500])
def test_the_model_alone_is_never_worse_than_a_constant_answer(task, count):
    torch.manual_seed(count)
    learner = learner_at(site_of(count, task), task, rounds=6)
    learner.alone.train(6)
    verdict = learner._verdict(learner.initial())
    data = learner._data
    if task == "regression":
        constant = np.square((data.test_y - data.train_y.mean()) * data.target.scale).mean()
        assert verdict.alone <= np.sqrt(constant) * (1 + 1e-5)
    else:
        shares = np.bincount(data.train_y) / len(data.train_y)
        constant = min(np.square(shares - np.eye(3)[data.test_y]).sum(1).mean(), 2 / 3)
        assert verdict.alone >= np.mean(data.test_y == shares.argmax())
    assert verdict.error.alone <= constant * (1 + 1e-5)


@pytest.mark.parametrize("count", [20, 40, 200])
def test_a_classifier_that_is_too_sure_is_softened(count):
    torch.manual_seed(0)
    learner = learner_at(site_of(count, signal=0.7))
    learner.alone.train(12)
    assert error_of(learner, learner.alone.tested()) < 0.9 * error_of_last_round(learner)


@pytest.mark.ci("cfl")
@pytest.mark.parametrize("method", ["auto", "cfl"])
def test_the_model_alone_avoids_overfitting_and_loses_nothing_without_it(method):
    def alone(signal, **keys):
        torch.manual_seed(0)
        site = site_of(250, "regression", signal)
        learner = learner_at(site, "regression", 30, method=method, **keys)
        learner.alone.train(30)
        return error_of(learner, learner.alone.tested())

    assert alone(0.0) < 0.8 * alone(0.0, tailored=False)
    assert alone(30.0) < 1.05 * alone(30.0, tailored=False)


@pytest.mark.parametrize("task", ["classification", "regression"])
def test_the_model_alone_is_the_same_round_by_round_and_after_restarts(task):
    torch.manual_seed(0)
    site = site_of(250, task)
    at_once, stepwise = (learner_at(site, task, 30) for _ in "ab")
    at_once.alone.train(30)
    for t in range(1, 31):
        stepwise.alone.train(t)
        if t in (1, 5, 9, 16):
            state = stepwise.local_state()
            stepwise = learner_at(site, task, 30)
            stepwise.restore(state)
    np.testing.assert_equal(at_once.local_state(), stepwise.local_state())
    assert np.array_equal(at_once.alone.tested(), stepwise.alone.tested())


@pytest.mark.parametrize(("lr", "is_raised"), [(0.00002, True), (0.02, False)])
def test_the_model_alone_leaves_a_timid_rate(lr, is_raised):
    torch.manual_seed(0)
    learner = learner_at(site_of(200, signal=3.0), lr=lr)
    learner.alone.train(12)
    assert (learner.progress.trainings[OWN].rate > 10) == is_raised
    assert error_of(learner, learner.alone.tested()) < 0.1


def test_another_network_trained_alone_is_seldom_a_gain_or_a_loss():
    with_luck, without = [], []
    for draw in range(4):
        torch.manual_seed(draw)
        site = site_of(60, "regression", 3.0)
        learners = [learner_at(site, "regression", 6, seed=seed) for seed in range(4)]
        for learner in learners:
            learner.alone.train(6)
        tested = [learner.alone.tested() for learner in learners]
        for learner, alone in zip(learners, tested, strict=True):
            scorer, data = learner._scorer, learner._data
            otherwise = learner.alone.tested_otherwise()
            for other in (outputs for outputs in tested if outputs is not alone):
                told = compare(scorer, 0, data, other, alone, kind="network", otherwise=otherwise)
                with_luck.append(told.outcome != "unclear")
                without.append(of_site(errors_of(scorer, data, other, alone)).outcome != "unclear")
    print(f"false verdicts: {np.mean(with_luck):.0%}, and {np.mean(without):.0%} without the luck")
    assert np.mean(with_luck) <= 0.1 < np.mean(without)


@pytest.mark.parametrize("task", ["classification", "regression"])
def test_a_trial_has_the_verdicts_of_its_devices(task, tmp_path):
    torch.manual_seed(0)
    sites = {"noise": site_of(12, task), "signal": site_of(100, task, 3.0)}
    model = module_for(task)
    trial = panmesh.simulate_sites(sites, model=model, methods="auto", rounds=4)
    metric = "rmse" if task == "regression" else "accuracy"
    lines = {row["site"]: row for row in trial.scores if row["method"] == "best-alone"}
    for peer in panmesh.run(trial.plan, data=sites, model=model, state=tmp_path):
        told = trial.verdicts[peer.site]
        live = read_metrics(peer.state)[-1].verdict
        assert of_site(live.error).to_json()["interval"] == pytest.approx(
            told["error"]["interval"], 1e-3
        )
        assert live.alone_model == told["alone_model"] == lines[peer.site]["chosen"]
        assert live.alone == pytest.approx(lines[peer.site][metric], 1e-4)
    assert lines["signal"]["chosen"] == "network"
    assert task == "classification" or lines["noise"]["chosen"] == "mean"


def errors_with(luck):
    return Errors(
        measure="loss", federated=0.9, alone=1.0, scale=1, units=100, standard_error=0.06,
        freedom=99, surprise=0, correlation=None, luck=luck,
    )  # fmt: skip


def test_more_test_rows_are_promised_only_where_they_can_outweigh_the_luck():
    def needed(luck):
        scores = {"federated": 0.9, "alone": 1.0, "alone_model": "network"}
        return Verdict(rows=100, error=errors_with(luck), **scores).rows_needed

    assert (needed(0), needed(0.03), needed(0.04)) == (280, 720, None)


def test_a_masked_sum_tells_nothing_of_one_sites_luck():
    own = errors_with(0.03)
    overall = Overall.of([3 * term for term in terms_of(own)], 3, own)
    assert "luck" not in overall.model_dump()["errors"]
