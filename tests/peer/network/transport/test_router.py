"""The router: one check of the plan, and one handler for each class of request."""

from typing import Literal

import pytest

from peer.errors import RefusedError
from peer.network.transport.router import Router, refuse_for_now
from peer.network.transport.transport import Transport
from peer.network.wire import coding, messages
from peer.network.wire.fields import Reason
from peer.network.wire.messages import (
    KINDS,
    Done,
    Enrol,
    Known,
    Members,
    Reply,
    Request,
    ShownPlan,
    ShowPlan,
)

OURS, THEIRS = "a" * 32, "b" * 32


async def reason_of(router, request):
    with pytest.raises(RefusedError) as refusal:
        await router.answer(request)
    return refusal.value.reason


async def test_another_plan_is_refused_unless_the_route_takes_any():
    router = Router()
    router.plan = OURS
    router.add(Members, lambda _: Known(updates=()))
    router.add(ShowPlan, lambda _: ShownPlan(toml="n = 2"), any_plan=True)
    assert await router.answer(Members(plan=OURS)) == (Known(updates=()), ())
    assert await reason_of(router, Members(plan=THEIRS)) == Reason.PLAN_MISMATCH
    assert await router.answer(ShowPlan(plan=THEIRS)) == (ShownPlan(toml="n = 2"), ())
    # By this refusal a newcomer learns that it has asked a peer, not a bootstrap node.
    assert await reason_of(router, Enrol()) == Reason.PLAN_MISMATCH
    assert await reason_of(router, Enrol(plan=OURS)) == Reason.BAD_REQUEST


async def test_a_node_without_a_plan_asks_everybody_to_come_again():
    assert await reason_of(Router(refuse_for_now), Members(plan=THEIRS)) == Reason.NOT_YET


def test_every_request_names_a_reply_that_can_be_decoded():
    requests = [kind for kind in KINDS.values() if issubclass(kind, Request)]
    assert len(requests) >= 22
    assert all(issubclass(kind.reply, Reply) and kind.reply in KINDS.values() for kind in requests)


async def test_a_new_message_is_its_classes_a_handler_and_a_call(monkeypatch):
    kinds = dict(KINDS)
    monkeypatch.setattr(messages, "KINDS", kinds)
    monkeypatch.setattr(coding, "KINDS", kinds)

    class Doubled(Reply):
        kind: Literal["doubled"] = "doubled"
        number: int

    class Double(Request[Doubled]):
        kind: Literal["double"] = "double"
        number: int

    async def double(request):
        return Doubled(number=2 * request.number), [b"chunk"]

    async with Transport() as server, Transport() as client:
        server.router.add(Double, double)
        reply, chunks = await client.request(
            server.control, Double(number=21), timeout=30, max_payload=5
        )
    assert (reply.number, b"".join(chunks)) == (42, b"chunk")


def test_a_kind_is_taken_once():
    with pytest.raises(TypeError, match="the kind members already"):

        class Again(Request[Done]):
            kind: Literal["members"] = "members"
