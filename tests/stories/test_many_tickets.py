"""A device with a ticket costs no more among hundreds than among 20, at rest or when one joins."""

import json
from statistics import mean

import pytest

from peer.network.reach.board import Board
from peer.network.security.identity import SignedPurpose
from peer.network.security.member_list import MemberList, Statement
from peer.network.security.membership_file import Card
from peer.storage.admission import Admission
from tests.stories.test_crowd import all_reach
from tests.support.simulator.crowd import alarms, count_messages, crowd
from tests.support.simulator.followers import bytes_during, resting_fleet
from tests.support.simulator.seams import simulate, simulated

pytestmark = [pytest.mark.ci, pytest.mark.timeout(400)]


def costs_among(size, story, folder):
    """Return and print the figures of a story with so many devices."""
    (folder := folder / str(size)).mkdir()
    found = simulate(lambda: story(folder, size))
    print(size, {name: round(amount) for name, amount in found.items()})
    return found


def grown(few, many):
    return [name for name in few if many[name] > 1.5 * few[name]]


async def resting_costs(world, devices, seconds):
    moved = await bytes_during(world.wait(seconds), devices)
    return {"rest, mean": mean(moved) / seconds, "rest, busiest": max(moved) / seconds}


async def follow_the_list(folder, size):
    async with resting_fleet(folder, size) as fleet:
        bystanders = fleet.followers
        found = await resting_costs(fleet, bystanders, 60)

        async def join():
            late = await fleet.admit()
            await fleet.wait(10)
            assert all(device.knows(late) for device in bystanders)

        found["join, mean"] = mean(await bytes_during(join(), bystanders))
        revoked = fleet.followers[-1]
        fleet.revoke(revoked)
        await fleet.until(lambda: not any(own.knows(revoked) for own in bystanders), 5 + size / 100)
        return found


@pytest.mark.release
@pytest.mark.parametrize("size", [140, 300])
def test_following_the_list_costs_as_much_among_many_as_among_20(tmp_path, size):
    few, many = (costs_among(own, follow_the_list, tmp_path) for own in (20, size))
    assert grown(few, many) == []


async def learn_and_rest(folder, size):
    keys = {"rounds": 1, "until": "open", "pace": 3600}
    async with crowd(folder, size, tickets=True, **keys) as (world, sites):
        await all_reach(world, sites, 1)
        await world.wait(60)
        found = await resting_costs(world, sites, 60)
        assert alarms(world) == []
        return found


@pytest.mark.release
@pytest.mark.timeout(3000)
def test_300_devices_with_tickets_rest_as_cheaply_as_20(tmp_path):
    few, many = (costs_among(size, learn_and_rest, tmp_path) for size in (20, 300))
    assert grown(few, many) == []


@simulated
async def test_requests_that_only_wait_leave_the_node_free_for_work(tmp_path, monkeypatch):
    monkeypatch.setattr("peer.network.transport.server.MAX_WAITING", 4)
    async with resting_fleet(tmp_path, 8) as fleet:
        late = await fleet.admit()
        await fleet.until(
            lambda: all(own.overlay and own.knows(late) for own in fleet.followers), 2
        )
        await fleet.wait(10)
        assert [device.overlay.trouble for device in fleet.followers] == [""] * 9


@simulated
async def test_a_device_rests_although_the_node_lets_no_request_wait(tmp_path, monkeypatch):
    monkeypatch.setattr("peer.network.transport.waiting_room.SEATS", 0)
    async with resting_fleet(tmp_path, 3) as fleet:
        sent = count_messages(fleet)
        await fleet.wait(120)
        assert sent["sync"] <= 3 * 4
        *others, revoked = fleet.followers
        fleet.revoke(revoked)
        await fleet.until(lambda: not any(device.knows(revoked) for device in others), 35)


@pytest.mark.parametrize(("seats", "seconds"), [(None, 15), (0, 5)], ids=["seated", "turned away"])
@simulated
async def test_a_coordinator_gets_few_reports_at_rest(tmp_path, monkeypatch, seats, seconds):
    monkeypatch.setattr("peer.network.transport.server.MAX_WAITING", 4)
    if seats is not None:
        monkeypatch.setattr("peer.network.transport.waiting_room.SEATS", seats)
    keys = {"method": "fedavg", "matching": None, "rounds": 1, "until": "open", "pace": 200}
    async with crowd(tmp_path, 6, **keys) as (world, sites):
        await all_reach(world, sites, 1)
        await world.wait(30)
        sent = count_messages(world)
        await world.wait(60)
        assert 0 < sent["report"] <= 6 * 60 / seconds
        assert sent["refused"] == 0
        await all_reach(world, sites, 2)


@simulated
async def test_members_do_not_send_each_other_the_routes_that_both_have(tmp_path):
    async with resting_fleet(tmp_path, 3) as fleet:
        asker, same, ahead = (device.overlay for device in fleet.followers)
        fleet.cut(fleet.node)
        assert not await asker._sync(Card.of(same.credentials.key), 0.0)
        peer = ahead.credentials.key.peer
        routes = ahead.board.routes_of(peer)
        ahead.board.publish(routes.model_copy(update={"serial": routes.serial + 1}))
        assert await asker._sync(Card.of(ahead.credentials.key), 0.0)
        assert asker.board.routes_of(peer).serial == routes.serial + 1


def record_replies(fleet):
    """Return a list that gets all replies to `Sync` from now on, as they are on the wire."""
    replies = []
    answer = Board.answer

    async def recorded(*arguments):
        reply = await answer(*arguments)
        replies.append(json.loads(reply.model_dump_json()))
        return reply

    fleet.patch.setattr(Board, "answer", recorded)
    return replies


async def join_unheard(fleet, count):
    """Let devices join one by one while the first follower is off, and return that one."""
    absent = fleet.followers[0]
    await absent.stop()
    absent.admission = absent.admission.model_copy(update={"board": absent.overlay.board.news()})
    for _ in range(count):
        await fleet.admit()
        await fleet.wait(2)
    return absent


def has_the_nodes_list(fleet, device):
    return device.overlay.credentials.statement == Admission.of(fleet.node.state).board.members


@pytest.mark.parametrize("source", ["node", "member"])
@simulated
async def test_a_returning_device_gets_only_what_it_has_missed(tmp_path, source):
    async with resting_fleet(tmp_path, 4) as fleet:
        absent = await join_unheard(fleet, 3)
        if source == "member":
            await fleet.node.stop()
        replies = record_replies(fleet)
        absent.start()
        await fleet.until(lambda: has_the_nodes_list(fleet, absent), 60)
        assert not any(reply["members"] for reply in replies)
        assert any(reply["patches"] for reply in replies)


@simulated
async def test_a_list_that_the_patches_do_not_fit_is_replaced_whole(tmp_path):
    async with resting_fleet(tmp_path, 2) as fleet:
        absent = await join_unheard(fleet, 1)
        stored = absent.admission.board
        # As another release of the node would have written the list of that serial.
        members = MemberList.model_validate_json(stored.members.text)
        members = members.model_copy(update={"fleets": ()})
        other = Statement.of(members, fleet.node.directory.key(), SignedPurpose.MEMBERS)
        stored = stored.model_copy(update={"members": other})
        absent.admission = absent.admission.model_copy(update={"board": stored})
        absent.start()
        await fleet.until(lambda: has_the_nodes_list(fleet, absent), 5)
