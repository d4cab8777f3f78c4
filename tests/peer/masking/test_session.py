"""Members finish a fit together, whoever dies, lags or lies."""

from hashlib import sha256

import numpy as np
import pytest

from peer.errors import ProtocolError
from peer.masking.masks import opened
from peer.masking.requests import Regrouped, Sum
from peer.masking.requests import in_one_place as fitted
from peer.masking.roster import Offer, Roster, collectors_of, groups_of, list_of
from peer.masking.session import Post, Read
from peer.tables.common.common import common_models
from tests.support.summed import Room, site

STEPS = 6


def counting(member, members, _serial):
    """Ask for member + 1 in each step; return each total with those that it is of."""
    found = []
    while len(found) < STEPS:
        answer = yield Sum(np.array([member + 1]), np.array([len(found)]))
        if isinstance(answer, Regrouped):
            members = answer.members
        else:
            assert answer.small == sum(members) + len(members)
            assert answer.large == len(found) * len(members)
            found.append(members)
    return found


def posts(request, kind, step=None):
    topics = request.contents if isinstance(request, Post) else ()
    return any(t.startswith(kind) and (step is None or t.endswith(f" {step}")) for t in topics)


def once(kind, step, act, who=None):
    """Return a room of six in which `act(room, member, request)` precedes one such post."""
    struck = []

    def fault(member, request):
        if not struck and who in (None, member) and posts(request, kind, step):
            struck.append(member)
            return act(room, member, request) or request
        return request

    room = Room(6, counting, fault)
    return room, struck


def assert_the_others_finish(results, gone, count=6):
    others = tuple(j for j in range(count) if j not in gone)
    assert all(results[j] == results[others[0]] for j in others)
    assert len(results[others[0]]) == STEPS
    assert results[others[0]][-1] == others


@pytest.mark.parametrize("count", [3, 7, 70])
def test_all_get_every_total(count):
    assert_the_others_finish(Room(count, counting).run(), (), count)


def test_a_leader_that_arrives_as_the_meeting_begins_costs_no_time():
    def fault(member, request):
        if 0 not in room.alive and member == 3 and isinstance(request, Read):
            room.start(0)  # 2 and 3 are waiting for the list of 1 by now
            room.start(1)
        return request

    room = Room(4, counting, fault)
    room.alive.remove(0)
    assert_the_others_finish(room.run(), (), 4)
    assert room.now == 0


def test_two_members_post_no_sum():
    room = Room(2, counting)
    assert room.run() == {0: None, 1: None}
    assert not any(topic.startswith("part") for _, topic, _ in room.posted)


@pytest.mark.parametrize("classes", [1, 3])
def test_masked_members_get_the_bits_of_one_program_with_all_rows(classes):
    sites = [site(j, 40 + j, classes) for j in range(3)]
    expected = fitted(common_models(sites, 7, (0, 1, 2), 1)).tensors()
    results = Room(3, lambda j, *given: common_models([sites[j]], 7, *given)).run()
    assert len(expected["values"]) > 3
    for common in results.values():
        np.testing.assert_equal(common.tensors(), expected)


@pytest.mark.parametrize("fault", ["dead", "slow", "restarted"])
@pytest.mark.parametrize(
    ("kind", "step"), [("part", 3), ("total", 2), ("list", None), ("offer", None)]
)
def test_a_member_a_collector_or_the_leader_costs_a_step_at_most(fault, kind, step):
    acts = {
        "dead": lambda room, member, _: room.alive.remove(member),
        "slow": lambda room, member, _: room.stalled.add(member),
        "restarted": lambda room, member, _: room.start(member),
    }
    room, struck = once(kind, step, acts[fault])
    results = room.run()
    # A restarted member comes back only while the others have at most one total.
    is_back = fault == "restarted" and step is None
    assert_the_others_finish(results, () if is_back else struck)
    assert not room.blamed


@pytest.mark.parametrize("served", [1, 4])
def test_a_total_that_only_some_have_got_reaches_all(served):
    readers, collector = set(), []

    def told(reader, poster, topic, content):
        if topic.startswith("total") and topic.endswith(" 2") and not collector:
            readers.add(reader)
            if len(readers) == served:
                collector.append(poster)
                room.alive.remove(poster)
        return content

    room = Room(6, counting, told=told)
    results = room.run()
    assert_the_others_finish(results, collector)
    assert [len(members) for members in results[min(readers)]] == [6, 6, 6, 5, 5, 5]


@pytest.mark.parametrize("kind", ["part", "total"])
@pytest.mark.parametrize("content", [b"", b"odd", bytes(4000)])
def test_a_sum_of_another_size_is_counted_and_its_sender_left_out(kind, content):
    def act(_room, _member, request):
        return request._replace(contents=dict.fromkeys(request.contents, content))

    room, struck = once(kind, 1, act)
    assert_the_others_finish(room.run(), struck)
    assert {member for member, _ in room.blamed} == {*struck}


@pytest.mark.parametrize("change", [{"key": "0" * 64}, {"member": 2}, {"steps": -1}, {"x": 1}])
def test_a_false_offer_is_counted_and_dropped(change):
    def act(_room, _member, request):
        offer = Offer.read(request.contents["offer"]).model_dump(mode="json") | change
        return request._replace(contents={"offer": str(offer).replace("'", '"').encode()})

    room, struck = once("offer", None, act, who=4)
    assert_the_others_finish(room.run(), struck)
    assert {member for member, _ in room.blamed} == {4}


def test_a_collector_who_tells_one_member_another_total_gets_noise():
    victim = []

    def told(reader, _poster, topic, content):
        if topic.startswith("total") and topic.endswith(" 0") and not victim:
            victim.append(reader)
            return b"\x01" + content[1:]
        return content

    def asking(member, _members, _serial):
        for _ in range(2):
            while isinstance((yield Sum(np.array([member + 1]))), Regrouped):
                pass
        return "finished"

    room = Room(5, asking, told=told)
    results = room.run()
    totals = [own for _, t, own in room.posted if t.startswith("total") and t.endswith(" 1")]
    totals = [own[:-32] for own in totals]  # each ends with the digest of its list
    question = Sum(np.zeros(1))
    assert opened(totals[0], question) is None
    assert opened(totals[-1], question).small == 15 - (victim[0] + 1)
    assert results == dict.fromkeys(range(5), "finished") | {victim[0]: None}


def test_nobody_answers_in_a_list_of_the_leader_and_a_few():
    def fault(member, request):
        if member == 0 and isinstance(request, Read) and "offer" in request.topics.values():
            return request._replace(topics={1: "offer", 2: "offer"})
        return request

    room = Room(7, counting, fault)
    room.run()
    short = [Roster.read(own) for j, topic, own in room.posted if j == 0 and "list" in topic]
    keys = {offer.key for offer in short[0].offers.values()}
    assert len(keys) == 3
    assert all(len(members) > 3 for own in room.results.values() for members in own or ())


@pytest.mark.parametrize("_draw", range(20))  # fresh keys decide who collects first
def test_members_that_a_leader_has_invented_do_not_count(_draw):
    def told(reader, poster, topic, content):
        if poster == 0 and topic.startswith("list"):
            own = Roster.read(content).offers[reader]
            made = [own.model_copy(update={"member": j, "key": f"{j:064x}"}) for j in range(9, 20)]
            return b"\n".join(offer.content for offer in (own, *made))
        return content

    room = Room(5, counting, told=told)
    assert_the_others_finish(room.run(), [0], 5)


@pytest.mark.parametrize("lie", ["accuses all", "is ahead by three bytes"])
def test_one_false_offer_ends_no_fit(lie):
    def act(_room, _member, request):
        own = Offer.read(request.contents["offer"])
        history = sha256(bytes.fromhex(own.history) + b"odd").hexdigest()
        ahead = {"steps": 1, "before": own.history, "history": history}
        told = own.model_copy(update={"missed": (0, 1, 2, 3, 5)} if lie == "accuses all" else ahead)
        return Post(own.key, {"offer": told.content, f"last {own.key}": b"odd"})

    room, struck = once("offer", None, act, who=4)
    assert_the_others_finish(room.run(), struck)


def test_every_meeting_has_fresh_keys():
    room, _ = once("part", 2, lambda room, member, _: room.alive.remove(member))
    room.run()
    keys = [Offer.read(own).key for _, topic, own in room.posted if topic == "offer" and own]
    assert len({*keys}) == len(keys) == 6 + 5


def offer(member, **changes):
    fields = {"key": f"{member + 1:064x}", "serial": 1, "steps": 0, "history": "a" * 64}
    return Offer(member=member, before="b" * 64, **fields | changes)


@pytest.mark.parametrize(
    "content",
    [
        b"\xff",
        b"{}",
        b"\n".join([offer(1).content] * 2),
        offer(2).content + b"\n" + offer(1).content,
    ],
)
def test_a_malformed_list_is_refused(content):
    with pytest.raises(ProtocolError):
        Roster.read(content)


def test_one_who_claims_to_be_far_ahead_excludes_only_itself():
    offers = [*map(offer, range(4)), offer(4, steps=9000, history="c" * 64)]
    assert [*Roster.read(list_of(offers)).offers] == [0, 1, 2, 3]


@pytest.mark.parametrize("count", [3, 64, 65, 1000])
def test_groups_have_3_to_64_members_and_take_turns(count):
    groups = groups_of(range(count), b"digest")
    assert sorted(j for group in groups for j in group) == [*range(count)]
    assert all(3 <= len(group) <= 64 for group in groups)
    turns = [collectors_of(groups, step) for step in range(64)]
    assert all(len(own) == count - 1 for own in turns)
    assert {j for own in turns for j in own.values()} == {*range(count)}
