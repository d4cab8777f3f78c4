"""The mixing matrices and the shares that `simulate_topology` reports."""

import runpy
import warnings
from collections import Counter
from pathlib import Path

import networkx as nx
import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, TensorDataset

from panmesh import Algorithm, PanmeshWarning, UserError, similarity, simulate_topology
from peer.base.logs import collected_warnings
from peer.matching import registry
from peer.metrics.rows import TopologyRow
from peer.plan import Plan
from simulations.reports.topology_text import measure_lines
from simulations.scenarios.applied_mixing import AppliedMixing, warn_of_planned_bias
from simulations.scenarios.backends import run_on
from simulations.scenarios.spectral_gap import gap_of
from tests.simulations.scenarios.virtual.test_mixing import scenario_of

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]
ROUNDS = 6
SMALL = {"partition": {"train_per_peer": 10, "test_per_peer": 10}}
UNBALANCED = nx.DiGraph([(0, 1), (1, 2), (2, 3), (3, 0), (0, 2), (1, 3), (0, 3)])
PUSH_SUM = Path(__file__).parents[3] / "examples/algorithms/push_sum.py"


class Overshooting(Algorithm):
    """Counts its first source negatively, and the others alike."""

    def send(self, now):
        return {j: {"x": now.model + now.update} for j in now.receivers}

    def mix(self, now, received):
        weights = {j: -0.25 if j == min(received) else 1.0 for j in received} | {now.index: 1.0}
        models = {j: message["x"] for j, message in received.items()}
        return now.average(now.model + now.update, models, weights)


class Plain(Overshooting):
    def mix(self, now, received):
        models = {j: message["x"] for j, message in received.items()}
        weights = dict.fromkeys([now.index, *received], 1.0)
        return now.average(now.model + now.update, models, weights)


@pytest.fixture(autouse=True)
def own_methods():
    before = registry.own_methods()
    for name in before:
        del registry._methods[name]
    registry.adopt_methods({"overshooting": Overshooting, "plain": Plain})
    runpy.run_path(str(PUSH_SUM))
    yield
    for name in registry.own_methods():
        del registry._methods[name]
    registry.adopt_methods(before)


class Trace(torch.nn.Module):
    """Its entry [t - 1, j] is what peer j's training of round t counts in this model."""

    def __init__(self, n):
        super().__init__()
        self.trace = torch.nn.Parameter(torch.zeros(ROUNDS, n))


def loaders(index):
    samples = TensorDataset(torch.full((4 + 3 * index,), index))
    return DataLoader(samples, batch_size=50), DataLoader(samples, batch_size=50)


def mark(module, batches, t):
    [indices] = next(iter(batches))
    with torch.no_grad():
        module.trace[t - 1, indices[0]] += 1


def own_share(module, batches):
    [indices] = next(iter(batches))
    return {"accuracy": float(module.trace[0, indices[0]].clamp(0, 1))}


def traced(graphs, n, plan, **more):
    code = {"model": lambda: Trace(n), "train": mark, "evaluate": own_share}
    plan = {"rounds": ROUNDS, **plan}
    return simulate_topology(graphs, plan, data=loaders, keep_models=True, **code, **more).runs[0]


def drawn_graphs(rng, n):
    """Return one to three graphs in turn, perhaps with arrows, perhaps with weights."""
    is_directed, is_weighted = rng.random(2) < 0.5
    graphs = []
    for _ in range(rng.integers(1, 4)):
        w = rng.random((n, n)) * (rng.random((n, n)) < 0.45) * (1 - np.eye(n))
        w = w if is_directed else w + w.T
        w /= 1.1 * max(w.sum(axis=1).max(), 1)
        graphs.append(
            nx.from_numpy_array(
                w.T if is_weighted else (w.T > 0).astype(int),
                create_using=nx.DiGraph if is_directed else nx.Graph,
            )
        )
    return graphs


METHODS = ["dpsgd", "epidemic", "random", "fixed", "panm-grad", "local", "overshooting"]


@pytest.mark.parametrize(
    "seed",
    [*range(28), *(pytest.param(seed, marks=pytest.mark.release) for seed in range(28, 140))],
)
def test_the_reported_matrices_are_the_weights_that_the_peers_get(seed):
    rng = np.random.default_rng(seed)
    n, k, method = int(rng.integers(4, 9)), int(rng.integers(1, 4)), METHODS[seed % len(METHODS)]
    graphs = drawn_graphs(rng, n)
    killed = {"second": float(rng.uniform(0.01, 0.1)), "do": "kill", "peers": [0]}
    more = [
        {"backend": "laboratory", "churn": 0.2 * (seed % 8 == 0)},
        {"churn": 0.2},
        {"events": [killed], "links": {"latency": 0.01}},
        {"churn": 0.1, "peers": {"speed": {"uniform": [10, 1000]}}, "links": {"loss": 0.1}},
    ][seed % 4]
    is_weighted = method != "overshooting" and rng.random() < 0.5
    weighting = "samples" if is_weighted else "uniform"
    plan = {"method": method, "seed": seed, "matching": {"k": k, "weighting": weighting}}
    run = traced(graphs, n, plan, **more)

    finished = {(row.t, row.index) for row in run.metrics}
    expected = np.zeros((n, ROUNDS, n))
    product = np.eye(n)
    for t in range(1, ROUNDS + 1):
        w = run.mixing_matrix(t)
        assert w.sum(axis=1) == pytest.approx(1)
        edges = nx.to_numpy_array(graphs[(t - 1) % len(graphs)], range(n), weight=None).T
        assert not (w * (1 - edges - np.eye(n))).any()
        # A peer that is killed in a round may have given its trained model to others.
        sent = [i for i in range(n) if (t, i) in finished or np.delete(w[:, i], i).any()]
        before = expected.copy()
        expected[sent, t - 1, sent] += 1
        expected = np.tensordot(w, expected, 1)
        for i in range(n):
            if (t, i) not in finished:
                assert w[i, i] == 1
                expected[i] = before[i]
        product = w @ product
    for node, model in run.models.items():
        np.testing.assert_allclose(model["trace"], expected[node], atol=1e-5)
    assert set(run.models) == {i for _, i in finished}
    assert [*run.shares.values()] == pytest.approx(product.mean(axis=0))


@pytest.mark.parametrize("seed", range(6))
def test_epidemic_pushes_to_k_neighbours_or_to_all(seed):
    rng = np.random.default_rng(seed)
    n, k = int(rng.integers(5, 12)), int(rng.integers(1, 4))
    graphs = drawn_graphs(rng, n)
    plan = {"method": "epidemic", "seed": seed, "matching": {"k": k}}
    run = traced(graphs, n, plan, backend=["virtual", "laboratory"][seed % 2])
    for t in range(1, ROUNDS + 1):
        pushes = np.count_nonzero(run.mixing_matrix(t), axis=0) - 1
        graph = graphs[(t - 1) % len(graphs)]
        assert pushes.tolist() == [min(k, len(graph[j])) for j in range(n)]


def said_by(graph, method, rounds, **more):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        result = simulate_topology(graph, SMALL | {"method": method, "rounds": rounds}, **more)
    return result, [str(own.message) for own in caught if "the mean" in str(own.message)]


@pytest.mark.parametrize("backend", ["virtual", "laboratory"])
def test_dpsgd_on_unbalanced_arrows_is_warned_of(backend):
    result, [said] = said_by(UNBALANCED, "dpsgd", 20, backend=backend, evaluate_every=20)
    assert "one of 4 peers 58.5 % and another 7.32 %" in said
    assert "push-sum" in said
    [run], [line] = result.runs, result.summary
    columns = run.mixing_matrix(1, sparse=True).sum(axis=0)
    assert columns == pytest.approx([11 / 6, 13 / 12, 7 / 12, 1 / 2])
    assert run.shares == pytest.approx({0: 24 / 41, 1: 6 / 41, 2: 3 / 41, 3: 8 / 41})
    assert (line["least_share"], line["largest_share"]) == (run.shares[2], run.shares[0])
    assert "7.32 to 58.5 %" in str(result)
    assert "Metropolis" not in str(result)
    with pytest.raises(UserError, match="no round 0: they are 1 to 20"):
        run.mixing_matrix(0)


@pytest.mark.parametrize(
    ("graphs", "is_warned_of"),
    [
        ([nx.cycle_graph(5, nx.DiGraph)], False),
        ([nx.star_graph(4).to_directed()], False),
        ([nx.from_numpy_array(np.full((3, 3), 0.33))], False),
        ([nx.DiGraph([(0, 1, {"weight": 0.1}), (1, 0, {"weight": 0.3})])], True),
        ([nx.complete_graph(4), UNBALANCED], True),
        ([nx.path_graph(30, nx.DiGraph)], True),
    ],
)
def test_only_weights_that_lose_the_mean_are_warned_of(graphs, is_warned_of):
    scenario = scenario_of(graphs)
    with collected_warnings() as notes:
        warn_of_planned_bias(scenario)
    assert len(notes) == is_warned_of


@pytest.mark.parametrize("rounds", [1, 3, 25])
def test_push_sum_is_not_scolded(rounds):
    result, said = said_by(UNBALANCED, "push-sum", rounds, evaluate_every=25)
    assert not said
    assert (" equal " in str(result).splitlines()[1]) == (rounds == 25)


def test_an_own_algorithm_that_loses_the_mean_is_warned_of_once():
    graphs = {"arrows": UNBALANCED, "ring": nx.cycle_graph(4)}
    _, [said] = said_by(graphs, "plain", 6, seeds=range(2))
    assert said.startswith("plain has not kept the mean of the models on 'arrows'")


def test_methods_that_do_not_try_to_keep_the_mean_only_show_their_shares():
    similarity("alike")(lambda own, other: own.drift_sketch @ other.drift_sketch)
    result, said = said_by(UNBALANCED, "random", 6, methods=["random", "alike", "fedavg"])
    assert not said
    assert Counter(run.mixing.is_biased for run in result.runs[:2]) == {True: 2}
    central = result.runs[2]
    assert central.shares is central.mixing_matrix(1) is None
    assert "A dash: not known" in " ".join(str(result).split())


def test_the_lines_of_a_scenario_have_the_shares_and_what_they_leave_out(tmp_path):
    scenario = scenario_of([UNBALANCED], matching={"outer_momentum": 0.5}, **SMALL)
    with pytest.warns(PanmeshWarning, match="does not keep the mean"):
        simulate_topology(UNBALANCED, SMALL | {"method": "dpsgd", "rounds": 1})
    summary = run_on("laboratory", scenario, tmp_path, evaluate_every=12)
    line = measure_lines(scenario, summary, tmp_path)[-1]
    assert line.startswith("Shares of the consensus: 7.32 to 58.5 %")
    assert line.endswith("without outer momentum")


def test_the_shares_of_thousands_of_peers_need_no_dense_matrix():
    n = 20_000
    rows = [
        TopologyRow(t=t, index=i, weights={i: 0.5, 0: 0.5}) for t in (1, 2) for i in range(1, n)
    ]
    mixing = AppliedMixing(Plan(n=2, rounds=2).model_copy(update={"n": n}), rows)
    assert mixing.shares[:2] == pytest.approx([0.75 + 0.25 / n, 0.25 / n])
    assert mixing.is_biased


def base_two(n):
    """Return matchings after which n peers agree exactly, as those of the Base-2 graph of Y.
    Takezawa et al., NeurIPS 2023: hypercubes, of which each evens out with all smaller ones."""
    sizes = [2**power for power in reversed(range(n.bit_length())) if n >> power & 1]
    starts = np.cumsum([0, *sizes])
    within = [
        [
            (start + i, start + i + 2**bit, 1 / 2)
            for start, size in zip(starts, sizes, strict=False)
            for i in range(size)
            if 2**bit < size and not i >> bit & 1
        ]
        for bit in range(n.bit_length() - 1)
    ]
    assert len(sizes) == 2
    across = [(i, sizes[0] + i, sizes[0] / n) for i in range(sizes[1])]
    for edges in (*within, across, *within):
        w = np.eye(n, dtype=np.float32)
        for i, j, weight in edges:
            w[[i, j], [j, i]] = weight
            w[[i, j], [i, j]] = 1 - np.float32(weight)
        yield w


@pytest.mark.parametrize("n", [3, 5, 6, 12, 33, 96, 257])
def test_matrices_in_float32_that_agree_exactly_have_a_gap_of_one(n):
    graphs = [nx.from_numpy_array(w) for w in base_two(n)]
    assert gap_of(scenario_of(graphs, rounds=40)) == 1


def test_matrices_are_taken_as_they_are_written():
    matrices = np.array([*base_two(6)])
    plan = SMALL | {"method": "dpsgd", "rounds": len(matrices)}
    result = simulate_topology(matrices, plan)
    for t, w in enumerate(matrices, start=1):
        np.testing.assert_allclose(result.runs[0].mixing_matrix(t), w, atol=1e-7)
    assert result.summary[0]["spectral_gap"] == 1
    w = np.array([[0.9, 0.1, 0], [0, 0.5, 0.5], [0.25, 0, 0.75]])
    np.testing.assert_allclose(simulate_topology(w, plan).runs[0].mixing_matrix(1), w)
