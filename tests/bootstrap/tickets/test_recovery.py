"""What a restored node takes from its lost lists, and which lists a device takes."""

import asyncio
import json
import random
import shutil

import pytest

from bootstrap.tickets.admissions import MAX_LIST
from bootstrap.tickets.directory import Addresses, FederationDirectory
from bootstrap.tickets.invitations import Saved
from bootstrap.tickets.recovery import recover
from peer.base.condition import Cause
from peer.errors import DeniedError, ProtocolError
from peer.migrate import member_lists
from peer.network.reach import calls
from peer.network.reach.calls import Denial, Verb
from peer.network.reach.sealed import tell_sealed
from peer.network.security.identity import IdentityKey, SignedPurpose
from peer.network.security.member_list import (
    Device,
    ListedCredentials,
    MemberList,
    Statement,
    ticket_key,
)
from peer.network.security.membership_file import Card
from peer.observing.stored import member_list_in
from simulations.running.launcher import free_port
from tests.support.invited import Terminal, federation, table_plan, write_site
from tests.support.simulator.seams import simulated


class Operator:
    """A node's directory, without a process."""

    def __init__(self, path, **keys):
        text = table_plan(**keys).to_toml()
        self.directory = FederationDirectory.found(path, text, Addresses(listen="127.0.0.1:7700"))
        self.invitations = self.directory.invitations
        self.invitations.serve(text)

    def invite(self, name):
        return ticket_key(self.directory.invite(name, 600).secret).peer

    def redeem(self, ticket):
        key = IdentityKey.generate()
        self.invitations.redeem(ticket, Card.of(key), Card.of(self.directory.key()))
        return key

    def admit(self, name):
        return self.redeem(self.invite(name))

    def listed(self):
        return self.invitations.read().member_list()

    def signed(self):
        return Statement.of(self.listed(), self.directory.key(), SignedPurpose.MEMBERS)

    def back_up(self):
        return self.invitations.read()

    def restore(self, backup):
        """Restore a backup, and return the list that is lost."""
        lost = self.listed()
        backup.write(self.invitations.path)
        return lost

    def recover(self, lost):
        recover(self.directory, self.directory.path / "plan.toml", lost)
        assert self.listed().keeps_all_of(lost)
        assert lost.serial in self.invitations.read().signed


@pytest.fixture
def operator(tmp_path):
    return Operator(tmp_path)


@pytest.mark.parametrize("seed", range(10))
def test_lost_lists_in_any_order_give_all_members_and_all_revocations(operator, seed):
    draw = random.Random(seed)
    backups = [operator.back_up()]
    lists = []
    members = set()
    for number in range(16):
        present = operator.listed().present()
        if draw.random() < 0.25:
            operator.restore(draw.choice(backups))
        elif present and draw.random() < 0.35:
            peer = draw.choice([*present])
            operator.invitations.revoke(present[peer])
            members.discard(peer)
        else:
            members.add(operator.admit(f"site {number}").peer)
        backups.append(operator.back_up())
        lists.append(operator.listed())
    for lost in draw.sample(lists, len(lists)):
        operator.recover(lost)
    merged = operator.listed()
    assert merged.present().keys() == members
    assert len({device.index for device in merged.devices}) == len(merged.devices)
    assert all(map(merged.keeps_all_of, lists))


def test_a_second_user_of_a_restored_ticket_gets_another_name(operator):
    ticket = operator.invite("north")
    backup = operator.back_up()
    first = operator.redeem(ticket)
    lost = operator.restore(backup)
    second = operator.redeem(ticket)
    operator.recover(lost)
    assert operator.listed().present() == {first.peer: "north", second.peer: "north-2"}
    operator.invitations.revoke("north-2")
    operator.recover(lost)
    assert operator.listed().present() == {first.peer: "north"}


def test_used_and_cancelled_tickets_become_void_again(operator):
    used, cancelled = map(operator.invite, ("north", "south"))
    backup = operator.back_up()
    operator.redeem(used)
    operator.invitations.revoke("south")
    operator.recover(operator.restore(backup))
    with pytest.raises(DeniedError, match="used ticket"):
        operator.redeem(used)
    with pytest.raises(DeniedError, match="revoked"):
        operator.redeem(cancelled)


def test_revoking_a_name_that_seems_only_invited_expels_its_device(operator):
    operator.invite("north")
    backup = operator.back_up()
    north = operator.admit("north")
    lost = operator.restore(backup)
    operator.invitations.revoke("north")
    operator.recover(lost)
    assert north.peer in operator.listed().revoked_ids()


def test_the_earlier_members_keep_the_places_of_a_full_plan(tmp_path):
    operator = Operator(tmp_path, n=2)
    backup = operator.back_up()
    operator.admit("north")
    operator.admit("south")
    lost = operator.restore(backup)
    late = operator.admit("late")
    operator.recover(lost)
    assert operator.listed().names() == ("north", "south")
    assert late.peer in operator.listed().revoked_ids()


def as_release_4(saved):
    """Return the invitations and the list as release 0.4.0 had them."""
    devices = [
        device.model_dump(mode="json", include={"index", "card", "revoked"})
        for device in saved.member_list().devices
    ]
    both = {"serial": saved.serial, "plan": saved.plan}
    invitations = member_lists.converted_invitations(both | {"invitations": saved.invitations})
    text = json.dumps(both | {"devices": devices})
    return Saved(**invitations), MemberList.of(Statement(text=text, proof=""))


@pytest.mark.parametrize("is_restored", [False, True])
@simulated
async def test_a_device_that_an_earlier_release_dropped_stays_revoked(tmp_path, is_restored):
    operator = Operator(tmp_path)
    dropped = operator.admit("north")
    early_file, early_list = as_release_4(operator.back_up())
    await asyncio.sleep(60)
    operator.invitations.revoke("north")
    successor = operator.admit("north")
    late_file, late_list = as_release_4(operator.back_up())
    await asyncio.sleep(60)
    operator.restore(early_file if is_restored else late_file)
    operator.invitations.serve(late_file.plan)
    operator.recover(late_list)
    operator.recover(early_list)
    assert operator.listed().present() == {successor.peer: "north"}
    assert dropped.peer in operator.listed().revoked_ids()


@pytest.mark.parametrize("forgotten", ["member", "revocation", "generation", "pace"])
@simulated
async def test_a_device_takes_no_list_that_has_forgotten_something(tmp_path, forgotten):
    operator = Operator(tmp_path)
    device = ListedCredentials(operator.admit("north"), Card.of(operator.directory.key()), "north")
    operator.admit("south")
    backup = operator.back_up()
    if forgotten == "member":
        operator.admit("west")
    elif forgotten == "revocation":
        operator.invitations.revoke("south")
    else:
        operator.invitations.serve(table_plan(**{forgotten: 2}).to_toml())
    assert device.take(operator.signed())
    lost = operator.restore(backup)
    await asyncio.sleep(60)
    operator.invite("east")
    with pytest.raises(ProtocolError, match="lacks what"):
        device.take(operator.signed())
    assert device.members == lost
    assert device.doubt.cause is Cause.NODE_BEHIND


async def test_the_node_takes_back_only_what_it_has_signed(tmp_path):
    async with federation(tmp_path) as made:
        key = IdentityKey.generate()
        node = made.directory.key().peer, [made.directory.addresses().local()]
        before = made.directory.invitations.read()
        listed = MemberList(serial=2**62, devices=[Device(index=0, card=Card.of(key))])
        unsigned = Statement.of(listed, key, SignedPurpose.MEMBERS).model_dump_json().encode()
        for content in (unsigned, b"no list"):
            await tell_sealed(key, *node, Verb.REMIND, content)
        with pytest.raises(DeniedError, match=Denial.UNKNOWN):
            await tell_sealed(key, *node, Verb.REMIND, bytes(MAX_LIST + 1))
        assert made.node.counters.snapshot()["faults"] == {"undecodable": 2}
        assert made.directory.invitations.read() == before
        with pytest.raises(DeniedError, match=Denial.STRANGER):
            await calls.ask(key, *node, Verb.OPEN, "1")


@pytest.mark.ci
def test_real_sites_outlive_a_backup_from_before_they_joined(tmp_path):
    plan = table_plan(until="open", pace=0.5).to_toml()
    listen = Addresses(listen=f"127.0.0.1:{free_port()}")
    directory = FederationDirectory.found(tmp_path / "fed", plan, listen)
    tickets = {name: directory.invite(name, 600).text() for name in ("north", "south")}
    backup = shutil.copytree(directory.path, tmp_path / "backup")
    data = write_site(tmp_path / "site.csv", 0)
    with Terminal(tmp_path) as terminal:
        terminal.start("node", "bootstrap", "--state", "fed")
        for name, ticket in tickets.items():
            terminal.start(name, "peer", "--bootstrap", ticket, "--state", name, "--data", data)
        terminal.wait(lambda: "2 of 2 present" in terminal.log("node"))
        assert terminal.stop("node") == 0
        shutil.rmtree(directory.path)
        backup.rename(directory.path)
        terminal.start("restored", "bootstrap", "--state", "fed")
        terminal.wait(lambda: "2 of 2 present" in terminal.log("restored"))
        assert "recovered the membership of north" in terminal.log("restored")
        terminal.run("bootstrap", "revoke", "south")
        assert [*member_list_in(directory.path).present().values()] == ["north"]
        assert terminal.running.pop("south").wait(60) == 2
        assert terminal.stop("north") == 0
