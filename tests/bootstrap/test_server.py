"""The bootstrap node in the simulator."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from io import StringIO
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from rich.console import Console

from bootstrap.cli.view import _render
from bootstrap.registry import peers, progress
from bootstrap.registry.results import Results
from bootstrap.server import BootstrapNode
from peer.cli.commands.checks import _health
from peer.errors import RefusedError, StateError, UserError
from peer.network.transport.transport import Transport
from peer.network.wire.fields import Buffer, PeerRecord, Reason, State, Status, Update
from peer.network.wire.messages import (
    Announce,
    Done,
    Enrol,
    Enrolled,
    Known,
    Leave,
    Members,
    Ping,
    Pong,
    Probe,
    Reply,
    Request,
)
from peer.plan import NetworkPlan, Plan
from tests.support.clocks import ManualClock
from tests.support.waiting import until

pytestmark = pytest.mark.simulated

PLAN = Plan(n=3, rounds=4)


class Asker:
    """A peer that asks a bootstrap node and does nothing else."""

    def __init__(self, transport: Transport, node: BootstrapNode, number: int) -> None:
        self.transport = transport
        self.node = node
        self.peer = f"{number:032x}"
        self.index = 0
        transport.introduce(sender=self.peer, plan=PLAN.digest)

    async def ask(self, request: Request) -> Reply:
        reply, _ = await self.transport.request(self.node.address, request, timeout=5)
        return reply

    async def refusal(self, request: Request) -> str:
        with pytest.raises(RefusedError) as error:
            await self.ask(request)
        return error.value.reason

    async def enrol(self) -> int:
        reply = await self.ask(Enrol())
        assert isinstance(reply, Enrolled)
        assert Plan.from_toml(reply.toml) == PLAN
        self.index = reply.index
        return reply.index

    def update(self, *, finished: int = 0, done: bool = False, model: str = "e" * 32) -> Update:
        record = PeerRecord(
            peer=self.peer,
            index=self.index,
            control=self.transport.control,
            data=self.transport.data,
            incarnation=1,
            first_round=1,
            model=model,
        )
        return Update(record=record, state=State.ALIVE, status=Status(finished=finished, done=done))

    async def announce(self, *, finished: int = 0, done: bool = False) -> list[int]:
        known = await self.ask(Announce(update=self.update(finished=finished, done=done)))
        assert isinstance(known, Known)
        return [other.record.index for other in known.updates]


@asynccontextmanager
async def asker(node: BootstrapNode, number: int) -> AsyncIterator[Asker]:
    async def refuse(request: Request) -> tuple[Reply, Sequence[Buffer]]:
        raise RefusedError(Reason.BAD_REQUEST)

    async with Transport(listen="127.0.0.1:0", handler=refuse) as transport:
        yield Asker(transport, node, number)


async def swept(node: BootstrapNode) -> None:
    """Wait until a node that serves has looked at all that has happened, and acted on it."""
    with mock.patch.object(node, "_sweep", wraps=node._sweep) as sweep:
        await until(lambda: sweep.call_count > 1)


@pytest.fixture
async def node() -> AsyncIterator[BootstrapNode]:
    async with BootstrapNode(PLAN, listen="127.0.0.1:0") as made:
        yield made


@pytest.mark.parametrize("where", ["nowhere", "another's", "data alone"])
async def test_who_is_not_where_it_says_is_told(
    node: BootstrapNode, where: str, caplog: pytest.LogCaptureFixture
) -> None:
    nowhere = "tcp://127.0.0.1:9"
    async with asker(node, 1) as a, asker(node, 2) as b:
        await a.enrol()
        await b.enrol()
        right = a.update()
        false = {
            "nowhere": {"control": nowhere, "data": nowhere},
            "another's": {"control": b.transport.control},
            "data alone": {"data": nowhere},
        }[where]
        word = right.model_copy(update={"record": right.record.model_copy(update=false)})

        async def unanswered(word: Update) -> set[str]:
            for registered in (word, b.update()):
                node._peers.note(registered.record.peer, registered)
            await node._peers.reachability.look(g.update.record for g in node.registered.values())
            known = await a.ask(Announce(update=word))
            assert isinstance(known, Known)
            return set(known.unanswered)

        told: set[str] = set()
        async with asyncio.timeout(10):
            while not told:
                told = await unanswered(word)
                await asyncio.sleep(0.1)
        assert told == set(false.values())
        assert node._peers.id_if_present(0) == (None if "data" in false else a.peer)
        assert node._peers.reachability.unanswered(b.peer) == ()
        said = "is another" if where == "another's" else "is alive, but nobody answers at 127.0.0.1"
        assert sum(said in message for message in caplog.messages) == 1
        assert await unanswered(right) == set()
        assert node._peers.id_if_present(0) == a.peer


async def test_those_who_announce_themselves_hear_of_each_other(node: BootstrapNode) -> None:
    async with asker(node, 1) as a, asker(node, 2) as b:
        assert (await a.enrol(), await b.enrol()) == (0, 1)
        assert await a.announce() == []
        assert await b.announce() == [0]
        assert await a.announce() == [1]
        known = await b.ask(Members())
        assert isinstance(known, Known)
        assert known.updates == (a.update(),)
        assert isinstance(await a.ask(Ping(updates=())), Pong)


async def test_who_leaves_or_is_lost_is_not_named(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    clock = ManualClock()
    async with (
        BootstrapNode(PLAN, listen="127.0.0.1:0", clock=clock) as node,
        asker(node, 1) as a,
        asker(node, 2) as b,
        asker(node, 3) as c,
    ):
        serving = asyncio.create_task(node.serve())
        for each in (a, b, c):
            await each.enrol()
            await each.announce()
        assert isinstance(await b.ask(Leave(update=b.update())), Done)
        assert await a.announce() == [2]
        clock.now += peers.LOST_AFTER + 1
        await swept(node)
        assert await a.announce() == []
        assert await b.announce() == [0]
        assert [registered.update.state for _, registered in sorted(node.registered.items())] == [
            State.ALIVE,
            State.ALIVE,
            State.DEAD,
        ]
    serving.cancel()
    for line in ("peer 0 joined", "peer 1 left", "peer 2 lost", "peer 1 returned"):
        assert caplog.text.count(line) == 1


async def test_refusals(node: BootstrapNode) -> None:
    async with asker(node, 1) as a, asker(node, 2) as b:
        await a.enrol()
        await a.announce()
        assert await b.refusal(Announce(update=a.update())) == Reason.BAD_REQUEST
        assert await b.refusal(Leave(update=a.update())) == Reason.BAD_REQUEST
        assert await b.refusal(Announce(update=b.update())) == Reason.INDEX_CLASH
        b.index = 1
        odd = b.update(model="f" * 32)
        assert await b.refusal(Announce(update=odd)) == Reason.MODEL_MISMATCH
        beyond = b.update(finished=PLAN.rounds + 1)
        assert await b.refusal(Announce(update=beyond)) == Reason.BAD_REQUEST
        assert await b.refusal(Probe(round=1, staleness=0, wait=0)) == Reason.BAD_REQUEST
        b.transport.introduce(sender=b.peer, plan="0" * 32)
        assert await b.refusal(Announce(update=b.update())) == Reason.PLAN_MISMATCH
        b.transport.introduce(sender="", plan="")
        assert await b.refusal(Enrol()) == Reason.BAD_REQUEST
        assert list(node.registered) == [0]


async def test_killed_and_started_again_it_keeps_indices(tmp_path: Path) -> None:
    state = tmp_path / "state"
    async with (
        BootstrapNode(PLAN, listen="127.0.0.1:0", state=state) as first,
        asker(first, 1) as a,
        asker(first, 2) as b,
    ):
        assert [await a.enrol(), await b.enrol()] == [0, 1]
    async with (
        BootstrapNode(PLAN, listen="127.0.0.1:0", state=state) as second,
        asker(second, 2) as b,
        asker(second, 3) as c,
    ):
        assert [await c.enrol(), await b.enrol()] == [2, 1]
    with pytest.raises(StateError, match="another plan"):
        async with BootstrapNode(Plan(n=4), listen="127.0.0.1:0", state=state):
            pass


async def test_without_its_state_it_takes_in_who_is_there(node: BootstrapNode) -> None:
    async with asker(node, 1) as a, asker(node, 2) as b:
        a.index = 2
        assert await a.announce() == []
        assert await b.enrol() == 0


async def test_promise_that_cannot_be_saved_is_not_made(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object, **__: object) -> None:
        raise OSError(28, "No space left on device")

    async with (
        BootstrapNode(PLAN, listen="127.0.0.1:0", state=tmp_path) as node,
        asker(node, 1) as a,
    ):
        with monkeypatch.context() as patch:
            patch.setattr("peer.base.files.checksummed.write_atomically", full)
            assert await a.refusal(Enrol()) == Reason.BUSY
        assert await a.enrol() == 0


async def test_state_that_cannot_be_written_is_a_persons_mistake(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StateError, match="cannot use the state directory"):
        async with BootstrapNode(PLAN, listen="127.0.0.1:0", state=tmp_path / "file" / "state"):
            pass


async def test_a_state_directory_is_one_nodes_at_a_time(tmp_path: Path) -> None:
    async with BootstrapNode(PLAN, listen="127.0.0.1:0", state=tmp_path):
        with pytest.raises(StateError, match="in use by another"):
            async with BootstrapNode(PLAN, listen="127.0.0.1:0", state=tmp_path):
                pass
    async with BootstrapNode(PLAN, listen="127.0.0.1:0", state=tmp_path) as node:
        # One that cannot listen lets go of its directory, too.
        other = tmp_path / "other"
        for _ in range(2):
            with pytest.raises(UserError, match="cannot listen"):
                async with BootstrapNode(
                    PLAN, listen=node.address.removeprefix("tcp://"), state=other
                ):
                    pass


async def test_one_that_comes_and_goes_without_end_does_not_fill_the_log(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, node: BootstrapNode
) -> None:
    monkeypatch.setattr(peers, "MAX_LINES", 5)
    caplog.set_level(logging.INFO, "bootstrap")
    async with asker(node, 1) as a, asker(node, 2) as b:
        await a.enrol()
        for _ in range(10):
            await a.announce()
            await a.ask(Leave(update=a.update()))
        await b.enrol()
        await b.announce()
    lines = [line for line in caplog.messages if line.startswith("peer 0")]
    assert len(lines) == 5
    assert "last line" in lines[-1]
    assert any(line.startswith("peer 1 joined") for line in caplog.messages)


async def test_ends_when_all_are_done_and_have_left(
    caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    caplog.set_level(logging.INFO)
    told: list[Results] = []
    options: dict[str, Any] = {"state": tmp_path, "exit_when_done": True}
    async with BootstrapNode(PLAN, listen="127.0.0.1:0", on_results=told.append, **options) as node:
        serving = asyncio.create_task(node.serve())
        async with asker(node, 1) as a, asker(node, 2) as b, asker(node, 3) as c:
            for each in (a, b, c):
                await each.enrol()
                await each.announce(finished=4, done=each is a)
            await a.ask(Leave(update=a.update(finished=4, done=True)))
            # The last word of one that finishes and goes may be its goodbye.
            await b.ask(Leave(update=b.update(finished=4, done=True)))
            await swept(node)
            assert not serving.done()
            await c.announce(finished=4, done=True)
            await swept(node)
            assert not serving.done()
            assert not told
            await c.ask(Leave(update=c.update(finished=4, done=True)))
            await asyncio.wait_for(serving, 20)
    assert told == [node.results]
    assert json.loads((tmp_path / "results.json").read_text())["finished"] == 3
    for number in range(3):
        assert caplog.text.count(f"peer {number} finished") == 1
        assert f"peer {number} left" not in caplog.text

    # Started again, it knows, and waits a little for those who look for it.
    options["clock"] = clock = ManualClock()
    async with BootstrapNode(PLAN, listen="127.0.0.1:0", on_results=told.append, **options) as node:
        assert "has finished before; to begin anew" in caplog.text
        serving = asyncio.create_task(node.serve())
        async with asker(node, 1) as a:
            clock.now += progress.RETURN - 1
            await swept(node)
            assert await a.enrol() == 0
            await a.announce(finished=4)
            clock.now += 2
            await swept(node)
            assert not serving.done()
            await a.ask(Leave(update=a.update(finished=4, done=True)))
            await asyncio.wait_for(serving, 20)
    assert len(told) == 2


async def test_ends_without_those_who_died(caplog: pytest.LogCaptureFixture) -> None:
    plan, clock = PLAN.model_copy(update={"network": NetworkPlan(linger=30.0)}), ManualClock()
    told: list[Results] = []
    async with (
        BootstrapNode(
            plan, listen="127.0.0.1:0", exit_when_done=True, on_results=told.append, clock=clock
        ) as node,
        asker(node, 1) as a,
        asker(node, 2) as b,
        asker(node, 3) as c,
        asker(node, 4) as late,
    ):
        serving = asyncio.create_task(node.serve())
        for each in (a, b, c, late):
            each.transport.introduce(sender=each.peer, plan=plan.digest)
        for each in (a, b, c):
            each.index = (await each.ask(Enrol())).index  # type: ignore[union-attr]
        await b.announce(finished=2)
        await a.announce(finished=4, done=True)
        await a.ask(Leave(update=a.update(finished=4, done=True)))
        clock.now += peers.LOST_AFTER + 1
        await swept(node)  # b is lost by now, but may come back
        assert await late.refusal(Enrol()) == Reason.FULL
        assert not serving.done()
        # One that came too late, and comes again, hears that it need not come any more.
        async with asyncio.timeout(20):
            while (reason := await late.refusal(Enrol())) == Reason.FULL:
                clock.now += progress.FAREWELL / 2
                await swept(node)
        assert reason == Reason.GONE
        await swept(node)
        assert not serving.done()
        clock.now += progress.FAREWELL
        await asyncio.wait_for(serving, 20)
    assert told[0].missing == [1, 2]
    assert "2 of 3 peers have not finished, and are gone: 1, 2" in caplog.text


async def test_without_the_wish_to_end_it_tells_the_results_once_and_serves_on() -> None:
    told: list[Results] = []
    async with BootstrapNode(PLAN, listen="127.0.0.1:0", on_results=told.append) as node:
        serving = asyncio.create_task(node.serve())
        async with asker(node, 1) as a, asker(node, 2) as b, asker(node, 3) as c:
            for each in (a, b, c):
                await each.enrol()
                await each.announce(finished=4, done=True)
                await each.ask(Leave(update=each.update(finished=4, done=True)))
            await until(lambda: told)
            await a.announce(finished=4, done=True)
            await swept(node)
        assert not serving.done()
        assert len(told) == 1
        serving.cancel()


async def test_who_comes_after_the_end_takes_no_place_of_one_who_has_finished(
    tmp_path: Path,
) -> None:
    async with (
        BootstrapNode(PLAN, listen="127.0.0.1:0", state=tmp_path, reclaim_after=0) as node,
        asker(node, 1) as a,
        asker(node, 2) as b,
        asker(node, 3) as c,
        asker(node, 4) as late,
    ):
        for each in (a, b, c):
            await each.enrol()
            await each.announce(finished=4, done=True)
            await each.ask(Leave(update=each.update(finished=4, done=True)))
        assert await late.refusal(Enrol()) == Reason.GONE
        assert not node.results.missing
        assert await b.enrol() == b.index


async def test_a_newcomer_joins_in_the_round_of_the_others(caplog):
    caplog.set_level(logging.INFO)
    async with (
        BootstrapNode(PLAN, listen="127.0.0.1:0") as node,
        asker(node, 1) as first,
        asker(node, 2) as late,
    ):
        for each, finished in ((first, 3), (late, 0)):
            await each.enrol()
            await each.announce(finished=finished)
    assert "peer 1 joined in round 3: 2 of 3 present" in caplog.messages


async def test_the_node_says_how_many_are_waited_for_and_how_far_they_are(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)
    times = [0.0]
    async with (
        BootstrapNode(PLAN, listen="127.0.0.1:0", clock=lambda: times[-1]) as node,
        asker(node, 1) as a,
        asker(node, 2) as b,
        asker(node, 3) as c,
    ):
        for each in (a, b, c):
            await each.enrol()
        for seconds in (progress.WAITING - 1, progress.WAITING, progress.WAITING + 1):
            times.append(seconds)
            await a.announce()
            node._sweep()
        for each in (a, b, c):
            await each.announce()
        times.append(times[-1] + progress.PROGRESS)
        for each in (a, b, c):
            await each.announce(finished=3 if each is a else 2)
        node._sweep()
        node._sweep()
    lines = [line for line in caplog.messages if line.startswith(("waiting", "round"))]
    assert lines == [
        "waiting for peers: 1 of 3 are here",
        "round 2 of 4: 3 of 3 present, mean accuracy -",
    ]


async def test_peer_health_tells_of_a_node_that_lives(tmp_path: Path) -> None:
    async with BootstrapNode(PLAN, listen="127.0.0.1:0", state=tmp_path) as node:
        serving = asyncio.create_task(node.serve())
        async with asker(node, 1) as a:
            await a.enrol()
            await a.announce(finished=3)
            await until(lambda: "round 3" in _health(tmp_path, ready=True, finished=False)[1])
        serving.cancel()
    healthy, line = _health(tmp_path, ready=True, finished=False)
    assert healthy
    assert line.endswith("after round 3")


async def test_all_are_named_in_turn_where_they_do_not_fit(
    monkeypatch: pytest.MonkeyPatch, node: BootstrapNode
) -> None:
    monkeypatch.setattr("bootstrap.registry.bulletin.fitting", lambda updates: tuple(updates)[:1])
    async with asker(node, 1) as a, asker(node, 2) as b, asker(node, 3) as c:
        for each in (a, b, c):
            await each.enrol()
            await each.announce()
        named = {(await a.announce())[0] for _ in range(4)}
        assert named == {1, 2}


async def test_table(node: BootstrapNode) -> None:
    async with asker(node, 1) as a:
        await a.enrol()
        await a.announce(finished=2)
        console = Console(file=StringIO(), width=100)
        console.print(_render(node))
        assert isinstance(console.file, StringIO)
        text = console.file.getvalue()
        assert "1 of 3 present" in text
        assert "2/4" in text
        assert a.transport.control.removeprefix("tcp://") in text
