"""One ticket admits several devices, each of which is a member of its own."""

import asyncio
import socket
import time

import pytest

from bootstrap.cli.tickets import invite, revoke
from bootstrap.tickets.fleets import invite_fleet, redeem_fleet, ticket_line, withdraw
from peer.errors import DeniedError, UserError
from peer.joining.by_ticket import redeem, refusal_of
from peer.network.reach import calls
from peer.network.reach.calls import Denial, Verb
from peer.network.security.identity import IdentityKey
from peer.network.security.member_list import ticket_key
from peer.network.security.membership_file import Card
from tests.bootstrap.tickets.test_recovery import Operator
from tests.stories.test_backups import QUICK, is_expelled, learn_together, members_at, restart_from
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import Site, World


class Fleet(Operator):
    """A node's directory with the ticket `pumps`, of three uses."""

    def __init__(self, path, **keys):
        super().__init__(path, **keys)
        self.founded = self.back_up()
        self.renew()

    def renew(self):
        self.ticket = ticket_key(invite_fleet(self.directory, "pumps", 600, 3).secret).peer

    def join(self, name="", card=None):
        card = card or Card.of(IdentityKey.generate())
        node = Card.of(self.directory.key())
        return redeem_fleet(self.invitations, self.ticket, card, node, name)

    def refusal(self, card=None):
        with pytest.raises(DeniedError) as denied:
            self.join(card=card)
        return refusal_of(denied.value, "state").message

    def members(self):
        return sorted(self.listed().present().values())

    def uses_left(self):
        return self.invitations.read().fleet_of(self.ticket).uses_left


@pytest.fixture
def fleet(tmp_path):
    return Fleet(tmp_path)


@simulated
async def test_of_55_devices_that_each_call_twice_at_once_50_get_a_place(tmp_path, monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "pi.example.org")
    async with World(tmp_path) as world:
        await world.wait(1)
        ticket = invite_fleet(world.node.directory, "pumps", 600, 50)
        keys = [IdentityKey.generate() for _ in range(55)]
        attempts = [redeem(ticket, ticket.addresses, key) for key in keys * 2]
        answers = await asyncio.gather(*attempts, return_exceptions=True)
        told = [own.denial if isinstance(own, DeniedError) else own.name for own in answers]
        assert told[:55] == told[55:]
        names = ["pi", *(f"pi-{number}" for number in range(2, 51))]
        assert sorted(told[:55]) == sorted(names + [Denial.USED] * 5)
        listed = world.node.directory.invitations.read().member_list()
        assert listed.names() == tuple(names)
        assert len(listed.present()) == 50
        assert ticket_line(*listed.fleets) == "the ticket pumps is used up after 50 of 50 uses"


@simulated
async def test_a_name_is_optional_and_leaves_only_for_a_fleets_ticket(tmp_path, monkeypatch):
    async with World(tmp_path) as world:
        await world.wait(1)
        ticket = invite_fleet(world.node.directory, "pumps", 600, 5)
        caller = (ticket_key(ticket.secret), ticket.node, ticket.addresses)
        for name in ("pumps-1", "pumps-2"):
            card = Card.of(IdentityKey.generate())
            with pytest.raises(DeniedError, match=Denial.NAME_WANTED):
                await calls.ask(*caller, Verb.REDEEM, str(card))
            assert (await calls.ask(*caller, Verb.REDEEM, str(card), "?"))[1] == name
        assert (await calls.ask(*caller, Verb.CHECK))[::2] == ["pumps", "3"]
        monkeypatch.setattr(socket, "gethostname", pytest.fail)
        single = world.node.directory.invite("north", 600)
        assert (await redeem(single, single.addresses, IdentityKey.generate())).name == "north"


@simulated
async def test_devices_of_one_image_live_through_a_revocation_and_a_restored_node(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        founded = world.node.back_up()
        ticket = invite_fleet(world.node.directory, "pumps", 86_400, 5)
        for name in "abc":
            site = world.sites[name] = Site(world, name, 120)
            site.settings |= {"bootstrap": [ticket.text()], "name": name}
            site.start()
        a, b, c = world.sites.values()
        await learn_together(world, a, b, c)
        world.revoke(c)
        assert await is_expelled(world, c)
        await b.kill()
        await restart_from(world, founded)
        b.start()
        c.start()
        assert await is_expelled(world, c)
        await learn_together(world, a, b)
        said = await world.status()
        assert "the ticket pumps has 2 of 5 uses left" in said.text
        assert said.code == 0
        withdraw(world.node.directory.invitations, "pumps")
        await a.stop()
        a.start()
        await learn_together(world, a, b)
        assert members_at(a) == ["a", "b"]


@pytest.mark.parametrize(
    ("wanted", "names"),
    [
        ("--Hall 3; $(x)\n", ["Hall-3-x", "Hall-3-x-2"]),
        ("PUMPS", ["PUMPS-2", "PUMPS-3"]),
        ("?", ["pumps-1", "pumps-2"]),
        ("panmesh1" + "a" * 60, ["pumps-1", "pumps-2"]),
        ("ü" * 99, ["ü" * 40, "ü" * 38 + "-2"]),
    ],
)
def test_names_are_made_valid_and_unique(fleet, wanted, names):
    assert [fleet.join(wanted).name for _ in names] == names


def test_a_revoked_key_stays_out_also_when_its_place_is_taken(tmp_path, capsys):
    fleet = Fleet(tmp_path, n=3)
    first = fleet.join("a")
    fleet.admit("b")
    fleet.admit("c")
    assert "no place left" in fleet.refusal()
    revoke("a", tmp_path)
    assert "bootstrap revoke pumps withdraws" in capsys.readouterr().out
    assert "a was revoked" in fleet.refusal(first.card)
    assert fleet.join("d").index == first.index
    assert "was revoked" in fleet.refusal(first.card)
    assert fleet.uses_left() == 1


def test_members_outlive_their_ticket_and_take_no_use_of_the_next(fleet, monkeypatch):
    member = fleet.join("a")
    later = time.time() + 601
    monkeypatch.setattr(time, "time", lambda: later)
    assert fleet.refusal() == "the ticket for pumps has expired"
    revoke("Pumps", fleet.directory.path)
    assert fleet.refusal() == "the ticket for pumps was withdrawn"
    assert fleet.join(card=member.card) == member
    fleet.renew()
    assert fleet.join(card=member.card) == member
    assert fleet.uses_left() == 3


@pytest.mark.parametrize(
    ("name", "uses", "words"),
    [
        ("pumps", None, "name of a ticket"),
        ("pumps", 2, "name of a ticket"),
        ("a", 2, "name of a device"),
        ("more", 0, "would admit nobody"),
        ("more", 1000, "which are 999"),
    ],
)
def test_invite_refuses(fleet, name, uses, words):
    fleet.join("a")
    with pytest.raises(UserError, match=words):
        invite(name, fleet.directory.path, uses=uses)


def test_revoking_a_namesake_at_a_restored_node_expels_no_forgotten_member(fleet):
    backup = fleet.back_up()
    forgotten = [fleet.join("pi") for _ in range(3)]
    lost = fleet.restore(backup)
    fleet.invitations.revoke(fleet.join("pi").name)
    newcomer = fleet.join("pi")
    fleet.recover(lost)
    assert fleet.listed().present().keys() == {own.card.peer for own in (*forgotten, newcomer)}
    assert fleet.uses_left() == 0


def test_a_forgotten_withdrawal_expels_only_who_came_after_it(fleet):
    backup = fleet.back_up()
    fleet.join("early")
    withdraw(fleet.invitations, "pumps")
    lost = fleet.restore(backup)
    fleet.join("late")
    fleet.recover(lost)
    assert fleet.members() == ["early"]
    assert "withdrawn" in fleet.refusal()


def test_a_withdrawal_at_a_restored_node_covers_a_lost_ticket_but_no_lost_member(fleet):
    backup = fleet.back_up()
    fleet.join("a")
    withdraw(fleet.invitations, "pumps")
    fleet.renew()
    fleet.join("b")
    lost = fleet.restore(backup)
    withdraw(fleet.invitations, "pumps")
    fleet.recover(lost)
    assert fleet.members() == ["a", "b"]
    assert "withdrawn" in fleet.refusal()
