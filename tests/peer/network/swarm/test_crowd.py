"""The membership of a crowd does bounded work, whatever it hears."""

import logging
import math
import random

import networkx as nx
import pytest

from peer.network.swarm.member import Change
from peer.network.swarm.member_log import LINES, PERIOD, MemberLog, each_change_once
from peer.network.swarm.membership import STARVATION
from peer.network.swarm.rings import FEW, RINGS, beside
from peer.network.wire.fields import State
from tests.peer.network.swarm.test_membership import TICK, membership, record, ticks, told, update


def among_100():
    """Return a membership, and the index of a member that it does not watch."""
    view = membership(n=100, others=range(1, 100))
    return view, max(set(range(100)) - set(view.watched()))


@pytest.mark.parametrize("size", [18, 100, 300])
def test_watching_is_mutual_and_joins_all_by_short_ways(size):
    indices = set(random.Random(size).sample(range(2 * size), size))
    graph = nx.DiGraph({own: beside(own, indices - {own}) for own in indices})
    assert nx.overall_reciprocity(graph) == 1
    assert max(degree for _, degree in graph.out_degree) <= 2 * RINGS
    assert nx.diameter(graph) <= math.log2(size)


def test_only_the_watched_are_probed_by_turns():
    view, _ = among_100()
    assert {index for _, index in ticks(view, 0, 30)} == set(view.watched())


def test_a_storm_of_rumours_starts_few_probes_and_kills_nobody_unasked():
    view, _ = among_100()
    view.hear([update(index, State.DEAD) for index in range(1, 100)], 0)
    assert sum(len(view.tick(step * TICK)) for step in range(300)) == FEW
    assert len(view.known(1)) == 99


def test_a_refutation_by_gossip_saves_the_probe():
    view, far = among_100()
    view.hear([update(far, State.SUSPECT)], 0)
    probed = ticks(view, 0, 3)
    view.hear([update(far, incarnation=2)], 3)
    assert far not in [index for _, index in probed + ticks(view, 3.2, 20)]


@pytest.mark.parametrize("answers", [False, True])
def test_a_rumoured_farewell_counts_only_if_the_peer_is_silent(answers):
    view, far = among_100()
    view.hear([update(far, State.LEFT, incarnation=2)], 0)
    assert record(far) in view.tick(0)
    if answers:
        told(view, update(far))
    view.ping_failed(record(far).peer, 0.1)
    assert view.member(far).state is (State.ALIVE if answers else State.LEFT)


def test_a_process_that_greets_but_never_answers_is_not_excused_for_ever():
    view, far = among_100()
    excused = [view.excuses_silence(record(far).peer, now) for now in (0, 30, STARVATION)]
    assert excused == [True, True, False]


def test_the_log_counts_what_it_leaves_out(caplog):
    caplog.set_level(logging.INFO)
    log = MemberLog()
    for index in range(100):
        log.note(f"peer {index}", Change.JOINED, 0)
    log.note("peer 7", Change.DEAD, 1)
    log.sum_up(PERIOD)
    left_out = "80 more lines of the kind 'joined' were left out"
    assert caplog.messages[LINES:] == ["peer 7 dead", left_out]


def test_replicas_tell_each_change_once(caplog):
    caplog.set_level(logging.INFO)
    replicas = [MemberLog() for _ in range(3)]
    with each_change_once():
        for change in (Change.JOINED, Change.DEAD, Change.JOINED):
            for log in replicas:
                log.note("peer 7", change, 0)
                log.note("peer 8", Change.JOINED, 0)
    assert caplog.messages == ["peer 7 joined", "peer 8 joined", "peer 7 dead", "peer 7 joined"]
