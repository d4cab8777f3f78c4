"""The faults of the soak on a few peers, once each: all is noticed and mended, however slowly."""

from __future__ import annotations

import os
import shutil
import signal
import time
from collections.abc import Collection
from pathlib import Path

import pytest

from tests.soak.criteria import PATIENCE
from tests.soak.soak_federation import SoakFederation, partition
from tests.support.live_federation import wait_for

pytestmark = pytest.mark.ci


def unite(federation: SoakFederation, *groups: Collection[int]) -> None:
    """Wait until the peers of each group say anew that they know each other and nobody else."""
    since = time.time()
    wait_for(lambda: all(federation.united(group, since) for group in groups), PATIENCE)


def go_on(federation: SoakFederation) -> None:
    """Wait until every peer has finished a round that none had finished before."""
    everyone = range(federation.n)
    reached = max(map(federation.finished, everyone))
    wait_for(lambda: min(map(federation.finished, everyone)) > reached, PATIENCE)


def test_the_killed_the_stopped_and_the_blocked_are_noticed_and_come_back(tmp_path: Path) -> None:
    survivors, victims = (0, 1), {2: signal.SIGKILL, 3: signal.SIGSTOP, 4: signal.SIGUSR1}
    with SoakFederation(tmp_path / "soak", 5) as federation:
        unite(federation, range(5))
        since = time.time()
        federation.bootstrap.kill()
        for victim, strike in victims.items():
            federation.peers[victim].send(strike)
        unite(federation, survivors)
        for number in survivors:
            assert {index for index, _ in federation.deaths(number, since)} == set(victims)
        for victim in victims:
            federation.peers[victim].kill()
            federation.restart_elsewhere(victim)
        unite(federation, range(5))
        go_on(federation)


@pytest.mark.skipif(
    os.geteuid() != 0 or not all(map(shutil.which, ("ip", "iptables", "nsenter", "unshare"))),
    reason="needs root, ip, iptables, nsenter and unshare",
)
def test_halves_that_were_cut_off_find_each_other(tmp_path: Path) -> None:
    with partition() as cable, SoakFederation(tmp_path / "soak", 4, cable.sides) as federation:
        unite(federation, range(4))
        federation.bootstrap.kill()
        cable.cut()
        unite(federation, (0, 2), (1, 3))
        cable.heal()
        unite(federation, range(4))
        go_on(federation)
