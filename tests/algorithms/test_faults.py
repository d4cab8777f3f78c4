"""An algorithm goes on through restarts and lost messages, and its state is that of its rounds."""

import networkx as nx
import numpy as np
import pytest
import torch

from panmesh import Algorithm, Plan, method, simulate_topology
from simulations.populations.reference import ReferencePopulation
from tests.algorithms.problem import KITE, OPTIMUM, N, solve
from tests.support.hosted import run

SMALL = {"train_per_peer": 10, "test_per_peer": 10}


class Counting(Algorithm):
    """Its model is its count of rounds, of messages and of what they held, which its state has."""

    heard = []  # noqa: RUF012 - each peer must get its own

    def start(self, now):
        self.state = {"rounds": torch.zeros(()), ("sum", 1): np.int64(0), "far": float("inf")}

    def send(self, now):
        self.state["rounds"] += 1
        return {j: {"to": np.uint8(j), "t": now.t} for j in now.receivers}

    def mix(self, now, received):
        assert self.state["far"] == float("inf")
        for j, message in received.items():
            assert (message["to"], message["t"]) == (now.index, now.t)
            self.heard.append(j)
            self.state["sum", 1] += message["t"]
        counts = [self.state["rounds"].item(), len(self.heard), self.state["sum", 1]]
        return np.pad(counts, (0, now.model.size - 3))


def check_counts(result, weights):
    for i in range(N):
        rows = [row for row in result.rows if row["node"] == i]
        heard = [row["round"] for row in rows for _ in row["neighbours"]]
        assert weights[i][:3].tolist() == [len(rows), len(heard), sum(heard)]


def no_step(module, batches, t):
    module.weight.data *= 1


@pytest.mark.parametrize("seed", range(8))
def test_the_state_counts_exactly_the_finished_rounds_of_a_drawn_story(seed):
    method("counting")(Counting)
    rng = np.random.default_rng(seed)
    graphs = [
        nx.compose(
            nx.cycle_graph(N, kind), nx.gnp_random_graph(N, 0.4, seed + t, kind().is_directed())
        )
        for kind in [(nx.Graph, nx.DiGraph)[seed % 2]]
        for t in range(1 + seed % 3)
    ]
    killed, cut = rng.uniform(0.5, 6, 2)
    events = [
        {"second": killed, "do": "kill", "peers": [0]},
        {"second": killed + rng.uniform(0.1, 15), "do": "restart", "peers": [0]},
        {"second": cut, "do": "partition", "groups": [[1, 2]]},
        {"second": cut + rng.uniform(0.1, 12), "do": "heal"},
    ]
    story = {"events": events, "churn": 0.1, "peers": {"speed": 40}, "links": {"latency": 0.1}}
    result, weights = solve("counting", graphs, 20, seeds=[seed], train=no_step, **story)
    check_counts(result, weights)
    assert result.summary[0]["rounds_missed"] > 0


@pytest.mark.release
def test_the_state_survives_the_kill_of_a_real_process():
    method("counting")(Counting)
    events = [{"round": 4, "do": "kill", "peers": [2]}, {"round": 6, "do": "restart", "peers": [2]}]
    slow = {"peers": {"speed": 40}, "train": no_step, "backend": "processes"}
    result, weights = solve("counting", KITE, 12, events=events, **slow)
    check_counts(result, weights)
    assert weights[2][0] > 3


@pytest.mark.ci("push-sum")
@pytest.mark.usefixtures("examples")
@pytest.mark.parametrize("name", ["push-sum", "gradient-tracking", "choco-sgd"])
def test_the_examples_still_learn_under_churn(name):
    ring, plan = nx.cycle_graph(N), {"churn": 0.03, "evaluate_every": 60}
    result, weights = solve(name, ring, 60, **plan)
    _, alone = solve("local", ring, 60, **plan)
    assert result.summary[0]["rounds_missed"] > 0
    errors = [np.linalg.norm(own - OPTIMUM, axis=1).mean() for own in (weights, alone)]
    assert errors[0] < 0.6 * errors[1]


@pytest.mark.usefixtures("examples")
@pytest.mark.parametrize("name", ["push-sum", "gradient-tracking", "choco-sgd"])
def test_live_peers_that_all_restart_equal_the_laboratory(name, tmp_path):
    keys = {"n": 4, "rounds": 2, "method": name, "matching": {"k": 2}, "partition": SMALL}
    run(Plan(**keys, until=3), state=tmp_path)
    results = run(Plan(**keys, until=6), state=tmp_path)
    laboratory = ReferencePopulation(Plan(**keys, until=6), name)
    for _ in range(6):
        laboratory.step(evaluate=False)
    for result in results:
        assert (result.model == laboratory.models[result.index]).all()


def test_a_device_drops_the_message_that_its_algorithm_cannot_read(caplog):
    @method("misled")
    class Misled(Algorithm):
        def send(self, now):
            return {j: {"junk" if now.index == 0 else "x": now.trained} for j in now.receivers}

        def mix(self, now, received):
            return now.average(now.trained, {j: own["x"] for j, own in received.items()})

    results = run(Plan(n=3, rounds=1, method="misled", partition=SMALL))
    by_index = {result.index: result.model for result in results}
    np.testing.assert_allclose(by_index[1], by_index[2], atol=0.5)
    assert caplog.text.count("the message of peer 0 is dropped") == 2
    assert "KeyError: 'x'" in caplog.text


@pytest.mark.release
@pytest.mark.usefixtures("examples")
def test_absences_lose_nothing_in_the_laboratory_and_are_counted_elsewhere():
    churn = {"trace": {i: [(1, 3), (5, None)] if i == 0 else [(1, None)] for i in range(N)}}
    given = {"churn": churn | {"unit": "rounds"}, "evaluate_every": 100}
    clean, weights = solve("gradient-tracking", KITE, 400, backend="laboratory", **given)
    assert np.abs(weights - OPTIMUM).max() < 1e-5
    assert [row["round"] for row in clean.rows if row["node"] == 0][:3] == [1, 2, 5]
    assert (clean.summary[0]["rounds_missed"], clean.summary[0]["messages_lost"]) == (2, 0)
    assert "in vain" not in str(clean)
    lossy, _ = solve("gradient-tracking", KITE, 8, **given)
    lost = lossy.summary[0]["messages_lost"]
    assert f"awaited in vain, in a run: {lost} of gradient-tracking" in str(lossy)


@pytest.mark.parametrize("name", ["auto", "panm-grad", "panm-loss", "kith", "ditto", "epidemic"])
def test_every_kind_of_method_misses_the_same_rounds_in_the_laboratory(name):
    plan = {"method": name, "rounds": 6, "partition": SMALL, "matching": {"k": 2}}
    given = {"churn": 0.2, "evaluate_every": 6}
    virtual, laboratory = (
        simulate_topology(nx.complete_graph(N), plan, backend=backend, **given).rows
        for backend in ("virtual", "laboratory")
    )
    present = {(row["round"], row["node"]) for row in laboratory}
    assert present == {(row["round"], row["node"]) for row in virtual}
    assert len(present) < 6 * N
    assert all((row["round"], j) in present for row in laboratory for j in row["neighbours"])


@pytest.mark.release
def test_a_message_may_take_longer_than_a_request():
    @method("padded")
    class Padded(Algorithm):
        def send(self, now):
            message = {"x": now.trained, "padding": np.arange(25_000, dtype=np.int32)}
            return dict.fromkeys(now.receivers, message)

        def mix(self, now, received):
            (message,) = received.values()
            assert (message["padding"] == np.arange(25_000)).all()
            return message["x"]

    plan = {"method": "padded", "rounds": 2, "network": {"request_timeout": 2}}
    slow = {"links": {"bandwidth": 0.2}, "backend": "processes"}
    (line,) = simulate_topology(nx.path_graph(2), plan, **slow).summary
    assert (line["messages_lost"], line["rounds_missed"]) == (0, 0)
