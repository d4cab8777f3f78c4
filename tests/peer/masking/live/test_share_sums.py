"""Live peers under share = "sums": what leaves them, what they learn, and what they record."""

import asyncio
import logging

import numpy as np
import pytest
from safetensors.numpy import load_file

from panmesh import Peer, PeerSettings, load_model
from peer.base.audit import read_audit
from peer.base.sources import Sources
from peer.data.encoding.summary import merge
from peer.data.loading.loading import read_data
from peer.errors import StateError, UserError
from peer.joining.task_guess import guess_task
from peer.learning.training.budget import SharedBudget
from peer.masking.live.board import Board
from peer.masking.masks import Masks
from peer.metrics.verdict_figures import federation_verdict
from peer.storage.runs.rows import read_metrics
from peer.storage.state import LEDGER, StateDirectory
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import changed, run_population
from tests.support.bootstrapped import federate, power_cut
from tests.support.invited import federation
from tests.support.mosquitto import PASSWORD, mosquitto, needs_mosquitto
from tests.support.simulator.light import lighten
from tests.support.summed import frame, summed_plan
from tests.support.wiretap import WHO, Wiretap

pytestmark = [pytest.mark.simulated, pytest.mark.usefixtures("small_forests")]


def write(folder, count, classes=1):
    for i in range(count):
        table = frame(i, 100 + 10 * i, classes)
        table.assign(a=100 * table.a + 500, e=[*"uvvw"] * 25 + [None] * 10 * i).to_csv(
            folder / f"{i}.csv", index=False
        )
    return str(folder / "{}.csv")


def private_plan(data, **keys):
    plan = summed_plan(**keys)
    encoding = merge({0: read_data(data.format(0), plan, "number").summary()}, plan)
    return changed(plan.model_copy(update={"encoding": encoding}), {"epsilon": 4})


async def by_ticket(folder, plan, data):
    async with federation(folder, plan) as made:
        peers = []
        for i in range(3):
            WHO.set(i)
            peers.append(made.peer(f"site {i}", data=data.format(i)))
        WHO.set(None)
        return await asyncio.gather(*peers)


async def at_broker(folder, plan, data):
    with mosquitto(folder) as server:
        peers = []
        for i in range(3):
            WHO.set(i)
            settings = PeerSettings(
                mqtt=f"{server.url}/panmesh", mqtt_ca=server.ca, mqtt_password=PASSWORD, index=i,
                state=folder / f"state-{i}", data=data.format(i),
            )  # fmt: skip
            peers.append(asyncio.create_task(Peer(settings, plan=plan).run()))
        WHO.set(None)
        return await asyncio.gather(*peers)


@pytest.mark.parametrize(
    ("run", "keys"),
    [
        (by_ticket, {}),
        pytest.param(at_broker, {}, marks=[needs_mosquitto, pytest.mark.real("MQTT")]),
        pytest.param(by_ticket, None, marks=pytest.mark.ci),
    ],
)
@pytest.mark.ci
async def test_only_the_stated_list_leaves_and_the_audit_has_every_byte(
    run, keys, tmp_path, monkeypatch
):
    if run is at_broker:  # a fit sends the same by either way, and `by_ticket` taps a whole one
        lighten(monkeypatch)
    tap, data = Wiretap(monkeypatch), write(tmp_path, 3)
    plan = private_plan(data) if keys is None else summed_plan(share="sums", **keys)
    for i, result in enumerate(await run(tmp_path, plan, data)):
        assert tap.unstated(i) == set()
        entries, damaged = read_audit(result.state)
        assert (sum(own.bytes for own in entries), damaged) == (tap.size(i), 0)
        assert sum(own.messages for own in entries) == len(tap.sent[i])
        called = "site" if run is by_ticket else "peer"
        others = {f"{called} {j}" for j in range(3) if j != i}
        assert {own.to for own in entries if own.kind == "masked-sum"} == others
        assert result.scores.verdict.from_sums > 0 or keys is None


@pytest.mark.ci
@pytest.mark.parametrize(
    ("share", "leaks"),
    [
        ("models", {"the content of model", "a column's figures", "verdict", "score", "samples"}),
        ("sums", {"a sum without masks"}),
    ],
)
async def test_the_recording_finds_models_and_missing_masks(share, leaks, tmp_path, monkeypatch):
    tap, data = Wiretap(monkeypatch), write(tmp_path, 3)
    if share == "sums":
        monkeypatch.setattr(Masks, "masked", lambda _, words, *__: _unmasked(words))
    results = await by_ticket(tmp_path, summed_plan(share=share), data)
    assert leaks <= tap.unstated(1)
    assert sum(own.bytes for own in read_audit(results[1].state)[0]) == tap.size(1)


def test_the_guess_of_the_task_tells_no_number_of_rows(tmp_path):
    data = write(tmp_path, 1).format(0)
    assert [guess_task(data, summed_plan(share=own)).rows for own in ("models", "sums")] == [100, 1]


def _unmasked(words):
    """Return the words as they are, but for a mark that tells them from a total."""
    marked = words.copy()
    marked[-1] = (1, 1, 2**32 - 2)[WHO.get()]
    return marked.tobytes()


@pytest.mark.ci("True")
@pytest.mark.parametrize("noise", [False, True])
def test_live_peers_have_the_bits_of_the_laboratory_also_after_a_restart(noise, tmp_path):
    data, keys = write(tmp_path, 3), {"partition": {"kind": "sites", "names": [*"012"]}}
    plan = summed_plan(share="sums", matching={"weighting": "samples"}, **keys)
    if noise:
        plan = private_plan(data, privacy={"repeatable": True}, **keys)
    spec = "table:" + "|".join(map(data.format, range(3)))
    with PopulationMaker(
        ComputeOptions(reference=True, sources=Sources(data=spec)), workers=0
    ) as maker:
        run_population(plan, tmp_path / "laboratory", maker=maker, models=True)
    with power_cut(3, tmp_path / "resumed"):
        results = federate(plan, tmp_path / "live", data)
    for result in (*results, *federate(plan, tmp_path / "resumed", data)):
        name = f"models/peer-{result.index:03}.safetensors"
        np.testing.assert_equal(
            *(load_file(own / name) for own in (result.state, tmp_path / "laboratory"))
        )
        last = read_metrics(result.state)[-1]
        assert last.epsilon == (pytest.approx(4, abs=1e-3) if noise else None)
        assert (last.overall is None) == noise
    if not noise:
        exact = federation_verdict([result.scores.verdict for result in results])
        summed = last.overall.to_json()
        assert summed["change"] == pytest.approx(exact["change"], abs=1e-4)
        assert summed["interval"] == pytest.approx(exact["interval"], abs=0.01)


@pytest.mark.ci
async def test_rounds_go_on_after_a_dropout_and_a_newcomer_takes_the_mean(tmp_path, monkeypatch):
    lighten(monkeypatch)
    plan = summed_plan(n=0, min_peers=4, share="sums", pace=0.2, renew=4, until="open")
    data, post, ended = write(tmp_path, 5), Board.post, []

    def post_or_end(board, request):
        is_part = any(topic.startswith("part") for topic in request.contents)
        if is_part and (board.mean or 0) >= 8 and not ended:
            ended.append(str(board._swarm.own.record.index))
            made.stops.pop(ended[0]).cancel()
        else:
            post(board, request)

    monkeypatch.setattr(Board, "post", post_or_end)
    async with federation(tmp_path, plan) as made:
        for i in range(4):
            made.peer(f"{i}", data=data.format(i))
        await made.until(lambda: ended)
        stays = min({*"0123"} - {*ended})
        await made.until(lambda: made.round_of(stays) >= 9)
        assert made.rows[stays][-1].bag_size == 2
        made.peer("4", data=data.format(4))
        await made.until(lambda: any(row.overall for row in made.rows["4"]))
        assert "caught_up_with" in made.rows["4"][0].notes
        await made.until(lambda: any(r.overall and r.overall.sites == 4 for r in made.rows[stays]))


@pytest.mark.ci
async def test_the_budget_is_stored_first_and_spent_once(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "peer.tables.common.live.service")
    data, post, steps = write(tmp_path, 4), Board.post, []
    plan = private_plan(data, n=0, min_peers=3, pace=0.2, renew=4, until="open")

    def spent(name):
        state = StateDirectory.__new__(StateDirectory)
        state.path, state._identity = tmp_path / name, None
        return state.spent()

    def check_and_post(board, request):
        for _, _, step in (topic.split() for topic in request.contents if topic.count(" ") == 2):
            booked = sum(own.steps for own in spent(str(board._swarm.own.record.index)))
            steps.append(booked >= int(step, 16))  # step 0 compares the budgets, and is free
        post(board, request)

    monkeypatch.setattr(Board, "post", check_and_post)
    async with federation(tmp_path, plan) as made:
        for i in range(3):
            made.peer(f"{i}", data=data.format(i))
        await made.until(lambda: made.round_of("0") > 4)
        assert len(steps) > 100
        assert all(steps)
        await made.stop("0")
        frame(0, 150).assign(e="u").to_csv(data.format(0), index=False)
        t, before = made.round_of("0"), spent("0")
        made.peer("0", data=data.format(0))
        made.peer("3", data=data.format(3))
        await made.until(lambda: made.round_of("0") > t + 8 and made.round_of("3") > 8)
        assert (spent("0"), spent("3")) == (before, [])
        assert SharedBudget(plan, 0, before).epsilon == pytest.approx(4, abs=1e-3)
        assert sum(own.startswith("got the common models") for own in caplog.messages) == 1
        assert any(row.verdict for row in made.rows["0"] if row.t > t)
        await made.stop("0")
        (tmp_path / "0" / LEDGER).unlink()
        with pytest.raises(StateError, match="what it has spent of epsilon is not known"):
            await made.peer("0", data=data.format(0))


async def test_a_floor_refuses_a_plan_before_anything_leaves_and_is_remembered(tmp_path):
    data = write(tmp_path, 1).format(0)
    async with federation(tmp_path, summed_plan()) as made:
        for flags in ({"share": "sums"}, {}):
            with pytest.raises(UserError, match="this device shares only sums"):
                await made.peer("site", data=data, **flags)
        with pytest.raises(UserError, match="adds no noise, and this device allows at most"):
            await made.peer("site", data=data, share="models", epsilon=2)
    assert {own.kind for own in read_audit(tmp_path / "site")[0]} == {"handshake", "presence"}


@pytest.mark.ci("sums")
@pytest.mark.parametrize("share", ["models", "sums"])
def test_live_peers_adapt_to_tails_as_the_laboratory_does(share, tmp_path):
    for i in range(3):
        table = frame(i, 120)
        table.assign(
            a=np.exp(3 * table.a), b=table.b + 1e9, y=np.exp(table.a + table.y / 2)
        ).to_csv(tmp_path / f"{i}.csv", index=False)
    data = str(tmp_path / "{}.csv")
    plan = summed_plan(share=share, adaptive=True, partition={"kind": "sites", "names": [*"012"]})
    spec = "table:" + "|".join(map(data.format, range(3)))
    with PopulationMaker(
        ComputeOptions(reference=True, sources=Sources(data=spec)), workers=0
    ) as maker:
        run_population(plan, tmp_path / "laboratory", maker=maker, models=True)
    for i, result in enumerate(federate(plan, tmp_path, data)):
        model = load_model(result.state)
        encoding = model.card.encoding
        assert encoding.columns[0].log and encoding.log_target and encoding.double
        expected = load_file(tmp_path / f"laboratory/models/peer-{i:03}.safetensors")
        blend = {name: own for name, own in expected.items() if name.startswith("final/")}
        assert any(name.endswith("/link") for name in blend)
        np.testing.assert_equal({name: model.arrays[name] for name in blend}, blend)
