"""Live peers fit the common models over real sockets, keep them, and export them."""

import asyncio
import logging
import math
import time

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file

from peer import load_model
from peer.errors import UserError
from peer.learning.blend.candidates import FROM_SUMS
from peer.network.swarm.swarm import Swarm
from peer.rounds.live.board import Board
from peer.rounds.live.sums import LiveSums
from peer.storage.run_directory import read_metrics
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import changed, run_population
from tests.support.bootstrapped import federate, power_cut
from tests.support.invited import HIDDEN, federation
from tests.support.summed import frame, summed_plan

FITTED, GOT = "fitted the common models among", "got the common models of"
HELD = "the common models still hold a revoked member's rows"


@pytest.fixture
def said(caplog):
    caplog.set_level(logging.INFO, "peer.rounds.live.sums")
    return lambda words: sum(message.startswith(words) for message in caplog.messages)


def write(folder, count, classes=1, rows=100):
    for i in range(count):
        frame(i, rows, classes).to_csv(folder / f"{i}.csv", index=False)
    return str(folder / "{}.csv")


def from_sums(verdict):
    return sum(verdict.parts.get(name, 0) for name in FROM_SUMS)


@pytest.mark.parametrize(
    ("method", "classes", "ending"),
    [
        ("auto", 1, "pt2"),
        ("fedavg", 2, "safetensors"),
        pytest.param("panm-loss", 3, "onnx", marks=pytest.mark.system),
    ],
)
@pytest.mark.system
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


@pytest.mark.system
def test_a_coordinated_peer_first_learns_of_the_others(tmp_path, said, monkeypatch):
    plan, before, heard = summed_plan(method="fedavg"), LiveSums.before, math.inf

    async def timed(sums, after, t):
        nonlocal heard
        if plan.renews_sums(after, t):
            heard = min(heard, time.monotonic() + 1)
        await before(sums, after, t)

    def delayed(method):
        def view(swarm, *arguments):
            is_early = swarm.own.record.index == 0 and time.monotonic() < heard
            return [] if is_early else method(swarm, *arguments)

        return view

    monkeypatch.setattr(LiveSums, "before", timed)
    for name in ("members", "trusted"):
        monkeypatch.setattr(Swarm, name, delayed(getattr(Swarm, name)))
    federate(plan, tmp_path / "live", write(tmp_path, 3))
    assert (said(FITTED), said("no ")) == (3, 0)


@pytest.mark.system
async def test_peers_with_tickets_and_relays_have_the_bits_of_the_laboratory(tmp_path):
    plan = summed_plan(n=4, partition={"kind": "sites", "names": [*"0123"]})
    data = write(tmp_path, 4)
    async with federation(tmp_path, plan) as made:
        listen = [{}, {}, {"listen": str(HIDDEN)}, {"listen": str(HIDDEN)}]
        peers = [made.peer(f"{i}", data=data.format(i), **listen[i]) for i in range(4)]
        results = await asyncio.gather(*peers)
    spec = "table:" + "|".join(map(data.format, range(4)))
    with PopulationMaker(ComputeOptions(True, data=spec), workers=0) as maker:
        run_population(plan, tmp_path / "laboratory", maker=maker, models=True)
    for result in results:
        name = f"models/peer-{result.index:03}.safetensors"
        live, simulated = (load_file(own / name) for own in (result.state, tmp_path / "laboratory"))
        assert (
            "final/blend/common-trees/values" in live or "final/blend/personal-trees/values" in live
        )
        np.testing.assert_equal(live, simulated)


@pytest.mark.system
async def test_the_others_finish_when_a_member_and_then_the_collector_end(
    tmp_path, said, monkeypatch
):
    data, post, ended, wanted = write(tmp_path, 5), Board.post, [], [("part", 5), ("total", 9)]

    def post_or_end(board, request):
        for kind, _, step in (topic.split() for topic in request.contents if topic.count(" ") == 2):
            if wanted and kind == wanted[0][0] and int(step, 16) >= wanted[0][1]:
                del wanted[0]
                ended.append(str(board._swarm.own.record.index))
                made.stops.pop(ended[-1]).cancel()
                return
        post(board, request)

    monkeypatch.setattr(Board, "post", post_or_end)
    async with federation(tmp_path, summed_plan(n=5)) as made:
        peers = {f"{i}": made.peer(f"{i}", data=data.format(i)) for i in range(5)}
        await asyncio.wait(peers.values())
    assert (len(ended), said(f"{FITTED} 3 members")) == (2, 3)
    others = [peers[name].result() for name in peers.keys() - ended]
    assert min(from_sums(own.scores.verdict) for own in others) > 0.3


@pytest.mark.system
async def test_a_living_federation_fits_again_only_for_new_rows_or_members(tmp_path, said):
    plan = changed(summed_plan(n=0, min_peers=3, pace=0.2, renew=4), {"until": "open"})
    data = write(tmp_path, 4)

    async def renewals(count):
        t = made.round_of("0") + 4 * count
        await made.until(lambda: made.round_of("0") > t)

    async with federation(tmp_path, plan) as made:
        for i in range(3):
            made.peer(f"{i}", data=data.format(i))
        await renewals(3)
        assert said(FITTED) == 3

        made.peer("3", data=data.format(3))
        await made.until(lambda: any(row.verdict for row in made.rows["3"]))
        assert said(GOT) == 1
        assert from_sums(next(row.verdict for row in made.rows["3"] if row.verdict)) > 0.3
        await made.until(lambda: said(f"{FITTED} 4 members") == 4)

        await made.stop("3")
        await renewals(2)
        assert said(FITTED) == 7

        frame(0, 130).to_csv(data.format(0), index=False)
        await made.until(lambda: said(FITTED) == 10)
        made.peer("3", data=data.format(3))
        await made.until(lambda: said(GOT) == 2)


@pytest.mark.system
async def test_a_revoked_members_rows_are_fitted_out_or_warned_of(tmp_path, said):
    plan = changed(summed_plan(n=0, min_peers=4, pace=0.2, renew=4), {"until": "open"})
    data = write(tmp_path, 4)

    async def revoke(name):
        task = made.stops.pop(name)
        made.directory.invitations.revoke(name)
        with pytest.raises(UserError, match="was revoked"):
            await task

    async with federation(tmp_path, plan) as made:
        for i in range(4):
            made.peer(f"{i}", data=data.format(i))
        await made.until(lambda: all(any(r.verdict for r in rows) for rows in made.rows.values()))
        await revoke("3")
        await made.until(lambda: said(f"{FITTED} 3 members") == 3)
        await revoke("2")
        await made.until(lambda: said(HELD) == 2)
        t = made.round_of("0") + 8
        await made.until(lambda: made.round_of("0") > t)
        assert said(HELD) == 2  # each of the two says it once
