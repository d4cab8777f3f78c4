"""`panmesh.run` in the simulator, for tests of what the peers learn and store."""

import random
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from peer.runtime import runner
from tests.support.simulator.seams import simulate


def run(*arguments, **settings):
    """Do what `panmesh.run` does, but without its thread. Each call has another order of events."""

    def wait(hosting):
        with ThreadPoolExecutor(1) as worker:
            return simulate(lambda: hosting._work(worker), seed=random.getrandbits(32))

    with mock.patch.object(runner._Hosting, "wait", wait):
        return runner.run(*arguments, **settings)
