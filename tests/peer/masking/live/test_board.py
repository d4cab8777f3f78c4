"""Members that come to a meeting one after the other never wait for each other's list."""

import asyncio
from types import SimpleNamespace

import pytest

from peer.masking.live.board import Board
from peer.masking.session import Post, Read
from peer.network.wire.fields import State
from peer.plan import Plan
from tests.support.simulator.seams import simulated


def two_boards():
    """Return the boards of the members 0 and 1, on which any topic may still come."""

    def member(index):
        record = SimpleNamespace(index=index, data=index, peer=str(index))
        return SimpleNamespace(state=State.ALIVE, record=record)

    def swarm(index):
        transport = SimpleNamespace(request=lambda to, request, **_: boards[to].answer(request))
        return SimpleNamespace(
            own=member(index), member=member, transport=transport, is_unreachable=lambda _: False
        )

    plan = Plan(n=3)
    boards = [Board(plan, swarm(index), lambda _: None) for index in range(2)]
    return boards


async def ask_for_list(board, leader, key):
    reading = asyncio.create_task(board.read(Read({leader: f"list {key}"}, 100)))
    await asyncio.sleep(0.01)
    return reading


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@simulated
async def test_a_leader_that_has_gone_on_to_the_next_one_says_so(order):
    boards = two_boards()
    reading = {own: await ask_for_list(boards[own], 1 - own, own) for own in order}
    assert await reading[1] == {}  # it will never come, so member 1 leads now
    boards[1].post(Post("1", {"list 0": b"offers"}))
    assert await reading[0] == {1: b"offers"}

    next_meeting = await ask_for_list(boards[1], 0, 2)
    boards[0].post(Post("3", {"list 2": b"new offers"}))
    assert await next_meeting == {0: b"new offers"}
