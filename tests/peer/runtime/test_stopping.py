"""A peer that is told to stop does so, also at the moment in which it would start again."""

import asyncio

import pytest

from panmesh import Peer, PeerSettings, Plan
from peer.base.tasks import background
from peer.errors import ConsentError, PlanChanged
from peer.runtime.data.changes import ModelRetired
from tests.support.invited import federation, write_site

pytestmark = pytest.mark.simulated


@pytest.mark.parametrize("reason", [PlanChanged(), ModelRetired(), ConsentError("not agreed")])
async def test_a_stop_is_not_lost_while_a_start_ends(reason, tmp_path, monkeypatch):
    starts = []

    async def stop_during_cleanup():
        try:
            await asyncio.Future()
        finally:
            running.cancel()
            await asyncio.sleep(0.01)

    async def prepare(peer, *_, **__):
        assert not starts, "the peer has started again"
        starts.append(peer)
        async with background() as start:
            start(stop_during_cleanup(), "cleanup")
            await asyncio.sleep(0)
            raise reason

    monkeypatch.setattr(Peer, "_prepare", prepare)
    async with federation(tmp_path) as made:
        running = made.peer("north", data=write_site(tmp_path / "north.csv", 0))
        await asyncio.wait([running], timeout=30)
        assert running.cancelled()
        assert len(starts) == 1


@pytest.mark.parametrize("ending", [SystemExit, KeyboardInterrupt])
async def test_an_exit_in_a_callback_reaches_the_caller(ending, tmp_path):
    def end(_):
        raise ending

    peer = Peer(PeerSettings(index=0, state=tmp_path), plan=Plan(n=2), on_listening=end)
    with pytest.raises(ending):
        await peer.run()
