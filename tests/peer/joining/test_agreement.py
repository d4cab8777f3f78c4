"""The agreement on the encoding, among peers that have sockets and a summary but no model."""

from __future__ import annotations

import asyncio
import random
import secrets
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from bootstrap.server import BootstrapNode
from peer.data.encoding.summary import ColumnSummary, Moments, Summary, merge
from peer.errors import RefusedError, UserError, first_failure
from peer.joining.agreement import protocol, requests
from peer.joining.agreement.contacts import Contacts
from peer.joining.agreement.protocol import Agreement
from peer.network.swarm import mismatches
from peer.network.transport.router import Router
from peer.network.transport.transport import Transport
from peer.network.wire.counters import Fault
from peer.network.wire.fields import PeerRecord, Reason, Stage
from peer.network.wire.messages import Reply, Request, Response
from peer.plan import Plan
from peer.plan.tables.data import Encoding

pytestmark = pytest.mark.simulated


def summary(site: int, width: int = 2) -> Summary:
    columns = (ColumnSummary(f"x{i}", "number", False, Moments(site, 1 + i)) for i in range(width))
    return Summary(columns=tuple(columns), classes=("all", f"site {site}"), standardise=True)


def merged(plan: Plan, *sites: int) -> Encoding:
    return merge({site: summary(site) for site in sites}, plan)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 - nobody signals it
            await asyncio.sleep(0.01)


class Site:
    """A peer that listens at once, and takes part after `begin`."""

    def __init__(self) -> None:
        self.peer = secrets.token_hex(16)
        self.transport = Transport(listen="127.0.0.1:0", handler=self._refuse, data=False)
        self.transport.router.answer = self._noted
        self.outcome: asyncio.Future[Encoding | None] = asyncio.Future()
        self.listening, self._begun = asyncio.Event(), asyncio.Event()
        self.fits = True
        self.asked: list[str] = []
        self.task = asyncio.create_task(self._run())

    @property
    def address(self) -> str:
        return self.transport.control

    def begin(self, plan: Plan, index: int, own: Summary | None = None, **named: Any) -> None:
        record = PeerRecord(
            peer=self.peer, index=index, control=self.address, data=self.address, incarnation=1,
            first_round=0, model="",
        )  # fmt: skip
        self.contacts = Contacts(self.transport, plan, record, **named)
        self.agreement = Agreement(self.contacts)
        self.agreement.offer(own or summary(index))
        self.agreement.serve()
        self._begun.set()

    def _refuse(self, request: Request) -> Reply:
        raise RefusedError(Reason.NOT_YET)

    async def _noted(self, request: Request) -> Response:
        self.asked.append(request.sender)
        return await Router.answer(self.transport.router, request)

    async def _check(self, _: Encoding) -> None:
        if not self.fits:
            raise UserError("does not fit")

    async def _run(self) -> None:
        try:
            async with self.transport, asyncio.TaskGroup() as group:
                self.listening.set()
                await self._begun.wait()
                group.create_task(self.contacts.run())
                self.outcome.set_result(await self.agreement.reach(self._check))
        except ExceptionGroup as failures:
            self.outcome.set_exception(first_failure(failures))


async def outcomes(*sites: Site) -> list[Encoding | None]:
    return await asyncio.wait_for(
        asyncio.gather(*(site.outcome for site in sites)), 30 + mismatches.CLASH_PATIENCE
    )


@pytest.fixture
async def sites() -> AsyncIterator[list[Site]]:
    made = [Site() for _ in range(6)]
    for site in made:
        await site.listening.wait()
    yield made
    for site in made:
        site.task.cancel()
    await asyncio.gather(*(site.task for site in made), return_exceptions=True)


@pytest.mark.parametrize("seed", range(4))
async def test_any_tree_of_addresses_gives_the_merge_of_all(sites: list[Site], seed: int) -> None:
    plan, rng = Plan(n=6), random.Random(seed)
    for place, index in enumerate(rng.sample(range(6), 6)):
        sites[place].begin(plan, index, peers=[rng.choice(sites[:place]).address] if place else [])
    assert await outcomes(*sites) == [merged(plan, *range(6))] * 6


@pytest.mark.parametrize("seed", range(8))
async def test_small_quorums_that_race_fix_one_encoding(
    sites: list[Site], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without peer 0, and without the pause for newcomers: safety does not rest on it."""
    monkeypatch.setattr(protocol, "SETTLE", 0.0)
    plan, rng = Plan(n=8, min_peers=2), random.Random(seed)
    async with BootstrapNode(plan, listen="127.0.0.1:0") as node:
        for site, index in zip(sites, rng.sample(range(1, 8), 6), strict=True):
            site.begin(plan, index, bootstrap=[node.address])
            await asyncio.sleep(rng.uniform(0, 0.004 * seed))
        (encoding,) = set(await outcomes(*sites))
    assert encoding is not None
    assert len(encoding.classes) >= 3


@pytest.mark.parametrize("bad", [0, 2])
async def test_a_table_that_does_not_fit_leaves_no_trace(sites: list[Site], bad: int) -> None:
    plan, hub = Plan(n=3), [sites[1].address]
    sites[bad].fits = False
    for index in range(3):
        sites[index].begin(plan, index, summary(9) if index == bad else None, peers=hub)
    with pytest.raises(UserError, match="does not fit"):
        await outcomes(sites[bad])
    sites[3].peer = sites[bad].peer
    sites[3].begin(plan, bad, peers=hub)
    assert await outcomes(sites[1], sites[2 - bad], sites[3]) == [merged(plan, 0, 1, 2)] * 3


async def test_the_next_peer_leads_when_the_leader_dies(sites: list[Site]) -> None:
    plan = Plan(n=5, min_peers=3)
    sites[0].begin(plan, 0)
    sites[1].begin(plan, 1, peers=[sites[0].address])
    await until(lambda: sites[1].contacts.standing.leader)
    sites[0].task.cancel()
    for index in (2, 3):
        sites[index].begin(plan, index, peers=[sites[1].address])
    assert await outcomes(*sites[1:4]) == [merged(plan, 1, 2, 3)] * 3
    sites[4].begin(plan, 4, peers=[sites[3].address])
    assert await outcomes(sites[4]) == [merged(plan, 1, 2, 3)]


async def test_followers_do_not_ask_each_other(sites: list[Site]) -> None:
    plan = Plan(n=6)
    for index, site in enumerate(sites):
        site.begin(plan, index, peers=[sites[0].address])
        await until(lambda: len(sites[0].contacts.answering()) == index)  # noqa: B023
    await outcomes(*sites)
    assert [set(site.asked) for site in sites[1:]] == [{sites[0].peer}] * 5


async def test_only_the_leader_gets_a_summary(sites: list[Site]) -> None:
    plan, (leader, follower, observer, *_) = Plan(n=3), sites
    leader.begin(plan, 0)
    follower.begin(plan, 1, summary(1, width=30_000), peers=[leader.address])
    await until(lambda: follower.contacts.standing.leader)
    digest = follower.contacts.standing.summary
    content = await requests.download(leader.transport, follower.address, digest)
    assert len(Summary.model_validate_json(content).columns) == 30_000
    for sender in ("", observer.peer):
        observer.transport.introduce(sender=sender, plan=plan.digest)
        for site in (leader, follower):
            digest = site.contacts.standing.summary
            with pytest.raises(RefusedError):
                await requests.download(observer.transport, site.address, digest)


async def test_an_invalid_summary_is_counted_and_dropped(sites: list[Site]) -> None:
    plan, invalid = Plan(n=3), Summary.model_construct(classes=("",))
    for index in range(3):
        sites[index].begin(plan, index, invalid if index == 2 else None, peers=[sites[0].address])
    assert await outcomes(*sites[:3]) == [merged(plan, 0, 1)] * 3
    assert sites[0].transport.counters.snapshot()["faults"][Fault.CONTENT] == 1


async def test_an_invalid_encoding_is_counted_and_dropped(sites: list[Site]) -> None:
    plan = Plan(n=3, min_peers=2)
    sites[0].begin(plan, 0)
    sites[0].agreement.fix(Encoding.model_construct(clip=-1.0))
    for index in (1, 2):
        sites[index].begin(plan, index, peers=[sites[0].address])
    assert await outcomes(*sites[1:3]) == [merged(plan, 1, 2)] * 2
    assert sites[1].transport.counters.snapshot()["faults"][Fault.CONTENT] >= 1


async def test_too_large_a_summary_is_refused(
    sites: list[Site], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(protocol, "MAX_SHARED", 50)
    with pytest.raises(UserError, match="can be sent with 50 at most"):
        sites[0].begin(Plan(n=2), 0)


async def test_a_member_without_an_encoding_is_followed(sites: list[Site]) -> None:
    sites[0].begin(Plan(n=3), 0)
    sites[0].agreement.fix(None)
    sites[1].begin(Plan(n=3), 1, peers=[sites[0].address])
    sites[2].begin(Plan(n=3), 2, peers=[sites[1].address])
    assert await outcomes(*sites[1:3]) == [None, None]


@pytest.mark.parametrize(
    ("seed", "index", "line"),
    [(1, 2, "follows another plan"), (0, 0, "index itself"), (0, 1, "knows another peer by")],
)
async def test_another_plan_or_a_taken_index_ends_the_newcomer(
    sites: list[Site], seed: int, index: int, line: str
) -> None:
    sites[0].begin(Plan(n=3), 0)
    sites[1].begin(Plan(n=3), 1, peers=[sites[0].address])
    await until(sites[0].contacts.answering)
    sites[2].begin(Plan(n=3, seed=seed), index, peers=[sites[0].address])
    with pytest.raises(UserError, match=line):
        await outcomes(sites[2])
    assert all(s.contacts.standing.stage is Stage.WAITING and not s.task.done() for s in sites[:2])
