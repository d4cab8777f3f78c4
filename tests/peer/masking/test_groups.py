"""Groups in sessions of masked sums: dropouts and forged choices."""

import numpy as np
import pytest

from peer.masking.requests import Meeting, Regrouped, Sum
from peer.tables.common.common import common_models
from peer.tables.common.groups import search
from peer.tables.common.groups.choices import ForgedChoiceError, who_chooses
from peer.tables.common.groups.circle import until_dropout
from peer.tables.common.rows import Site
from tests.support.grouped import GroupSums, groups_in
from tests.support.simulator.light import lighten
from tests.support.summed import Room, site


@pytest.fixture
def sums(monkeypatch):
    lighten(monkeypatch)
    return GroupSums(monkeypatch)


def fit(member, members, serial):
    """Return the program of a member. The first three have the opposite labels."""
    own = site(member, 150)
    own = Site(member, own.x, -own.y if member < 3 else own.y, own.fold, own.weight, 1)
    return common_models([own], 0, members, serial, grouped=Meeting())


def without(lost, sums, after=0):
    """Return the models of seven members, of which one dies `after` so many of the totals for the
    groups' models."""
    began = []

    def fault(member, request):
        if member == lost and lost in sums.fitting:
            began.append(len(sums.opened))
            if len(sums.opened) >= began[0] + 7 * after:
                room.alive.discard(lost)
        return request

    room = Room(7, fit, fault)
    results = room.run()
    assert results.keys() == {*range(7)} - {lost}
    assert len({own.digest for own in results.values()}) == 1
    return results[1]


@pytest.mark.parametrize(("lost", "after"), [(0, 0), (2, 3), (0, 8)])
def test_a_group_that_shrinks_to_two_is_dissolved(lost, after, sums):
    models = without(lost, sums, after)
    assert (models.grouping.answer, models.of_groups) == ("dissolved", None)
    assert sums.too_few == []


def test_a_group_that_shrinks_to_three_goes_on(sums):
    assert groups_in(without(6, sums)) == [(0, 1, 2), (3, 4, 5)]
    assert {3, 4, 5} in sums.opened
    assert sums.too_few == []


def test_the_watch_would_see_a_total_of_two(sums, monkeypatch):
    monkeypatch.setattr(search, "LEAST_MEMBERS", 2)
    with pytest.raises(ValueError, match="at least 3"):
        without(0, sums)
    assert {1, 2} in sums.opened
    assert sums.too_few


def choose_and_give(member, members, _):
    """The first three say yes, and all then give to a sum. Return its total, or why it is lost."""

    def program():
        chosen = yield from who_chooses(members, {member: int(member < 3)})
        total = yield Sum(large=np.array([10**member * (member in chosen)]))
        return int(total.large[0])

    try:
        result = yield from until_dropout(program())
    except ForgedChoiceError:
        return "forged"
    return "lost" if isinstance(result, Regrouped) else result


def test_true_choices_open_the_total_of_the_chosen():
    assert {*Room(7, choose_and_give).run().values()} == {111}


@pytest.mark.parametrize(("victim", "change"), [(1, -1), (4, 1)])
def test_a_member_whose_choice_is_forged_leaves_and_no_total_opens(victim, change):
    def forge():
        yield Sum(change * np.eye(7, dtype=np.int64)[victim])
        yield Sum(large=np.array([0]))
        return "forger"

    room = Room(7, lambda member, *rest: forge() if member == 6 else choose_and_give(member, *rest))
    assert room.run() == dict.fromkeys(range(6), "lost") | {victim: "forged", 6: "forger"}


def test_a_member_that_is_told_other_choices_than_the_rest_opens_no_total():
    forged = []

    def told(reader, _, topic, content):
        if reader >= 3 or not topic.startswith("total") or forged:
            return content
        true = (np.arange(7) < 3).astype("<u4").tobytes()
        false = np.isin(np.arange(7), [reader, 3, 4]).astype("<u4").tobytes()
        forged.append(true in content)
        return content.replace(true, false)

    results = Room(7, choose_and_give, told=told).run()
    assert forged == [True]
    assert {*results.values()} <= {"lost", None}
