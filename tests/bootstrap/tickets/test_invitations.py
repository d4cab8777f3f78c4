"""Places, names and tickets in a federation's directory, and the first plan."""

import stat
from concurrent.futures import ThreadPoolExecutor

import pytest

from bootstrap.tickets.directory import Addresses, FederationDirectory
from bootstrap.tickets.first_plan import Wishes, plan_text
from peer.errors import DeniedError, StateError, UserError
from peer.network.security.identity import IdentityKey
from peer.network.security.member_list import ticket_key
from peer.network.security.membership_file import Card
from peer.plan import Plan
from peer.plan.tables.data import TablePlan
from tests.support.invited import table_plan

HERE = Addresses(listen="127.0.0.1:7700")


def found(path, **keys):
    return FederationDirectory.found(path, table_plan(**keys).to_toml(), HERE)


def card():
    return Card.of(IdentityKey.generate())


def redeem(directory, ticket, own=None):
    node = Card.of(directory.key())
    return directory.invitations.redeem(ticket_key(ticket.secret).peer, own or card(), node)


def test_the_first_plan_is_open_and_commented():
    text = plan_text(Wishes('Süd "Kliniken"', TablePlan(label='a"b\n{c}'), "regression"))
    plan = Plan.from_toml(text)
    assert (plan.method, plan.n, plan.until, plan.pace) == ("auto", 0, "open", 600)
    assert (plan.name, plan.table.label, plan.task.kind) == (
        "s-d-kliniken",
        'a"b\n{c}',
        "regression",
    )
    assert text.count("#") > 10
    finite = Plan.from_toml(plan_text(Wishes("", rounds=7)))
    assert (finite.last, finite.pace, finite.rolls) == (7, 0, False)


def test_only_the_plan_for_a_table_speaks_of_tables():
    of_module = plan_text(Wishes("pumps", model="custom"))
    of_table = plan_text(Wishes("clinics", TablePlan(label="diagnosis"), model="custom"))
    for words in ("table", "column", "diagnosis", "patient", "models fit"):
        assert words in of_table
        assert words not in of_module
    assert Plan.from_toml(of_module).adaptive


def test_the_plan_for_a_module_keeps_the_roles_that_it_is_given():
    roles = TablePlan(omit=("name",), test=0.3)
    assert Plan.from_toml(plan_text(Wishes("pumps", roles, model="custom"))).table == roles


def test_the_directory_holds_one_secret_and_no_ticket(tmp_path):
    directory = found(tmp_path)
    ticket = directory.invite("north", 60)
    assert stat.S_IMODE((tmp_path / "bootstrap.pem").stat().st_mode) == 0o600
    stored = b"".join(file.read_bytes() for file in tmp_path.iterdir())
    assert ticket.secret.hex().encode() not in stored
    assert ticket.text().encode() not in stored
    with pytest.raises(UserError, match="holds a federation already"):
        found(tmp_path)


def test_a_ticket_admits_one_device_which_may_ask_twice(tmp_path):
    directory, own = found(tmp_path), card()
    ticket = directory.invite("north", 60)
    assert redeem(directory, ticket, own) == redeem(directory, ticket, own)
    with pytest.raises(DeniedError, match="used ticket"):
        redeem(directory, ticket)
    with pytest.raises(UserError, match="north is a member already"):
        directory.invite("North", 60)


def test_nobody_gets_the_key_of_another_listed(tmp_path):
    directory, first = found(tmp_path), card()
    redeem(directory, directory.invite("north", 60), first)
    ticket = directory.invite("south", 60)
    for taken in (first, Card.of(directory.key())):
        for part in ("public", "curve"):
            with pytest.raises(DeniedError, match="another name"):
                redeem(directory, ticket, card().model_copy(update={part: getattr(taken, part)}))
    assert redeem(directory, ticket).index == 1


def test_a_new_ticket_replaces_an_unused_one(tmp_path):
    directory = found(tmp_path)
    old, new = directory.invite("north", 60), directory.invite("north", 60)
    with pytest.raises(DeniedError, match="unknown ticket"):
        redeem(directory, old)
    assert redeem(directory, new).index == 0


def test_a_place_is_free_again_only_after_a_revocation_or_an_unused_ticket(tmp_path):
    directory = found(tmp_path, n=2)
    redeem(directory, directory.invite("north", 60))
    late = directory.invite("late", 0)
    with pytest.raises(DeniedError, match="expired ticket"):
        redeem(directory, late)
    assert redeem(directory, directory.invite("south", 60)).index == 1
    with pytest.raises(UserError, match="no place is free for west"):
        directory.invite("west", 60)
    directory.invitations.revoke("NORTH")
    assert redeem(directory, directory.invite("west", 60)).index == 0


def test_a_site_of_the_plan_keeps_its_index(tmp_path):
    directory = found(tmp_path, n=2, partition={"kind": "sites", "names": ["north", "south"]})
    assert redeem(directory, directory.invite("South", 60)).index == 1


def test_invitations_at_the_same_time_get_different_places(tmp_path):
    directory = found(tmp_path)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda i: directory.invite(f"device {i}", 60), range(12)))
    assert [own.index for own in directory.invitations.read().invitations] == [*range(12)]


@pytest.mark.parametrize("name", ["", " ", "a" * 41, "a\nb", "\x1b[2J"])
def test_a_name_is_one_short_line(tmp_path, name):
    with pytest.raises(UserError, match="1 to 40 printable characters"):
        found(tmp_path).invite(name, 60)


def test_a_wrong_name_gets_the_near_one(tmp_path):
    directory = found(tmp_path)
    directory.invite("München", 60)
    with pytest.raises(UserError, match="no device is called Munchen") as refusal:
        directory.invitations.revoke("Munchen")
    assert refusal.value.hint == "is it München?"
    assert directory.invitations.revoke("Mu\N{COMBINING DIAERESIS}nchen").name == "München"
    directory.invite("Bunchen", 60)
    with pytest.raises(UserError) as refusal:
        directory.invitations.revoke("Münhcen")
    assert refusal.value.hint == "is it München? That one is revoked already"


def test_lost_invitations_do_not_become_an_empty_federation(tmp_path):
    directory = found(tmp_path)
    directory.invitations.path.unlink()
    with pytest.raises(StateError, match="is gone"):
        directory.invite("north", 60)


def test_the_only_federation_here_is_found(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UserError, match="no federation is here"):
        FederationDirectory.find(None)
    found(tmp_path / "one")
    assert FederationDirectory.find(None).path.name == "one"
    found(tmp_path / "two")
    with pytest.raises(UserError, match="several federations are here: one, two"):
        FederationDirectory.find(None)
