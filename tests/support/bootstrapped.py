"""Live peers of any method with their bootstrap node, in one process. It runs with 5db6c07, too."""

import asyncio
import random
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest import mock

from bootstrap.server import BootstrapNode
from panmesh import Peer, PeerSettings
from peer.storage.state import StateDirectory
from simulations.running.launcher import free_port


def federate(plan, folder, data=None, *, real=False, **settings):
    """Run or resume a plan with states in `folder`; `data` is the spec of peer {}.

    It runs in the simulator, unless it shall have `real` sockets, threads and time.
    """

    async def everybody():
        address = f"127.0.0.1:{free_port() if real else 7700}"
        with ThreadPoolExecutor(1) as worker:
            peers = [
                Peer(
                    PeerSettings(
                        bootstrap=[address], index=i, state=folder / f"peer-{i}",
                        data=data and data.format(i), **settings,
                    ),
                    worker=worker,
                )
                for i in range(plan.n)
            ]  # fmt: skip
            async with (
                BootstrapNode(plan, listen=address, state=folder / "bootstrap") as node,
                asyncio.TaskGroup() as group,
            ):
                serving = group.create_task(node.serve())
                results = await asyncio.gather(*(group.create_task(own.run()) for own in peers))
                serving.cancel()
        return results

    if real:
        return asyncio.run(everybody())
    from tests.support.simulator.seams import simulate  # which earlier releases cannot import

    # Runs that a test compares must differ in their keys and in the order of their events.
    return simulate(everybody, seed=random.getrandbits(32))


@contextmanager
def power_cut(t, copy):
    """Leave in `copy` the states of a `federate` whose nodes all die right after round t."""
    save, unfinished = StateDirectory.save, shutil.ignore_patterns(".*")

    def save_and_copy(state, checkpoint):
        save(state, checkpoint)
        if checkpoint.t == t:
            if not copy.exists():
                node = state.path.with_name("bootstrap")
                shutil.copytree(node, copy / node.name, ignore=unfinished)
            shutil.copytree(state.path, copy / state.path.name, ignore=unfinished)

    with mock.patch.object(StateDirectory, "save", save_and_copy):
        yield
