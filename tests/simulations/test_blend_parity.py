"""Prior, blend and verdict: the same bits in every driver, with and without a restart."""

from functools import partial

import numpy as np
import pytest

from peer.plan.methods import METHODS
from peer.plan.module_settings import module_training
from peer.rounds import local_work
from peer.storage.runs.rows import read_metrics
from simulations.engine.sharded import ShardedEngine
from simulations.running.maker import ComputeOptions
from tests.simulations.engine.test_sharded import LocalShards
from tests.simulations.test_roles_parity import (
    check_live,
    check_simulations,
    four,
    laboratory,
    virtual,
)
from tests.support.stacked import Laboratory

KEYS = {"training.prior": True, "final.blend": True, "partition.skew": "dirichlet"}
PLAIN = KEYS | {"model": "mlp", "training.personal": []}


def verdicts(folder):
    runs = [file.parent for file in folder.rglob("metrics.jsonl")]
    return {row.index: row.verdict for run in runs for row in read_metrics(run) if row.verdict}


@pytest.mark.ci("auto", "panm-loss", "cfl")
@pytest.mark.parametrize("method", METHODS)
@pytest.mark.usefixtures("small_forests")
def test_every_method_has_prior_blend_and_verdict(method, tmp_path):
    _, models = check_simulations(four(method, KEYS), tmp_path)
    priors = {own["final/prior"].tobytes() for own in models.values()}
    assert len(priors) == 4
    expected = verdicts(tmp_path / "reference")
    assert len(expected) == 4
    assert verdicts(tmp_path / "exact") == verdicts(tmp_path / "virtual") == expected


@pytest.mark.ci("auto-changes0", "cfl-changes3")
@pytest.mark.parametrize(
    ("method", "changes"),
    [
        ("auto", {}),
        ("fedavg", {"central.fraction": 0.5, "rounds": 3}),
        ("auto", {"rounds": 3, "training.fine_tune": 2}),
        ("cfl", {}),
        ("panm-grad", {"rounds": 3}),
    ],
)
def test_live_peers_do_the_same_with_and_without_a_restart(method, changes, tmp_path):
    check_live(four(method, KEYS | changes), tmp_path)
    expected = verdicts(tmp_path / "reference")
    assert verdicts(tmp_path / "live") == verdicts(tmp_path / "restarted") == expected


@pytest.mark.release
@pytest.mark.parametrize("personal", [[], ["head"]], ids=["shared", "a personal head"])
def test_all_drivers_follow_the_rules_for_a_users_module(personal, tmp_path, monkeypatch):
    training = module_training({}) | {"steps": 2, "personal": personal}
    keys = {f"training.{key}": value for key, value in training.items()}
    keys |= {"tailored": True, "rounds": 6, "matching.merge_rounds": 1, "matching.tau": 3}
    plan = four("auto", keys)
    losses, _ = check_live(plan, tmp_path)
    # The round after the restart has begun against the drift.
    monkeypatch.setattr(local_work, "relaxation", partial(plain_in_round_3, local_work.relaxation))
    others, _ = laboratory(plan, tmp_path / "plain")
    assert others[2, 0] == losses[2, 0]
    assert others[3, 0] != losses[3, 0]


def plain_in_round_3(relaxation, plan, t, learner):
    return 0.0 if t == 3 else relaxation(plan, t, learner)


@pytest.mark.parametrize("second", [0.5, 2.5, 3.5])
def test_a_virtual_peer_that_dies_makes_the_same_blend(second, tmp_path):
    script = [{"second": second, "do": "kill", "peers": [1]}]
    script += [{"second": second + 0.1, "do": "restart", "peers": [1]}]
    plan = four("fedavg", KEYS)
    np.testing.assert_equal(virtual(plan, tmp_path / "a", script), virtual(plan, tmp_path / "b"))


@pytest.mark.parametrize("sharded", [False, True])
def test_stacks_agree_to_rounding(sharded, tmp_path):
    # Shards average whole models only, so auto never runs on them.
    method, ending = (
        ("panm-loss", {"final.blend": True, "training.prior": True}) if sharded else ("auto", {})
    )
    plan = four(method, PLAIN | ending | {"network.quantisation": 0})
    _, expected = laboratory(plan, tmp_path, ComputeOptions(reference=True))
    engine = ShardedEngine(plan, LocalShards(plan, (0, 1, 4)), exact=False) if sharded else None
    with Laboratory(plan, plan.method, workers=0, engine=engine) as population:
        assert population.engine.stacked
        *_, last = population.run()
        for i, model in enumerate(population.exported):
            found, wanted = population.tensors(i, model), expected[f"peer-00{i}.safetensors"]
            assert found.keys() == wanted.keys()
            for name, tensor in wanted.items():
                np.testing.assert_allclose(found[name], tensor, atol=1e-4)
        population.engine.close()
    alone = {row["index"]: row["verdict"].alone for row in last}
    assert alone == {i: verdict.alone for i, verdict in verdicts(tmp_path).items()}


@pytest.mark.ci("auto")
@pytest.mark.parametrize("method", ["auto", "cfl"])
def test_stacked_convolutions_finish_on_images_as_devices_have_them(method, tmp_path):
    plan = four(method, PLAIN | {"model": "cnn", "training.fine_tune": 1, "rounds": 2})
    stacked, _ = laboratory(plan, tmp_path / "stacked", ComputeOptions())
    reference, _ = laboratory(plan, tmp_path / "reference", ComputeOptions(reference=True))
    assert stacked == pytest.approx(reference, abs=0.02)


def test_the_model_alone_is_that_of_the_method_local(tmp_path):
    plan = four("kith", PLAIN | {"training.prior": False})
    laboratory(plan, tmp_path / "kith", ComputeOptions(reference=True))
    plain = four("local", PLAIN | {"training.prior": False, "final.blend": False})
    laboratory(plain, tmp_path / "local", ComputeOptions(reference=True))
    local = {row.index: row.accuracy for row in read_metrics(tmp_path / "local")}
    assert {i: verdict.alone for i, verdict in verdicts(tmp_path / "kith").items()} == local


@pytest.mark.parametrize("method", ["panm-loss", "fedavg"])
def test_a_verdict_changes_no_model_and_no_digest(method, tmp_path):
    plain, judged = four(method), four(method, {"final.verdict": True})
    assert judged.digest == plain.digest
    np.testing.assert_equal(laboratory(judged, tmp_path / "a"), laboratory(plain, tmp_path / "b"))
    assert (len(verdicts(tmp_path / "a")), len(verdicts(tmp_path / "b"))) == (4, 0)
