"""A peer that gives to no sum answers as a member without common models does."""

from types import SimpleNamespace

import pytest

from peer.errors import RefusedError
from peer.network.transport.router import Router
from peer.network.wire.messages import Collect, Posted, Reason
from peer.rounds.live.bystander import Bystander
from peer.tables.common.live.spreading import Position


@pytest.fixture
def router():
    router = Router()
    Bystander(SimpleNamespace(transport=SimpleNamespace(router=router))).serve()
    return router


async def test_it_holds_no_edition(router):
    reply, chunks = await router.answer(Collect(topic="edition 0", wait=0))
    assert reply == Posted()
    assert b"".join(chunks) == Position().model_dump_json(exclude_defaults=True).encode()


@pytest.mark.parametrize("topic", ["offer", "list 1f", "held", "common 0", "edition"])
async def test_nobody_is_kept_waiting_for_it(router, topic):
    with pytest.raises(RefusedError) as refusal:
        await router.answer(Collect(topic=topic, wait=5))
    assert refusal.value.reason is Reason.GONE
