"""The node's answers stay short, and yet every peer hears of every other."""

import random

import pytest

from bootstrap.registry.bulletin import Bulletin
from tests.peer.network.swarm.test_membership import update


@pytest.mark.parametrize("seed", range(3))
def test_news_come_at_once_and_all_others_by_turns(seed):
    rng, present, heard = random.Random(seed), {}, set()
    bulletin = Bulletin(present.get)

    def read():
        return {own.record.index for own in bulletin.read(0, [], 16)}

    for index in rng.sample(range(300), 300):
        present[index] = update(index)
        bulletin.post(index)
        if 0 in present and rng.random() < 0.01:
            heard |= read()
    assert heard | read() | read() | read() == set(range(1, 300))
    later = [read() for _ in range(19)]
    assert {len(answer) for answer in later} == {16}
    assert set().union(*later) == set(range(1, 300))
    bulletin.post(200)
    assert 200 in read()
