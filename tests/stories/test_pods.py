"""Peers that are started as pods are: with their number, and data that go by it."""

import shutil

from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World


@simulated
async def test_a_peer_that_has_lost_its_state_takes_no_other_sites_data(tmp_path):
    async with World(tmp_path, tickets=False) as world:
        *pods, _ = [world.invite(f"site-{index}") for index in range(4)]
        for index, pod in enumerate(pods):
            pod.settings |= {"index": index, "data": str(world.folder / "site-{index}.csv")}
            pod.start()
        await world.until(lambda: all(pod.has_model for pod in pods))
        lost = pods[1]
        await lost.kill()
        shutil.rmtree(lost.state)
        lost.may_exit = True
        for _ in range(10):  # as the kubelet does
            if not lost.is_running:
                lost.start()
            await world.wait(30)
        await world.until(lambda: lost.has_learned_since_start, 1800)
        assert lost.row.index == 1

        added = world.sites["site-3"]
        added.settings |= {"index": 3, "data": lost.settings["data"]}
        added.start()
        await world.until(lambda: added.has_learned_since_start, 1800)
        assert added.row.index == 3
