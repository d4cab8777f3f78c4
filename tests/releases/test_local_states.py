"""The steps for what learners and matchers have stored, in cases that no archive has."""

import numpy as np
import pytest

from peer.learning.blend.blend import within
from peer.learning.blend.summary import BASIC, ErrorSummary, summarise
from peer.learning.blend.weighing.weights import COIN
from peer.learning.ending.network import Network
from peer.learning.flower.arrays import Layout
from peer.learning.learner import Manifest
from peer.matching.auto.gated_panm import GatedPanm
from peer.matching.base import MatcherSettings
from peer.metrics.verdict import Verdict
from peer.migrate import local_states
from peer.plan import Plan

pytestmark = pytest.mark.ci


def summary_of(names):
    rng = np.random.default_rng(0)
    return summarise({name: rng.normal(size=(20, 1)) for name in names})


def summary_in(state):
    return ErrorSummary.joined(
        state["making/summary.rows"].item(), within("making/summary/", state)
    )


@pytest.mark.parametrize("by_position", [3, 4, 6])
def test_a_summary_by_position_gets_its_names(by_position):
    whole = summary_of((*BASIC[:by_position], "local-network"))
    stored = {
        "making/summary": whole.only(BASIC[:by_position]).values,
        "making/summary/local-network": whole.by_candidate()["local-network"],
    }
    converted = summary_in(local_states.to_16(stored))
    assert (converted.names, converted.values.tolist()) == (whole.names, whole.values.tolist())


def test_the_errors_of_a_regression_get_the_unit_of_the_sites_estimators():
    before = summary_of(BASIC)
    scaled = local_states.regression_to_8({"making/summary": before.values})
    after = summary_in(local_states.to_16(scaled))
    assert after.rows == before.rows
    assert after.only(["linear", "trees"]).products.diagonal().min() == pytest.approx(COIN)
    assert np.ptp(after.products / before.products) < 1e-5


def test_an_apps_model_alone_is_parted_without_its_personal_and_whole_arrays():
    arrays = {
        "norm.running_mean": np.float32([1, 2]),
        "norm.count": np.array(7),
        "head": np.float32([3]),
        "body": np.float64([[4, 5], [6, 7]]),
    }
    layout = Layout.of(arrays)
    entries = tuple(entry for entry in layout.manifest.entries if entry.name != "head")
    manifest = Manifest(entries, local=("norm.count",), personal=("head",))
    kept = layout.stored | {name: arrays[name] for name in ("head", "norm.count")}
    stored = {f"making/alone/state/{name}": array for name, array in kept.items()}
    stored |= {"making/alone/model": manifest.flatten(arrays), "making/alone/round": np.array([3])}
    converted = local_states.to_16(stored)
    network = Network.of(within("making/own/", converted), manifest)
    assert (network.vector.tolist(), network.local.keys()) == ([4, 5, 6, 7, 1, 2], kept.keys())
    assert converted["making/own.rounds"] == 3 and not within("making/alone/", converted)


@pytest.mark.parametrize(("chosen", "flag"), [(b"network", 1), (b"federated", 0), (b"\1", 1)])
def test_the_name_of_a_chosen_network_becomes_a_flag(chosen, flag):
    converted = local_states.to_16({"making/chosen": np.frombuffer(chosen, np.uint8)})
    assert converted["making/chosen"].tolist() == [flag]


def test_trainings_alone_go_on_unless_a_trial_may_have_shortened_them():
    stored = {"making/own/w": np.ones(2), "making/own.rounds": np.array([3])}
    converted = local_states.to_16(stored | {"making/own.best/network/w": np.zeros(2)})
    assert converted.keys() == {*stored, "making/own.best/w", "making/own.findings"}
    assert converted["making/own.findings"].tolist() == [1, 0, 3, 0]
    assert local_states.to_16(converted).keys() == converted.keys()
    assert not local_states.to_16(stored | {"making/trial.findings/stop": np.array([2])})


def test_a_matcher_gets_the_lists_that_it_lacked_and_keeps_those_that_it_had():
    stored = {"bag": [1], "apart": [2], "donors": [], "nearest": [1], "unsettled": False}
    matcher = GatedPanm(MatcherSettings.from_plan(Plan(n=3), 0))
    new = matcher.state()
    matcher.restore(local_states.matcher_to_16(stored | {"loss": None}))
    assert matcher.state() == new | stored
    of_tables = {"bag": [1], "left": [2], "tried": [], "searches": 3, "sweeps": 1, "alone": 2}
    matcher.restore(local_states.matcher_to_16(of_tables))
    assert matcher.state() == new | {"bag": [1], "apart": [2], "alone": 2, "unsettled": True}
    assert local_states.matcher_to_16({"bag": [1], "loss": 2.0}) == {"bag": [1], "loss": 2.0}


def test_a_verdict_that_is_measured_by_the_task_names_no_measure():
    text = """{"rows": 9, "federated": 1, "alone": 0, "alone_model": "network",
               "measured_by": "task", "augmented": true}"""
    verdict = Verdict.model_validate_json(text)
    assert (verdict.measured_by, verdict.augmented) == (None, True)
