"""Running statistics may be far larger than weights: in training, on the wire, and in sums."""

from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file
from torch import nn

from peer import Plan
from peer.base.sources import Sources
from peer.errors import ProtocolError
from peer.learning.learner import Entry, Manifest
from peer.masking import means
from peer.masking.means import Part, mean_of
from peer.masking.requests import in_one_place
from peer.network.wire.vectors import decode_vector, encode_vector
from peer.rounds.large_values import is_usable
from simulations.running.maker import ComputeOptions, PopulationMaker
from tests.support.bootstrapped import federate

MODEL = f"{__name__}:normed"
LAYOUT = Manifest((Entry("weight", (2,)), Entry("mean", (1,), False), Entry("var", (2,), False)))


def normed(shape, classes):
    return nn.Sequential(nn.BatchNorm1d(shape[0]), nn.Linear(shape[0], classes))


def incomes(path, unit, seed=0, rows=600):
    u = np.random.default_rng(seed).normal(size=(rows, 3))
    x = u * [15 * unit, 12, 0.1] + [50 * unit, 45, 0.3]
    np.savez(path, x=x.astype(np.float32), y=(u @ [1, 1, 1] > 0).astype(int))
    return f"npz:{path}"


def plan_of(**keys):
    usual = {"n": 3, "rounds": 4, "method": "fedavg", "model": "custom", "data": "own"}
    usual |= {"classes": 2, "partition": {"kind": "none"}, "final": {"verdict": False}}
    return Plan(**usual | keys)


@pytest.mark.parametrize(
    ("keys", "reference"),
    [
        ({"share": "sums"}, True),
        ({"share": "sums"}, False),
        ({}, False),
        ({"method": "cfl"}, True),
        ({"method": "panm-grad", "matching": {"k": 2, "l": 2}}, True),
        ({"method": "panm-loss", "matching": {"k": 2, "l": 2}}, False),
        ({"training": {"personal": ["normalisation"], "fine_tune": 1}}, True),
    ],
)
def test_the_unit_of_the_inputs_does_not_matter(keys, reference, tmp_path):
    accuracies = []
    for unit in (1, 1000, 1e6):
        options = ComputeOptions(
            reference=reference,
            sources=Sources(data=incomes(tmp_path / "x.npz", unit), model=MODEL),
        )
        with PopulationMaker(options, workers=0) as maker:
            rounds = [*maker.make(plan_of(**keys)).run()]
        assert not any(row["diverged"] for rows in rounds for row in rows)
        accuracies.append([row["accuracy"] for row in rounds[-1]])
    assert min(accuracies[0]) > 0.85
    assert accuracies == [accuracies[0]] * 3


def variances_of_live_peers(plan, folder):
    for index in range(3):
        incomes(folder / f"{index}.npz", 1000, index, 300)
    results = federate(plan, folder, f"npz:{folder}/{{}}.npz", model=MODEL)
    assert not any(result.diverged for result in results)
    for result in results:
        result.export(folder / f"{result.index}.safetensors")
    return [load_file(Path(folder, f"{i}.safetensors"))["0.running_var"][0] for i in range(3)]


@pytest.mark.parametrize(
    "keys", [{"share": "sums"}, {}, {"method": "panm-grad", "matching": {"k": 2, "l": 2}}]
)
def test_live_peers_share_a_large_variance(keys, tmp_path, caplog):
    found = variances_of_live_peers(plan_of(rounds=2, **keys), tmp_path)
    assert found == pytest.approx([15_000**2] * 3, rel=0.2)
    assert found == pytest.approx([found[0]] * 3, rel=1e-5)
    assert "the model's tensor" not in caplog.text


def mean(rows, layout=LAYOUT):
    parts = {i: Part((5,), np.float32(row), i + 1, layout) for i, row in enumerate(rows)}
    return in_one_place(mean_of(parts, (*parts,))).values


@pytest.mark.parametrize("at_once", [2, 3, 5])
def test_a_wide_mean_keeps_large_statistics_and_the_bits_of_small_ones(
    at_once, monkeypatch, caplog
):
    monkeypatch.setattr(means, "_AT_ONCE", at_once)
    rows = np.random.default_rng(0).normal(size=(3, 5))
    small = rows * [1, 1e-7, 1e5, 1e-7, 1]
    assert mean(small).tobytes() == mean(small, layout=None).tobytes()
    large = np.float32(rows * [1, 1, 1e7, 1e-2, 1e14])
    np.testing.assert_allclose(mean(large), np.average(large, 0, [1, 2, 3]), rtol=1e-6)
    assert not caplog.messages
    assert mean([[0, 1e30, 0, 0, 0]] * 3)[1] == 2**20
    assert mean([[0, 0, 0, 1e30, 0]] * 3)[3] == 2**50
    assert [own.split("'")[2] for own in caplog.messages] == ["weight", "var"]


@pytest.mark.parametrize(
    "vector", [[2e6, 0, 0, 0, 0], [0, 0, 0, 0, 2e15], [0, 0, np.inf, 0, 0], [0, 0, 0, np.nan, 0]]
)
def test_hostile_values_stay_bounded(vector):
    with pytest.raises(ProtocolError):
        decode_vector([encode_vector(np.float32(vector), "float32")], 5, "float32", 1e6, 2)


def test_a_tensor_that_is_too_large_is_named_with_the_remedy(caplog):
    model = np.float32([1, 1, 5e4, 2e8, 1])
    assert is_usable(model, plan_of(), LAYOUT)
    assert not caplog.messages
    assert is_usable(model, plan_of(network={"precision": "float16"}), LAYOUT)
    assert not is_usable(model**2, plan_of(), LAYOUT)
    halved, refused = caplog.messages
    assert "'var' is clipped at 65,504" in halved
    assert "bfloat16" in halved
    assert "'var' is too large" in refused
    assert "#standardise=yes" in refused
