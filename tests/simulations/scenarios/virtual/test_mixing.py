"""dpsgd against W @ X, and the spectral gap against closed forms."""

import networkx as nx
import numpy as np
import pytest

from peer.base.logs import collected_warnings
from simulations.scenarios import spectral_gap
from simulations.scenarios.spectral_gap import gap_of
from tests.support.softmax_scenarios import federate, make_learning, make_scenario

pytestmark = pytest.mark.ci


def scenario_of(graphs, tables=None, **plan):
    shapes = [
        {"kind": "edges", "edges": [*graph.edges(data=True)], "directed": graph.is_directed()}
        for graph in graphs
    ]
    topology = shapes[0] if len(shapes) == 1 else {"kind": "sequence", "graphs": shapes}
    tables = {"topology": topology | {"components": "any"}, **(tables or {})}
    return make_scenario(tables, **{"method": "dpsgd", "n": len(graphs[0]), **plan})


def metropolis(graph):
    linked = nx.to_numpy_array(graph, range(len(graph)), weight=None).T
    degrees = linked.sum(axis=1)
    w = linked / (1 + np.maximum.outer(degrees, degrees))
    return w + np.diag(1 - w.sum(axis=1))


def drawn(rng, form):
    """Return a mixing matrix of eight peers, and its graph."""
    w = rng.random((8, 8)) * (rng.random((8, 8)) < 0.4) * (1 - np.eye(8))
    w = w if form == "directed" else w + w.T
    w /= w.sum(axis=1).max()
    if form == "counts":
        graph = nx.from_numpy_array(np.ceil(20 * w))
        return metropolis(graph), graph
    full = w + np.diag(1 - w.sum(axis=1))
    kind = nx.DiGraph if form == "directed" else nx.Graph
    return full, nx.from_numpy_array((w if form == "no loops" else full).T, create_using=kind)


@pytest.mark.parametrize("churn", [0, 0.15])
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    "forms", [["loops"], ["no loops"], ["directed"], ["counts"], ["loops", "directed", "counts"]]
)
def test_a_round_is_training_and_then_w_times_x(forms, seed, churn, monkeypatch):
    rng = np.random.default_rng(seed)
    matrices, graphs = zip(*(drawn(rng, form) for form in forms), strict=True)
    tables = {"peers": {"speed": {"uniform": [100, 1000]}}, "churn": {"rate": churn}}
    scenario = scenario_of(graphs, tables, seed=seed)
    federation = federate(scenario)
    expected = {}
    known = federation.world.known
    monkeypatch.setattr(
        federation.world, "known", lambda i, t: expected.setdefault((i, t), known(i, t))
    )
    used = {(row.index, row.t): row.neighbours for _, row in federation.run()}
    learners = make_learning(scenario).learners
    x = np.array([own.initial() for own in learners])
    for t in range(1, 13):
        w = matrices[(t - 1) % len(matrices)].copy()
        here = [i for i in range(8) if (i, t) in used]
        for i in here:
            x[i] = learners[i].fit(x[i], t)
            for j in set(range(8)) - {i, *used[i, t]} if churn else ():
                # One that is known to be absent leaves its weight to the peer; one that fails in
                # the round leaves it to all.
                w[i, i] += 1e-12 + w[i, j] * (j not in expected[i, t])
                w[i, j] = 0
        x[here] = (w / w.sum(axis=1, keepdims=True) @ x)[here]
        distance = np.sqrt(x[here].var(axis=0).sum())
        assert federation.consensus.distance(t) == pytest.approx(distance, rel=1e-4)
    assert (len(used) < 96) == bool(churn)
    np.testing.assert_allclose(federation.models, x, atol=1e-6)


@pytest.mark.parametrize(
    ("graph", "note"),
    [
        (nx.karate_club_graph(), "add up to 42"),
        (nx.Graph([(0, 1, {"weight": -0.1}), (1, 2, {"weight": 0.5})]), "no number of 0 or more"),
        (nx.Graph([(0, 1), (1, 2, {"weight": 0.5})]), "no number of 0 or more"),
        (nx.DiGraph(np.array([[0.9, 0.1], [0.5, 0.5]])), "transpose"),
        (nx.DiGraph(np.roll(np.eye(4), 1, axis=0)), ""),
    ],
)
def test_other_weights_change_nothing(graph, note):
    with collected_warnings() as notes:
        scenario = scenario_of([graph])
    assert not any(data for *_, data in scenario.graph.edges(data=True))
    assert note in notes[0] if note else not notes


def test_a_new_edge_has_no_weight_but_one_that_returns_has_its_own():
    graph = nx.Graph([(0, 1, {"weight": 0.1}), (1, 2, {"weight": 0.2})])
    cut = {"round": 2, "do": "remove-edge", "edge": [0, 1]}
    for edge, weights in (([1, 0], {0: 0.1, 2: 0.2}), ([0, 2], {})):
        script = [cut, {"round": 4, "do": "add-edge", "edge": edge}]
        assert scenario_of([graph], {"script": script}).mixing(1, 4) == weights


@pytest.mark.parametrize("staleness", [0, 2, "async"])
@pytest.mark.parametrize("method", ["dpsgd", "panm-grad", "random", "epidemic"])
def test_every_method_keeps_to_the_graph_of_the_round(method, staleness):
    graphs = [nx.gnp_random_graph(10, 0.3, seed=seed) for seed in range(5)]
    tables = {"peers": {"speed": {"uniform": [100, 1000]}}, "churn": {"rate": 0.05}}
    scenario = scenario_of(graphs, tables, method=method, network={"staleness": staleness})
    choices = [choice for _, choice in federate(scenario).run()]
    assert any(choice.neighbours for choice in choices if choice.t > 5)
    assert all(set(own.neighbours) <= set(graphs[(own.t - 1) % 5][own.index]) for own in choices)


def ring_gap(n):
    return 2 / 3 * (1 - np.cos(2 * np.pi / n))


def weighted_ring(n, weight):
    return nx.Graph((i, (i + 1) % n, {"weight": weight}) for i in range(n))


MATCHINGS = [nx.Graph((i, (i + 1) % 12) for i in range(first, 12, 2)) for first in (0, 1)]


@pytest.mark.parametrize(
    ("graphs", "gap"),
    [
        ([nx.complete_graph(7)], 1),
        ([nx.cycle_graph(10)], ring_gap(10)),
        ([nx.cycle_graph(1000)], ring_gap(1000)),
        ([nx.path_graph(9)], ring_gap(18)),
        ([nx.star_graph(7)], 1 / 8),
        ([nx.convert_node_labels_to_integers(nx.hypercube_graph(4))], 2 / 5),
        ([nx.cycle_graph(9, nx.DiGraph)], 1 - np.cos(np.pi / 9)),
        ([nx.path_graph(60, nx.DiGraph)], 1 / 2),
        ([weighted_ring(8, 0.1)], 0.3 * ring_gap(8)),
        ([weighted_ring(8, 0.5)], 0),  # it swings for ever
        ([nx.empty_graph(5)], 0),
        (MATCHINGS[:1], 0),
        ([nx.DiGraph([(0, 1), (2, 1)])], 0),
        (MATCHINGS, 1 - np.cos(2 * np.pi / 12)),
        ([nx.cycle_graph(5)] * 300, ring_gap(5)),
        ([nx.cycle_graph(8), nx.empty_graph(8)], 1 - np.sqrt(1 - ring_gap(8))),
        ([nx.DiGraph((i, (i + 2**k) % 16) for i in range(16)) for k in range(4)], 1),
    ],
)
def test_the_gap_has_its_closed_form(graphs, gap):
    assert gap_of(scenario_of(graphs, rounds=300)) == pytest.approx(gap, abs=1e-9)


def test_weights_in_float32_hide_no_exact_agreement():
    """On the Base-2 graph, six peers agree after four rounds."""
    first, second, across = [(0, 1), (2, 3), (4, 5)], [(0, 2), (1, 3), (4, 5)], [(0, 4), (1, 5)]
    graphs = []
    for edges, weight in ((first, 1 / 2), (second, 1 / 2), (across, 2 / 3), (second, 1 / 2)):
        graphs.append(nx.empty_graph(6))
        graphs[-1].add_edges_from(edges, weight=float(np.float32(weight)))
    assert gap_of(scenario_of(graphs, rounds=8)) == 1


def test_the_gap_follows_the_script():
    script = [{"round": 3, "do": "remove-edge", "edge": [0, 5]}]
    ring, path = metropolis(nx.cycle_graph(6)), metropolis(nx.path_graph(6))
    second = sorted(abs(np.linalg.eigvals(path @ ring @ ring)))[-2]
    scenario = scenario_of([nx.cycle_graph(6)], {"script": script}, rounds=3)
    assert gap_of(scenario) == pytest.approx(1 - second ** (1 / 3))


def test_the_gap_is_of_the_graph_that_dpsgd_draws(monkeypatch):
    assert gap_of(make_scenario(method="random")) == 1
    assert gap_of(make_scenario(method="dpsgd")) == pytest.approx(ring_gap(10))  # k = 2
    monkeypatch.setattr(spectral_gap, "MOST_PEERS", 9)
    assert gap_of(make_scenario(method="dpsgd")) is None
