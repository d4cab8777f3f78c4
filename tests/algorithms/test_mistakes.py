"""What an algorithm may send, keep and be combined with, and how it is told otherwise."""

import random

import networkx as nx
import numpy as np
import pytest
import torch
from torch import nn

from panmesh import Algorithm, PanmeshWarning, Plan, UserError, method, simulate_topology
from peer.network.wire.named_arrays import NUMBER_TYPES
from simulations.populations.attacks import Threat
from simulations.running.maker import ComputeOptions
from tests.algorithms.problem import ARROWS, KITE, START, STUDY, solve
from tests.support.hosted import run

SMALL = {"train_per_peer": 10, "test_per_peer": 10}


class Plain(Algorithm):
    def send(self, now):
        return {j: {"x": now.trained} for j in now.receivers}

    def mix(self, now, received):
        return now.average(now.trained, {j: message["x"] for j, message in received.items()})


def register(**parts):
    method("mine")(type("Mine", (Plain,), parts))


def to_all(value):
    return lambda self, now: {j: {"x": value} for j in now.receivers}


def test_plain_averaging_equals_dpsgd_in_weights_bytes_and_matrix():
    register()
    mine, weights = solve("mine", KITE, 5)
    theirs, expected = solve("dpsgd", KITE, 5)
    np.testing.assert_allclose(weights, expected, atol=1e-6)
    assert mine.summary[0]["bytes_sent"] == theirs.summary[0]["bytes_sent"]


MISTAKES = {
    "send returned list": {"send": lambda self, now: []},
    "message for 0, but peer 0 can send to": {"send": lambda self, now: {now.index: {}}},
    "no dict of arrays": {"send": lambda self, now: dict.fromkeys(now.receivers, now.model)},
    "'x' is a str": {"send": to_all("text")},
    "'x' is a NoneType": {"send": to_all(None)},
    "'x' is a list": {"send": to_all([[1], [2, 3]])},
    "'x' is a torch.bfloat16 Tensor": {"send": to_all(torch.zeros(2).bfloat16())},
    "2,400,000 bytes": {"send": to_all(np.zeros(300_000))},
    "the name 1": {"send": lambda self, now: {j: {1: 1} for j in now.receivers}},
    "mix returned nothing": {"mix": lambda self, now, received: None},
    r"shape \(3,\)": {"mix": lambda self, now, received: np.zeros(3)},
    r"peer . in round 1: KeyError: 9 \(.*mistakes.py, line": {
        "mix": lambda self, now, received: received[9]
    },
    "send failed .* NotImplementedError": {"send": Algorithm.send},
    "self.rng cannot be saved": {"start": lambda self, now: setattr(self, "rng", now.rng)},
    "no array of the shape": {"mix": lambda self, now, received: now.average(now.model, received)},
    "weights for": {"mix": lambda self, now, received: now.average(now.model, {}, {})},
}


@pytest.mark.parametrize("told", MISTAKES)
def test_a_mistake_gets_one_line(told):
    register(**MISTAKES[told])
    with pytest.raises(UserError, match=told) as error:
        solve("mine", KITE, 2, backend="laboratory")
    assert "\n" not in error.value.message


CONFLICTS = {
    "privacy": {"noise": 1.0},
    "defence": {"rule": "median"},
    "matching.merge": "all",
    "matching.outer_momentum": 0.5,
    "network.precision": "float16",
    "network.quantisation": 2.0,
    "network.staleness": "async",
    "pace": 10.0,
}


@pytest.mark.parametrize("key", CONFLICTS)
def test_what_cannot_hold_is_refused_by_name_in_simulations_and_on_devices(key):
    register()
    table, _, name = key.rpartition(".")
    keys = {table: {name: CONFLICTS[key]}} if table else {name: CONFLICTS[key]}
    plan = Plan(n=3, rounds=1, method="mine", **keys)
    if key != "pace":  # a simulation has none
        with pytest.raises(UserError, match=f"{key}: the algorithm mine"):
            simulate_topology(nx.cycle_graph(3), plan)
    with pytest.raises(UserError, match=f"{key}: the algorithm mine"):
        run(plan)


def test_weights_by_samples_are_left_to_the_algorithm_with_a_warning():
    register()
    with pytest.warns(PanmeshWarning, match="weighting has no effect with the algorithm mine"):
        solve("mine", KITE, 1, plan={"matching": {"weighting": "samples"}})


def test_an_attack_on_models_is_refused_and_one_on_data_is_not():
    register()
    plan = Plan(n=5, rounds=1, method="mine", partition=SMALL)
    with pytest.raises(UserError, match="sign-flip forges a model"):
        ComputeOptions(threat=Threat("sign-flip")).check(plan)
    attack = {"round": 1, "do": "attack", "peers": [0], "attack": "gaussian"}
    for backend in ("virtual", "processes"):
        with pytest.raises(UserError, match="gaussian forges a model"):
            simulate_topology(KITE, plan, events=[attack], backend=backend)
    assert simulate_topology(KITE, plan, events=[attack | {"attack": "label-flip"}]).rows


def test_running_statistics_must_be_said_to_stay_local():
    def mean_output(module, loader):
        return float(module(next(iter(loader))[0]).detach().mean())

    sizes = set()
    register(start=lambda self, now: sizes.add((now.model.size, tuple(now.shapes))))
    given = {"data": STUDY["loaders"], "train": STUDY["step"], "evaluate": mean_output}
    given["model"] = lambda: nn.Sequential(nn.BatchNorm1d(8, affine=False), nn.Linear(8, 1))
    given["direction"] = "min"
    plan = {"method": "mine", "rounds": 2}
    with pytest.raises(UserError, match=r"training\.statistics"):
        simulate_topology(KITE, plan, **given)
    simulate_topology(KITE, plan | {"training": {"statistics": "local"}}, **given)
    assert sizes == {(9, ("1.weight", "1.bias"))}


@pytest.mark.parametrize("value", [np.nan, np.inf, 1e7])
def test_a_message_that_a_model_would_fail_as_is_not_sent(value):
    register(send=to_all(np.full(8, value)))
    with pytest.warns(PanmeshWarning, match="a message is not sent, because 'x' has"):
        result, weights = solve("mine", KITE, 2)
    assert result.summary[0]["bytes_sent"] == 0
    assert (weights == solve("local", KITE, 2)[1]).all()


def test_a_model_of_no_use_leaves_the_state_as_it_was():
    def mix(self, now, received):
        self.count = getattr(self, "count", 0) + 1
        return np.full(8, np.nan if now.t == 2 else self.count)

    register(mix=mix)
    with pytest.warns(PanmeshWarning) as warned:
        assert (solve("mine", KITE, 3)[1] == 2).all()
    told = " ".join(str(warning.message) for warning in warned)
    assert "after mix, 'model' has values that are not finite" in told
    assert "mine has diverged in 5 of 15 rounds" in told


def test_a_class_in_the_place_of_its_name_gets_a_hint():
    with pytest.raises(UserError, match="the class Plain is no name") as error:
        simulate_topology(KITE, methods=[Plain])
    assert "@panmesh.method" in error.value.hint


@pytest.mark.parametrize("part", [slice(2), slice(3, 4), slice(None, None, 2)])
def test_a_view_in_the_state_is_warned_of_and_a_second_name_is_not(part, recwarn):
    def start(self, now):
        self.whole = self.same = np.zeros(4)
        self.other = np.zeros(4)

    def send(self, now):
        self.part = self.whole[part] if now.t == 2 else None
        return {}

    register(start=start, send=send)
    solve("mine", KITE, 1)
    assert not recwarn
    with pytest.warns(PanmeshWarning, match="views of others"):
        solve("mine", KITE, 2)


def test_every_type_arrives_as_it_was_sent_and_is_counted():
    sent = {kind: np.arange(6).reshape(3, 2).T.astype(kind) for kind in NUMBER_TYPES}
    sent |= {"empty": np.zeros((0, 2)), "number": 2**40, "swapped": np.ones(2, ">f4")}
    sent["tensor"] = torch.ones(2, requires_grad=True)
    expected = {name: np.asarray(own) for name, own in (sent | {"tensor": np.ones(2, "f")}).items()}
    arrived = []

    def mix(self, now, received):
        arrived.extend(received.values())
        return now.trained

    register(send=lambda self, now: dict.fromkeys(now.receivers, sent), mix=mix)
    plan = Plan(n=2, rounds=1, method="mine", partition=SMALL)
    run(plan)
    result = simulate_topology(nx.path_graph(2), plan)
    assert result.summary[0]["bytes_sent"] == 2 * sum(own.nbytes for own in expected.values())
    assert len(arrived) == 4
    for message in arrived:
        assert [*message] == [*expected]
        for name, array in message.items():
            assert array.dtype == expected[name].dtype.newbyteorder("=")
            assert (array.shape, array.tolist()) == (expected[name].shape, expected[name].tolist())


def test_all_draws_come_from_the_seed_and_no_array_is_shared():
    def send(self, now):
        noise = now.rng.random() + np.random.random() + random.random() + torch.rand(()).item()
        now.model[:] = noise
        return {j: {"x": now.model} for j in now.receivers}

    def mix(self, now, received):
        for message in received.values():
            message["x"] *= 2
        return Plain.mix(self, now, received)

    register(send=send, mix=mix)
    _, virtual = solve("mine", KITE, 3)
    _, laboratory = solve("mine", KITE, 3, backend="laboratory")
    _, other = solve("mine", KITE, 3, seeds=[1])
    assert (virtual == laboratory).all()
    assert not np.allclose(virtual, other)
    assert not np.allclose(virtual, START)


def test_an_algorithm_cannot_take_the_name_of_a_built_in_method():
    with pytest.raises(ValueError, match="there is a method cfl already"):
        method("cfl")(Plain)


def test_a_method_without_a_name_and_a_graph_without_a_seed_are_told():
    with pytest.raises(UserError, match="needs its name"):
        method(Plain)
    with pytest.warns(PanmeshWarning, match="gets no seed"):
        solve("dpsgd", lambda seed: KITE, 1)


def test_only_an_algorithm_that_uses_the_weights_of_unbalanced_arrows_is_warned(recwarn):
    register(mix=lambda self, now, received: (Plain.mix(self, now, received) + now.trained) / 2)
    method("deaf")(type("Deaf", (Plain,), {"mix": lambda self, now, received: now.trained}))
    solve("deaf", ARROWS, 2)
    assert not recwarn
    with pytest.warns(PanmeshWarning, match="mine does not keep the mean"):
        solve("mine", ARROWS, 2)
