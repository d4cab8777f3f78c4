"""A peer that gives to no sum says so at once."""

from types import SimpleNamespace

import pytest

from peer.errors import RefusedError
from peer.network.transport.router import Router
from peer.network.wire.messages import Collect, Reason
from peer.rounds.live.bystander import Bystander


@pytest.fixture
def router():
    router = Router()
    Bystander(SimpleNamespace(transport=SimpleNamespace(router=router))).serve()
    return router


@pytest.mark.parametrize("topic", ["offer", "list 1f", "held", "edition 0"])
async def test_nobody_is_kept_waiting_for_it(router, topic):
    with pytest.raises(RefusedError) as refusal:
        await router.answer(Collect(topic=topic, wait=5))
    assert refusal.value.reason is Reason.GONE
