"""A name and a recipe are all that a new candidate needs."""

from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
import torch

from peer import Plan, load_model
from peer.errors import ProtocolError
from peer.learning.blend.candidates import CANDIDATES
from peer.learning.blend.summary import BASIC, pool, summarise
from peer.learning.blend.weighing import weights
from peer.metrics.verdict_figures import PeerVerdict
from peer.metrics.verdict_text import details
from peer.network.wire.coding import decode, encode
from peer.network.wire.messages import Assignment, Summary
from peer.rounds.summary_messages import from_wire, to_wire
from peer.storage.runs.rows import read_metrics
from peer.tables.models.estimators import RECIPES
from tests.peer.learning.blend.seventh import RECIPE, SQUARES
from tests.support.bootstrapped import federate, power_cut

SEVEN = (*BASIC, "squares")
AUTO = Plan(n=2, method="auto")


def parabola(seed, count):
    x = np.random.default_rng(seed).normal(size=(count, 3))
    return pd.DataFrame(x, columns=[*"abc"]).assign(y=x[:, 0] ** 2 - x[:, 1] ** 2)


def summary(seed, names=SEVEN, rows=30, last=1.0):
    errors = np.random.default_rng(seed).normal(size=(len(names), rows, 1))
    errors[-1] *= last
    return summarise(dict(zip(names, errors, strict=True)))


def received(message):
    return from_wire(decode(encode(message)))


@pytest.fixture
def seventh(monkeypatch):
    monkeypatch.setitem(CANDIDATES, "squares", SQUARES)


@pytest.mark.parametrize(
    ("method", "ending", "is_own"),
    [
        ("auto", "pt2", False),
        ("fedavg", "safetensors", False),
        ("auto", "safetensors", True),
        pytest.param("auto", "onnx", True, marks=pytest.mark.ci),
    ],
)
@pytest.mark.ci
def test_a_further_one_is_pooled_resumed_named_and_exported(
    method, ending, is_own, tmp_path, monkeypatch
):
    monkeypatch.setitem(CANDIDATES, "squares", replace(SQUARES, is_own=is_own))
    monkeypatch.setitem(RECIPES, "squares", RECIPE)
    for i in range(2):
        parabola(i, 70).to_csv(tmp_path / f"{i}.csv", index=False)
    plan = Plan(
        n=2, rounds=4, method=method, data="own", table={"label": "y"}, final={"blend": True},
        task={"kind": "regression"}, training={"steps": 2, "batch": 16},
    )  # fmt: skip
    pooled, blend_weights = [], weights.blend_weights

    def noting(own, others, allowed, **rules):
        pooled.append((own.names, others.names, others.rows / own.rows))
        return blend_weights(own, others, allowed, **rules)

    monkeypatch.setattr(weights, "blend_weights", noting)
    with power_cut(3, tmp_path / "resumed"):
        result, _ = federate(plan, tmp_path / "live", str(tmp_path / "{}.csv"))
    resumed, _ = federate(plan, tmp_path / "resumed", str(tmp_path / "{}.csv"))
    names = BASIC[:4] + ("squares",) * (not is_own)  # an own one is part of the own blend
    assert pooled == 4 * [(names, names, 2)]

    verdict = read_metrics(result.state)[-1].verdict
    assert verdict == resumed.scores.verdict
    assert verdict.parts["squares"] > 0.5
    assert (verdict.alone_model == "squares") == is_own
    blend = dict(details(plan, PeerVerdict(0, verdict, ())))["exported"]
    assert f"% {'own ' * is_own}squares" in blend
    assert verdict.model_copy(update={"parts": {"squares": 1.0}}).is_own_only == is_own

    new, model, path = parabola(9, 25), load_model(result.state), tmp_path / f"model.{ending}"
    labels, expected = new.pop("y"), result.predict(new)
    assert np.abs(expected - labels).mean() < 0.3
    result.export(path)
    if ending == "safetensors":
        found = load_model(path).predict(new)
    elif ending == "pt2":
        found = torch.export.load(path).module()(torch.from_numpy(model.cells(new))).detach()
    else:
        from onnx.reference import ReferenceEvaluator

        session = ReferenceEvaluator(str(path))
        found = session.run(None, {session.input_names[0]: model.cells(new)})[0]
    np.testing.assert_allclose(np.asarray(found).ravel(), expected, rtol=1e-4, atol=1e-4)


def test_the_table_begins_with_the_candidates_that_summaries_list_by_position():
    assert (*CANDIDATES,)[:6] == BASIC


@pytest.mark.parametrize("names", [BASIC, SEVEN])
def test_a_message_names_every_candidate_of_its_summary(names):
    own = summary(0, names)
    for message in (Summary(**to_wire(own)), Assignment(data_port=1, **to_wire(own))):
        assert (message.rows, *message.errors_by_candidate) == (30, *names)
        found = received(message)
        assert (found.names, found.values.tolist()) == (names, own.values.tolist())


@pytest.mark.usefixtures("seventh")
def test_a_summary_of_32_candidates_travels():
    own = summary(0, (*BASIC, *("z" * length for length in range(32, 6, -1))), rows=60)
    found = received(Summary(**to_wire(own)))
    assert (found.names, found.values.tolist()) == (own.names, own.values.tolist())


@pytest.mark.usefixtures("seventh")
@pytest.mark.parametrize(("error", "least", "most"), [(0.2, 0.7, 1), (5.0, 0, 0)])
def test_beside_summaries_of_six_the_seventh_is_judged_by_the_own_rows(error, least, most):
    own = summary(0, last=error)
    pooled = pool([own, summary(1), summary(2, BASIC)])
    assert (pooled.names, pooled.rows) == (BASIC, 90)
    assert least <= weights.blend_weights(own, pooled, range(7))[6] <= most


def test_a_peer_with_six_uses_its_part_of_a_summary_of_seven():
    own, pooled = summary(0, BASIC), pool([summary(1), summary(2)])
    found = (weights.blend_weights(own, p, range(6)) for p in (pooled, pooled.only(BASIC), None))
    whole, part, alone = (each.tolist() for each in found)
    assert whole == part != alone


@pytest.mark.parametrize(
    "named",
    [
        {"squares": (0.0,) * 6},
        {"squares": (0.0,) * 6 + (-1.0,)},
        {"squares": (9.0,) * 6 + (1.0,)},
        {"trees": (0.0,) * 6 + (1.0,)},
        {"a": (0.0,) * 6 + (1.0,), "b": (0.0,) * 6 + (1.0,)},
    ],
)
def test_false_named_parts_are_refused(named):
    six = to_wire(summary(0, BASIC))["errors_by_candidate"]
    with pytest.raises(ProtocolError):
        from_wire(Summary(rows=30, errors_by_candidate=six | named))


def test_a_huge_named_error_hides_no_false_summary_of_six():
    false = summary(0, last=1e5)
    false.values[1] = -1
    assert pool([false]) is None
