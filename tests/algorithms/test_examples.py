"""The three examples follow their papers on every backend, and keep what the papers promise."""

import networkx as nx
import numpy as np
import pytest
import torch

from tests.algorithms import problem
from tests.algorithms.problem import ARROWS, FEATURES, FILES, FOLDER, KITE, OPTIMUM, N, solve

pytestmark = pytest.mark.usefixtures("examples")

CASES = {
    "push-sum": (problem.push_sum, [ARROWS, ARROWS.reverse()], 4 * FEATURES + 8),
    "gradient-tracking": (problem.gradient_tracking, [KITE, nx.cycle_graph(N)], 2 * 4 * FEATURES),
    "choco-sgd": (problem.choco_sgd, [KITE], 2 * (4 + 4)),
}
"""Of each method: its rule in numpy, its graphs in turn, and the bytes of one message."""
ROUNDS = 12


def check_against_numpy(method, backend):
    rule, graphs, size = CASES[method]
    result, weights = solve(method, graphs, ROUNDS, backend=backend)
    np.testing.assert_allclose(weights, rule(graphs, ROUNDS), rtol=0, atol=1e-5)
    arrows = sum(graphs[t % len(graphs)].to_directed().number_of_edges() for t in range(ROUNDS))
    assert result.summary[0]["bytes_sent"] == arrows * size
    return weights


@pytest.mark.parametrize("backend", ["laboratory", "virtual"])
@pytest.mark.parametrize("method", CASES)
def test_an_example_equals_its_rule_in_numpy(method, backend):
    check_against_numpy(method, backend)


@pytest.mark.release
@pytest.mark.parametrize("method", CASES)
def test_real_processes_give_the_same_bits(method):
    real = check_against_numpy(method, "processes")
    assert (real == check_against_numpy(method, "laboratory")).all()


def test_push_sum_finds_the_true_mean_on_unbalanced_arrows():
    def take_own_value(module, batches, t):
        if t == 1:
            module.weight.data.copy_(next(iter(batches))[0][:1])

    mean = problem.X[:, 0].mean(axis=0)
    _, pushed = solve("push-sum", ARROWS, 40, train=take_own_value)
    np.testing.assert_allclose(pushed, np.tile(mean, (N, 1)), atol=1e-5)
    with pytest.warns(UserWarning, match="mean"):
        _, mixed = solve("dpsgd", ARROWS, 40, train=take_own_value)
    assert np.abs(mixed - mean).max() > 0.1


@pytest.mark.release
def test_gradient_tracking_reaches_the_optimum_where_dpsgd_keeps_a_bias():
    ring = nx.cycle_graph(N)
    _, tracked = solve("gradient-tracking", ring, 100, evaluate_every=100)
    _, mixed = solve("dpsgd", ring, 100, evaluate_every=100)
    assert np.abs(tracked - OPTIMUM).max() < 1e-5
    assert np.linalg.norm(mixed.mean(axis=0) - OPTIMUM) > 0.01


def test_the_numpy_rules_take_the_gradient_of_the_examples_step():
    module = problem.network()
    problem.STUDY["step"](module, problem.STUDY["loaders"](2)[0], 1)
    stepped = problem.START - problem.LR * problem.gradients(np.tile(problem.START, (N, 1)))[2]
    torch.testing.assert_close(module.weight[0], torch.tensor(stepped).float())


@pytest.mark.parametrize("name", FILES)
def test_an_example_has_at_most_sixty_lines(name):
    assert len((FOLDER / f"{name}.py").read_text(encoding="utf-8").splitlines()) <= 60
