"""What is simulated is what is deployed: live lockstep peers, the laboratory, the virtual network.

Live are eight peers with real sockets in one process. The laboratory is the same plan with the
network left out: bit by bit the same where it trains by the device's own path (`exact`); where it
stacks models, by the same neighbours and bytes every round, its weights to rounding, which grows.
The virtual network has the live peers' exchanges in computed time, and their bits.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import numpy.typing as npt
import pytest
from torch import nn

from peer import Plan, Result, run
from peer.base.sources import Sources
from peer.metrics.rows import MetricRow
from peer.plan import PrivacyPlan
from peer.rounds import rules
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.populations.lockstep import Row
from simulations.populations.reference import ReferencePopulation, make_learners
from simulations.running.run import changed
from simulations.scenarios.run_scenario import make_federation
from simulations.scenarios.spec.scenario import Scenario
from tests.support.learners_training import LearnersLearning
from tests.support.notes import said
from tests.support.stacked import Laboratory

Script = Sequence[dict[str, Any]]


def eight(method: str, **matching: Any) -> Plan:
    return Plan.model_validate(
        {
            "n": 8,
            "rounds": 10,
            "seed": 5,
            "method": method,
            "matching": {"l": 4, "k": 2, "t1": 3, "tau": 2, **matching},
            "partition": {"kind": "rotation", "clusters": 2, "train_per_peer": 60},
            "training": {"batch": 20},
        }
    )


def norm_factory(_shape: tuple[int, ...], classes: int) -> nn.Module:
    """A model with running statistics."""
    return nn.Sequential(
        nn.Flatten(), nn.Linear(64, 16), nn.BatchNorm1d(16), nn.ReLU(), nn.Linear(16, classes)
    )


def check(plan: Plan, state: Path, model: str | None = None) -> None:
    """Compare live peers with the laboratory, exact and stacked."""
    results = run(plan, state=state, model=model)
    rows, models = simulated(plan, model, exact=True)
    for result in results:
        own = rows[result.index]
        check_choices(result.state, own)
        metrics = read_metrics(result.state)
        assert [row.accuracy for row in metrics] == [row["accuracy"] for row in own]
        assert [row.loss for row in metrics] == [row["loss"] for row in own]
        assert [row.notes for row in metrics] == [row["notes"] for row in own]
        np.testing.assert_array_equal(result.model, models[result.index])
    check_virtual(plan, results, model)
    if plan.quantisation:
        check_quantised(plan, model)
        return
    rows, models = simulated(plan, model, exact=False)
    for result in results:
        check_choices(result.state, rows[result.index])
        np.testing.assert_allclose(models[result.index], result.model, rtol=0, atol=1e-3)


def check_quantised(plan: Plan, model: str | None = None, workers: int = 0) -> None:
    """Compare the stacked engine with the reference in every round of a plan that quantises.

    Both round by the same draws, so nearly all values land on the same step. Stacks add in another
    order; one value in a million lies so near a threshold that it lands a step away, and training
    spreads that. So the tolerance is in steps: 0.05 as a root mean square. Other draws or no
    rounding give about 0.4, and the last bits alone about 0.01 after ten rounds.
    """
    reference = ReferencePopulation(
        plan, plan.method, learners=make_learners(plan, sources=Sources(model=model))
    )
    with (
        Laboratory(plan, plan.method, model=model, workers=workers) as laboratory,
        mock.patch.object(rules, "rounded", wraps=rules.rounded) as quantise,
    ):
        assert laboratory.engine.stacked
        for _ in range(plan.rounds):
            quantise.reset_mock()
            expected = reference.step()
            step = max(call.args[2] for call in quantise.call_args_list)
            for one, other in zip(expected, laboratory.step(), strict=True):
                assert (other["neighbours"], other["bag"]) == (one["neighbours"], one["bag"])
                # A value on another step changes the code by a byte or two, of thousands.
                assert other["payload_received"] == pytest.approx(one["payload_received"], 0.005)
            for own, right in (
                (laboratory.engine.trained, [peer.state.own for peer in reference.peers]),
                (laboratory.exported, reference.exported),
            ):
                apart = (own - np.stack(right)) / step
                assert np.sqrt(np.square(apart).mean()) < 0.05
                assert np.abs(apart).max() < 3


def check_virtual(
    plan: Plan, results: list[Result], model: str | None = None, script: Script = ()
) -> None:
    """Compare live peers with those of the virtual network, in all rounds that are not scripted."""
    scenario = Scenario.model_validate(
        {"plan": plan.model_dump(exclude_none=True), "script": list(script)}
    )
    learning = LearnersLearning(make_learners(plan, sources=Sources(model=model)))
    federation = make_federation(scenario, learning)
    rows = sorted(federation.run(), key=lambda pair: pair[0].t)
    last = min((event["round"] for event in script), default=plan.rounds + 1)
    for result in results:
        own = [pair for pair in rows if pair[0].index == result.index and pair[0].t < last]
        live = [row for row in read_metrics(result.state) if row.t < last]
        assert [learned(row) for row in live] == [learned(metric) for metric, _ in own]
        topology = [row for row in read_topology(result.state) if row.t < last]
        # Only the peers of a scenario record their weights. test_backends.py compares those.
        assert topology == [choice.model_copy(update={"weights": None}) for _, choice in own]
        if last > plan.rounds:
            np.testing.assert_array_equal(result.model, federation.models[result.index])


def learned(row: MetricRow) -> dict[str, Any]:
    """Return what of a row does not depend on the time that things take."""
    columns = {"accuracy", "loss", "precision", "recall", "diverged", "epsilon", "notes"}
    return row.model_dump(include=columns | {"t", "index", "payload_received"})


def simulated(
    plan: Plan, model: str | None, *, exact: bool
) -> tuple[list[list[Row]], npt.NDArray[np.float32]]:
    """Return every peer's rows in the laboratory, and the models [n, e] that it ends with."""
    with Laboratory(plan, plan.method, model=model, exact=exact, workers=0) as laboratory:
        rounds = list(laboratory.run())
        assert laboratory.engine.stacked != exact
        return [list(own) for own in zip(*rounds, strict=True)], laboratory.exported.copy()


def check_choices(state: Path, rows: list[Row]) -> None:
    """Compare a live peer's neighbours, bag and bytes of every round with those of `rows`."""
    live = read_topology(state)
    assert len(live) == len(rows)
    assert [row.neighbours for row in live] == [row["neighbours"] for row in rows]
    assert [row.bag for row in live] == [row["bag"] for row in rows]
    received = [row.payload_received for row in read_metrics(state)]
    assert received == list(accumulate(row["payload_received"] for row in rows))


@pytest.mark.release
@pytest.mark.parametrize("method", ["panm-grad", "kith", "random"])
def test_trainings_with_privacy_are_the_same_everywhere(tmp_path: Path, method: str) -> None:
    pytest.importorskip("opacus", reason="Opacus is not installed")
    plan = eight(method).model_copy(
        update={"rounds": 5, "privacy": PrivacyPlan(noise=1.0, epsilon=20.0, repeatable=True)}
    )
    results = run(plan, state=tmp_path)
    population = ReferencePopulation(plan, method)
    rows = [row for rows in population.run() for row in rows]
    for result in results:
        check_choices(result.state, [row for row in rows if row["index"] == result.index])
        np.testing.assert_array_equal(result.model, population.models[result.index])
    check_virtual(plan, results)


@pytest.mark.ci("panm-grad")
@pytest.mark.parametrize("method", ["panm-grad", "panm-loss", "pens", "random"])
def test_a_neighbour_that_is_not_there_is_nobodys_choice(tmp_path: Path, method: str) -> None:
    """The laboratory has no such peer; live and virtual peers choose among the same others."""
    plan = eight(method).model_copy(update={"min_peers": 7})
    results = run(plan, state=tmp_path, index=0, replicas=7)
    assert [result.index for result in results] == list(range(7))
    check_virtual(plan, results, script=[{"round": 10, "do": "join", "peers": [7]}])


@pytest.mark.ci("average")
@pytest.mark.parametrize("statistics", ["average", "local"])
def test_running_statistics_are_averaged_or_stay_everywhere(
    tmp_path: Path, statistics: str
) -> None:
    plan = eight("panm-loss").model_copy(update={"model": "custom", "rounds": 3})
    training = plan.training.model_copy(update={"statistics": statistics})
    plan = plan.model_copy(update={"training": training})
    model = f"{__name__}:norm_factory"
    check(plan, tmp_path, model)
    with Laboratory(plan, plan.method, model=model, workers=0) as laboratory:
        list(laboratory.run())
        kept = slice(laboratory.engine.manifest.trainable, None)
        alike = laboratory.engine.trained[:, kept] == laboratory.models[:, kept]
        assert alike.all() == (statistics == "local")


@pytest.mark.ci("panm-grad")
@pytest.mark.parametrize("method", ["panm-grad", "panm-loss", "kith"])
def test_live_peers_reach_what_the_laboratory_computes(tmp_path: Path, method: str) -> None:
    check(eight(method), tmp_path)


@pytest.mark.ci("fedfomo-changes0", "panm-grad-changes2")
@pytest.mark.parametrize(
    ("method", "changes"),
    [
        ("fedfomo", {"matching.ema": 0.7}),
        ("ditto", {}),
        ("panm-grad", {"matching.evidence": "exact", "network.quantisation": 2}),
        ("kith", {"network.quantisation": 0, "rounds": 10}),
        ("dpfl", {}),
        ("pfedgraph", {"matching.alpha": 1.0, "matching.fade": 0.0}),
        ("panm-loss", {"network.quantisation": 2}),
    ],
)
def test_weighed_personal_and_quantised_models_are_the_same_everywhere(
    tmp_path: Path, method: str, changes: dict[str, Any]
) -> None:
    check(changed(eight(method), {"rounds": 4, **changes}), tmp_path)


@pytest.mark.ci("bfloat16")
@pytest.mark.parametrize("precision", ["float32", "bfloat16"])
def test_models_that_are_set_aside_and_decoded_in_threads_are_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, precision: str
) -> None:
    for name, value in (
        ("peer.base.files.offload.LARGE", 1),
        ("peer.network.wire.vectors.INLINE", 0),
        ("peer.rounds.live.exchange.INLINE", 0),
    ):
        monkeypatch.setattr(name, value)
    plan = eight("panm-grad", outer_momentum=0.5).model_copy(update={"rounds": 5})
    network = plan.network.model_copy(update={"precision": precision})
    check(plan.model_copy(update={"network": network}), tmp_path)


@pytest.mark.release
@pytest.mark.parametrize("method", ["pens", "random", "fixed", "oracle", "oracle-mean", "local"])
def test_every_other_method_does_too(tmp_path: Path, method: str) -> None:
    check(eight(method), tmp_path)


@pytest.mark.release
@pytest.mark.parametrize("precision", ["float16", "bfloat16"])
@pytest.mark.parametrize("evidence", ["exact", "sketch"])
def test_exact_evidence_and_half_precision_are_the_same_everywhere(
    tmp_path: Path, precision: str, evidence: str
) -> None:
    plan = eight("panm-grad", evidence=evidence)
    network = plan.network.model_copy(update={"precision": precision})
    check(plan.model_copy(update={"network": network}), tmp_path)


@pytest.mark.release
@pytest.mark.parametrize(
    "defence",
    [{"gate": True, "clip": 0.5}, {"gate": True, "rule": "centred-clipping", "steps": 2}],
    ids=["gate, clip", "gate, centred clipping"],
)
def test_a_defence_is_the_same_everywhere(tmp_path: Path, defence: dict[str, Any]) -> None:
    table = eight("panm-loss").model_dump(exclude_none=True) | {"rounds": 6}
    plan = Plan.model_validate(table | {"defence": {**defence, "gate_ratio": 1}})
    check(plan, tmp_path)
    live = [row for file in tmp_path.rglob("metrics.jsonl") for row in read_metrics(file.parent)]
    assert any(row.notes.get("refused") for row in live)


@pytest.mark.release
@pytest.mark.parametrize("rule", ["median", "trimmed-mean", "krum", "multi-krum"])
def test_every_rule_is_the_same_everywhere(tmp_path: Path, rule: str) -> None:
    plan = eight("panm-grad", k=4)
    check(
        Plan.model_validate(plan.model_dump(exclude_none=True) | {"defence": {"rule": rule}}),
        tmp_path,
    )


@pytest.mark.ci("panm-grad-changes1-0")
@pytest.mark.parametrize(
    ("method", "changes", "workers"),
    [
        ("kith", {}, 0),
        ("panm-grad", {"network.quantisation": 2}, 0),
        ("random", {"network.quantisation": 0.25}, 0),
        ("kith", {}, 2),
    ],
)
def test_the_engine_quantises_as_the_reference_does(
    method: str, changes: dict[str, Any], workers: int
) -> None:
    plan = changed(eight(method), {"rounds": 6, **changes})
    assert plan.quantisation
    check_quantised(plan, workers=workers)
    reference = ReferencePopulation(plan, method)
    expected = [list(own) for own in zip(*reference.run(), strict=True)]
    rows, models = simulated(plan, None, exact=True)
    assert rows == expected
    np.testing.assert_array_equal(models, np.stack(reference.exported))


def test_the_engine_defends_by_its_own_sums() -> None:
    """Gate and clipping on the engine's quick path, against the reference."""
    table = eight("panm-grad").model_dump(exclude_none=True)
    plan = Plan.model_validate(table | {"defence": {"gate": True, "gate_ratio": 1, "clip": 0.5}})
    population = ReferencePopulation(plan, plan.method)
    with Laboratory(plan, plan.method, workers=0) as laboratory:
        for expected, rows in zip(population.run(), laboratory.run(), strict=True):
            for one, other in zip(expected, rows, strict=True):
                for key in ("neighbours", "bag", "payload_received"):
                    assert one[key] == other[key], key
                assert said(one["notes"]) == said(other["notes"])
        np.testing.assert_allclose(laboratory.models, np.stack(population.models), atol=1e-4)
