"""Learning goes on: more rounds, open rounds, a pace, new rows, and a model to start from."""

import asyncio
import hashlib
import logging
import threading

import numpy as np
import pytest
from safetensors.numpy import load_file

from bootstrap.server import BootstrapNode
from panmesh import Peer, PeerSettings, Plan, load_model
from peer.data.dataset.splits import Sides
from peer.errors import StateError, UnreachableError, UserError
from peer.joining.agreement import protocol
from peer.metrics.rows import MetricRow
from peer.network.swarm import rendezvous
from peer.network.transport.transport import Transport
from peer.network.wire.messages import Announce, Leave
from peer.storage import recorder
from peer.storage.checkpoint import newest_checkpoint
from peer.storage.run_directory import read_plan
from peer.storage.runs import merging, writer
from peer.storage.runs.rows import RowReader, read_metrics, read_topology
from peer.storage.start import Start
from peer.storage.state import StateDirectory
from simulations.running.launcher import free_port
from tests.support.bootstrapped import federate, power_cut
from tests.support.hosted import run
from tests.support.invited import HIDDEN, federation, table_plan, write_site
from tests.support.simulator.seams import simulate
from tests.support.waiting import until

pytestmark = [pytest.mark.simulated, pytest.mark.usefixtures("small_forests")]

AUTO = {"method": "auto", "final": {}}


@pytest.fixture
def sites(tmp_path):
    for i in range(4):
        write_site(tmp_path / f"site-{i}.csv", i)
    return str(tmp_path / "site-{}.csv")


def test_a_finished_plan_file_goes_on_with_more_rounds(tmp_path, sites):
    settings = {"state": tmp_path / "s", "data": sites.format(0)}
    run(table_plan(n=2, rounds=3), **settings)
    first = tmp_path / "s" / "replica-0"
    before = {name: (first / name).read_bytes() for name in ("summary.json", "traffic.json")}
    run(table_plan(n=2, rounds=3), **settings)
    assert before == {name: (first / name).read_bytes() for name in before}
    assert [own.rounds for own in run(table_plan(n=2, rounds=10), **settings)] == [10, 10]
    assert [(own.t, own.neighbours) for own in read_topology(first)] == [
        (t, [1]) for t in range(1, 11)
    ]
    assert load_model(first).checkpoint.t == 10
    with pytest.raises(StateError, match="another plan") as refusal:
        run(table_plan(n=2, rounds=12, seed=1), **settings)
    assert "only the rounds can be raised" in refusal.value.hint


@pytest.mark.parametrize("method", ["panm-loss", "cfl", "fedavg"])
@pytest.mark.ci
def test_a_bootstrap_node_with_more_rounds_takes_its_peers_on(tmp_path, sites, method):
    keys = {"n": 2, "method": method, "final": {"verdict": True}}
    federate(table_plan(rounds=2, **keys), tmp_path, sites)
    results = federate(table_plan(rounds=5, **keys), tmp_path, sites)
    assert [own.rounds for own in results] == [5, 5]
    rows = read_metrics(tmp_path / "peer-0")
    assert [(row.t, row.verdict is not None) for row in rows] == [
        (1, False), (2, True), (3, False), (4, True), (5, True),
    ]  # fmt: skip


@pytest.mark.parametrize("t", [4, pytest.param(5, marks=pytest.mark.ci)])
@pytest.mark.ci
def test_rolling_rounds_give_the_same_bits_after_a_power_cut(tmp_path, sites, t):
    plan = table_plan(n=2, rounds=4, until=8, rolling=True, renew=2, **AUTO)
    with power_cut(t, tmp_path / "cut"):
        whole = federate(plan, tmp_path / "whole", sites)
    usable = load_model(tmp_path / "cut" / "peer-0").checkpoint
    assert (usable.t, "making/verdict" in usable.local) == (4, True)
    for one, other in zip(whole, federate(plan, tmp_path / "cut", sites), strict=True):
        assert one.model.tobytes() == other.model.tobytes()
        assert one.scores.verdict == other.scores.verdict is not None
    assert load_model(tmp_path / "cut" / "peer-0").checkpoint.t == 8


@pytest.mark.ci
def test_the_rows_of_a_long_run_stay_few(tmp_path, sites, monkeypatch):
    monkeypatch.setattr(writer, "KEPT_ROUNDS", 10)
    monkeypatch.setattr(recorder, "KEPT_ROUNDS", 10)
    state, followed, counts = tmp_path / "s" / "replica-0", set(), []
    reader = RowReader(state / "metrics.jsonl", MetricRow)

    def look(_, row):
        if row.index == 0:
            followed.update(own.t for own in reader.poll())
            counts.append(len(read_metrics(state)))

    plan = table_plan(n=2, until=60, renew=100, final={"verdict": True})
    run(plan, state=state.parent, data=sites.format(0), on_round=look)
    assert (followed, reader.damaged) == (set(range(1, 61)), 0)
    assert max(counts) <= 2 * 10 + 2
    assert read_metrics(state)[0].t == 4  # the verdict before the last cut
    merged = merging.merge([state], tmp_path / "merged")
    assert (len(read_metrics(tmp_path / "merged")), merged["peers"]) == (
        len(read_metrics(state)),
        1,
    )


async def test_a_newcomer_gets_a_model_while_a_paced_federation_rests(tmp_path, sites):
    plan = table_plan(method="random", until="open", pace="1h", renew=2)
    async with federation(tmp_path, plan) as made:
        for i, name in enumerate("ab"):
            made.peer(name, data=sites.format(i))
        await made.until(lambda: made.round_of("a") == made.round_of("b") == 4)
        await asyncio.sleep(30)
        assert made.round_of("a") == 4
        made.peer("late", data=sites.format(2))
        await made.until(lambda: made.round_of("late") == 4)
        await asyncio.sleep(30)
        assert [*map(made.round_of, made.rows)] == [4, 4, 4]
        assert read_topology(tmp_path / "late")[-1].neighbours
        assert read_plan(tmp_path / "late").devices == ("a", "b", "late")


@pytest.mark.ci
async def test_new_rows_are_learned_between_rounds_and_stay_on_their_side(tmp_path, sites, caplog):
    caplog.set_level(logging.INFO)
    file, split = tmp_path / "grows.csv", tmp_path / "a" / "split.safetensors"
    plan = table_plan(until="open", pace=0.5, renew=2, final={"verdict": True})
    async with federation(tmp_path, plan) as made:
        made.peer("a", data=write_site(file, 0, 200, first=100))
        made.peer("b", data=sites.format(1))
        tested = lambda: [row.verdict.rows for row in made.rows["a"] if row.verdict]  # noqa: E731
        await made.until(tested)
        before = Sides(**load_file(split))
        file.write_text("age,ward\n1,east\n")
        await made.until(lambda: "the changed data cannot be used" in caplog.text)
        write_site(file, 0, 200)
        await made.until(lambda: tested()[-1] > tested()[0])
        after = Sides(**load_file(split))
        assert len(after.train) + len(after.test) == 200
        assert set(before.train) < set(after.train)
        assert set(before.test) < set(after.test)
        await made.until(
            lambda: (own := made.node.reports()[0].verdict) and own.rows == tested()[-1]
        )


@pytest.mark.parametrize("method", ["cfl", "fedavg"])
@pytest.mark.ci
async def test_a_coordinator_leads_hidden_devices_through_open_rounds(tmp_path, sites, method):
    plan = table_plan(method=method, until="open", pace=0.05, renew=2, final={"blend": True})
    async with federation(tmp_path, plan) as made:
        for i, name in enumerate("ab"):
            made.peer(name, data=sites.format(i), listen=str(HIDDEN))
        await made.until(lambda: made.round_of("a") > 6)
        made.peer("late", data=sites.format(2), listen=str(HIDDEN))
        await made.until(lambda: any(row.verdict for row in made.rows["late"]))
        together = made.round_of("late")
        await made.until(lambda: made.round_of("a") >= together)
    assert [row.t for row in made.rows["a"] if row.verdict][:2] == [4, 6]
    assert any(2 in row.neighbours for row in read_topology(tmp_path / "a"))


async def test_a_device_that_has_left_is_no_partner_any_more(tmp_path, sites):
    async with federation(tmp_path, table_plan(until="open", pace=0.05, min_peers=3)) as made:
        for name in "abc":
            made.peer(name, data=sites.format(0))
        await made.until(lambda: made.round_of("a") > 4)
        gone = read_topology(tmp_path / "a")[-1].bag[0]
        await made.stop("abc"[gone])
        later = made.round_of("a") + 3
        await made.until(lambda: made.round_of("a") > later)
    assert gone not in read_topology(tmp_path / "a")[-1].bag


async def test_a_device_rests_while_it_is_alone(tmp_path, sites, caplog):
    caplog.set_level(logging.INFO)
    async with federation(tmp_path, table_plan(until="open", pace=0.02)) as made:
        for i, name in enumerate("ab"):
            made.peer(name, data=sites.format(i))
        await made.until(lambda: made.round_of("a") > 4)
        await made.stop("b")
        await made.until(lambda: "resting until one is" in caplog.text)
        rested = made.round_of("a")
        await asyncio.sleep(30)
        assert made.round_of("a") == rested
        made.peer("b", data=sites.format(1))
        await made.until(lambda: min(map(made.round_of, "ab")) > rested + 3)


@pytest.mark.ci
async def test_open_rounds_end_when_the_node_serves_a_number(tmp_path, sites):
    keys = {"final": {"verdict": True}}
    async with federation(tmp_path, table_plan(until="open", pace="1h", **keys)) as made:
        peers = [made.peer(name, data=sites.format(i)) for i, name in enumerate("ab")]
        await made.until(lambda: made.round_of("a") == made.round_of("b") == 4)
        await made.until(lambda: len(made.node.results.peers) == 2)
        await made.stop("node")
        await made.serve(table_plan(rounds=7, **keys))
        results = await asyncio.wait_for(asyncio.gather(*peers), 60)
        assert [(own.rounds, own.scores.verdict is not None) for own in results] == [(7, True)] * 2
        assert [(own.name, own.state, own.verdict_round) for own in made.node.reports()] == [
            ("a", "finished", 7), ("b", "finished", 7),
        ]  # fmt: skip
        with pytest.raises(UserError, match="has finished; raise its rounds"):
            await made.peer("late", data=sites.format(2))


@pytest.mark.parametrize("loser", ["report", "announcement"])
async def test_the_node_hears_of_the_end_although_the_first_words_of_it_are_lost(
    tmp_path, sites, monkeypatch, loser
):
    monkeypatch.setattr(rendezvous, "STEADY", 600)
    request, report, lost = Transport.request, rendezvous.Rendezvous.report, set()

    async def report_after_announcement(self):
        monkeypatch.setattr(self, "_jittered", lambda _: 600)
        self.announce_soon()
        await until(lambda: self._transport in lost)
        await report(self)

    if loser == "announcement":
        monkeypatch.setattr(rendezvous.Rendezvous, "report", report_after_announcement)

    async def lossy(transport, address, message, **options):
        is_word = isinstance(message, Announce | Leave) and message.update.status.done
        if is_word and (isinstance(message, Leave) or transport not in lost):
            lost.add(transport)
            raise UnreachableError("the way broke")
        return await request(transport, address, message, **options)

    monkeypatch.setattr(Transport, "request", lossy)
    async with federation(tmp_path) as made:
        await asyncio.gather(*(made.peer(f"{i}", data=sites.format(i)) for i in range(2)))
        assert [(own.state, own.round) for own in made.node.reports()] == [("finished", 4)] * 2


async def test_newcomers_get_the_encoding_while_all_members_are_away(tmp_path, sites):
    async with federation(tmp_path, table_plan(until="open", pace=0.1)) as made:
        for i, name in enumerate("ab"):
            made.peer(name, data=sites.format(i))
        await made.until((made.directory.run / "encoding.json").exists)
        await made.until(lambda: made.round_of("a") and made.round_of("b"))  # one sufficed for that
        for i, (old, new) in enumerate(("ac", "bd"), start=2):
            await made.stop(old)
            made.peer(new, data=sites.format(i))
        await made.until(lambda: made.round_of("c") and made.round_of("d"))
    assert len({load_model(tmp_path / name).card.encoding for name in "abcd"}) == 1


@pytest.mark.parametrize("method", ["panm-loss", "fedavg"])
@pytest.mark.real("a race with the thread that saves")
async def test_a_round_is_told_once_its_checkpoint_is_written_even_if_the_peer_is_stopped(
    tmp_path, sites, monkeypatch, method
):
    monkeypatch.setattr(protocol, "SETTLE", 0.1)
    save, saving, may_save = StateDirectory.save, threading.Event(), threading.Event()

    def save_slowly(state, checkpoint):
        if (checkpoint.index, checkpoint.t) == (0, 1):
            saving.set()
            may_save.wait(60)
        save(state, checkpoint)

    monkeypatch.setattr(StateDirectory, "save", save_slowly)
    async with federation(tmp_path, table_plan(method=method)) as made:
        task, _ = (made.peer(name, data=sites.format(i)) for i, name in enumerate("ab"))
        await made.until(saving.is_set)
        told_early = made.round_of("a")
        stopping = asyncio.create_task(made.stop("a"))
        ended_early, _ = await asyncio.wait([task], timeout=0.3)
        may_save.set()
        await stopping
        assert (told_early, ended_early) == (0, set())
        assert made.round_of("a") == load_model(tmp_path / "a").checkpoint.t == 1


@pytest.mark.parametrize("model", ["sklearn-sgd", "mlp"])
def test_a_federation_starts_from_an_export(tmp_path, sites, model):
    export, first = tmp_path / "model.safetensors", table_plan(n=2, model=model)
    (old, _) = run(first, state=tmp_path / "old", data=sites.format(0))
    old.export(export)
    content = Start.of(export).content()
    # Hardly any learning: the new models must be the exported one, at other sites.
    plan = table_plan(
        model=model, rounds=1, training={"lr": 1e-9}, start=hashlib.sha256(content).hexdigest()[:32]
    )

    async def learn():
        async with federation(tmp_path, plan, start=content) as made:
            return await asyncio.gather(*(made.peer(f"{i}", data=sites.format(i)) for i in (2, 3)))

    results = simulate(learn)
    np.testing.assert_allclose(results[0].model, old.model, atol=1e-5)
    assert load_model(tmp_path / "3").card.encoding == load_model(export).card.encoding


def test_a_start_has_nothing_of_a_site_but_its_network(tmp_path, sites):
    (result, _) = run(table_plan(n=2, **AUTO), state=tmp_path / "s", data=sites.format(0))
    result.export(tmp_path / "model.safetensors")
    assert any(
        name.startswith("final/") for name in load_model(tmp_path / "model.safetensors").arrays
    )
    assert sorted(Start.of(tmp_path / "model.safetensors").tensors) == ["coef", "intercept"]
    for keys, cause in (
        ({"task": {"kind": "regression"}}, "the task classification, and the plan regression"),
        ({"class_names": ["ill", "well", "new"]}, "classes ill, well, and the plan ill, well, new"),
    ):
        with pytest.raises(UserError, match=cause) as refusal:
            Start.of(tmp_path / "model.safetensors").check(table_plan(**keys))
        assert "bootstrap change keeps the members" in refusal.value.hint
    with pytest.raises(UserError, match="is not a safetensors file of peer export"):
        Start.of(tmp_path / "site-0.csv")


async def test_a_peer_whose_place_was_given_away_is_told_so(tmp_path):
    plan, address = Plan(n=2, rounds=10**5, model="sklearn-sgd"), f"127.0.0.1:{free_port()}"

    def start(name):
        return asyncio.create_task(
            Peer(PeerSettings(bootstrap=[address], state=tmp_path / name)).run()
        )

    async with BootstrapNode(plan, listen=address, reclaim_after=60) as node:
        tasks = [start("stays"), start("sleeps")]
        try:
            await until(lambda: newest_checkpoint(tmp_path / "sleeps"))
            tasks[1].cancel()
            await asyncio.wait(tasks[1:])
            index = newest_checkpoint(tmp_path / "sleeps").index
            (peer,) = (own for own, i in node._peers.registry.holders().items() if i == index)
            node._peers.registry._holders[peer].seen -= 90
            tasks.append(start("new"))
            await until(lambda: newest_checkpoint(tmp_path / "new"))
            with pytest.raises(
                UserError, match="out of the federation: another peer took its place"
            ):
                await asyncio.wait_for(start("sleeps"), 30)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)


@pytest.mark.real("IPv6")
async def test_peers_without_tickets_meet_over_ipv6(tmp_path):
    plan, address = Plan(n=2, rounds=2, model="sklearn-sgd"), f"[::1]:{free_port()}"
    settings = {"bootstrap": [address], "listen": "[::1]:0", "advertise": "auto"}
    async with BootstrapNode(plan, listen=address):
        await asyncio.gather(
            *(Peer(PeerSettings(state=tmp_path / name, **settings)).run() for name in "ab")
        )
    assert all(row.neighbours for row in read_topology(tmp_path / "a"))
