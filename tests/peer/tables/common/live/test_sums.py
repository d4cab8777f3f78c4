"""Live peers fit the common models over real sockets, keep them, and export them."""

import asyncio
import logging

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file

from peer import load_model
from peer.base.sources import Sources
from peer.learning.blend.candidates import FROM_SUMS
from peer.storage.runs.rows import read_metrics
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population
from tests.support.bootstrapped import federate, power_cut
from tests.support.invited import HIDDEN, federation
from tests.support.summed import frame, summed_plan

FITTED = "fitted the common models among"


@pytest.fixture
def said(caplog):
    caplog.set_level(logging.INFO, "peer.tables.common.live.service")
    return lambda words: sum(message.startswith(words) for message in caplog.messages)


def write(folder, count, classes=1, rows=100):
    for i in range(count):
        frame(i, rows, classes).to_csv(folder / f"{i}.csv", index=False)
    return str(folder / "{}.csv")


def from_sums(verdict):
    return sum(verdict.parts.get(name, 0) for name in FROM_SUMS)


@pytest.mark.release
@pytest.mark.parametrize(
    ("method", "classes", "ending"),
    [("auto", 1, "pt2"), ("fedavg", 2, "safetensors"), ("panm-loss", 3, "onnx")],
)
@pytest.mark.usefixtures("small_forests")
def test_they_are_blended_resumed_and_exported(method, classes, ending, tmp_path, said):
    task = {"kind": "regression" if classes == 1 else "classification"}
    plan, data = summed_plan(method=method, task=task), write(tmp_path, 3, classes)
    with power_cut(3, tmp_path / "resumed"):
        result, *_ = federate(plan, tmp_path / "live", data)
    resumed, *_ = federate(plan, tmp_path / "resumed", data)
    assert said(FITTED) == 3  # not again at the end, nor after the restart
    verdict = read_metrics(result.state)[-1].verdict
    assert verdict == resumed.scores.verdict
    assert from_sums(verdict) > 0.3
    assert any(name.endswith("-trees") for name in verdict.parts)

    new, model = frame(9, 25).drop(columns="y"), load_model(result.state)
    expected = model.predict(new)[:, None] if classes == 1 else np.log(model.scores(new))
    result.export(path := tmp_path / f"model.{ending}")
    if ending == "safetensors":
        found = np.log(load_model(path).scores(new))
    elif ending == "pt2":
        found = torch.export.load(path).module()(torch.from_numpy(model.cells(new))).detach()
    else:
        from onnx.reference import ReferenceEvaluator

        session = ReferenceEvaluator(str(path))
        found = session.run(None, {session.input_names[0]: model.cells(new)})[0]
    np.testing.assert_allclose(np.asarray(found), expected, rtol=1e-4, atol=1e-4)


@pytest.mark.release
@pytest.mark.usefixtures("small_forests")
async def test_peers_with_tickets_and_relays_have_the_bits_of_the_laboratory(tmp_path):
    plan = summed_plan(n=4, partition={"kind": "sites", "names": [*"0123"]})
    data = write(tmp_path, 4)
    async with federation(tmp_path, plan) as made:
        listen = [{}, {}, {"listen": str(HIDDEN)}, {"listen": str(HIDDEN)}]
        peers = [made.peer(f"{i}", data=data.format(i), **listen[i]) for i in range(4)]
        results = await asyncio.gather(*peers)
    spec = "table:" + "|".join(map(data.format, range(4)))
    with PopulationMaker(
        ComputeOptions(reference=True, sources=Sources(data=spec)), workers=0
    ) as maker:
        run_population(plan, tmp_path / "laboratory", maker=maker, models=True)
    for result in results:
        name = f"models/peer-{result.index:03}.safetensors"
        live, simulated = (load_file(own / name) for own in (result.state, tmp_path / "laboratory"))
        assert (
            "final/blend/common-trees/values" in live or "final/blend/personal-trees/values" in live
        )
        np.testing.assert_equal(live, simulated)
