"""Tickets: what they hold, how people mangle them, and that nothing shows them."""

import string

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.errors import UserError
from peer.network.security.ticket import Ticket, is_ticket
from peer.network.wire.address import HostPort
from peer.settings import PeerSettings

TICKET = Ticket("ab" * 16, (HostPort("192.0.2.7", 7700),), bytes(range(16)))
TEXT = TICKET.text()
hosts = st.ip_addresses().filter(lambda ip: not ip.is_unspecified).map(str) | st.just("a.example")


@given(
    st.binary(min_size=32, max_size=32),
    st.lists(st.builds(HostPort, hosts, st.integers(1, 65_535)), min_size=1, max_size=4),
)
def test_a_ticket_is_read_back_and_needs_no_quotes(noise, addresses):
    ticket = Ticket(noise[:16].hex(), tuple(addresses), noise[16:])
    assert Ticket.parse(ticket.text()) == ticket
    assert set(ticket.text()) <= set(string.ascii_lowercase + string.digits)


def test_every_changed_or_missing_character_is_refused_without_showing_the_rest():
    changed = [TEXT[:at] + ("a" if c != "a" else "b") + TEXT[at + 1 :] for at, c in enumerate(TEXT)]
    shorter = [TEXT[:at] + TEXT[at + 1 :] for at in range(len(TEXT))]
    for text in (*changed, *shorter, TEXT[:40], TEXT + "a"):
        with pytest.raises(UserError, match="the ticket is damaged") as refusal:
            PeerSettings(bootstrap=[text]).check()
        assert text[20:32] not in refusal.value.message + refusal.value.hint


@pytest.mark.parametrize(
    "text", [f" {TEXT}\n", f'"{TEXT}"', f"<{TEXT}>.", TEXT.upper(), f"{TEXT[:40]}\r\n  {TEXT[40:]}"]
)
def test_a_ticket_survives_mail(text):
    assert PeerSettings(bootstrap=[text]).given_ticket() == TICKET


def test_one_ticket_is_found_in_a_letter_and_two_are_ambiguous():
    assert Ticket.parse(f"Grüße!\npeer --bootstrap {TEXT} --data mine.csv\n") == TICKET
    other = Ticket(TICKET.node, TICKET.addresses, bytes(16)).text()
    with pytest.raises(UserError, match="there are 2 tickets"):
        Ticket.parse(f"{TEXT}\n{other}")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("name", ["north.ticket", "invitation.txt", "ticket"])
def test_a_ticket_comes_from_a_file(tmp_path, monkeypatch, name, encoding):
    monkeypatch.chdir(tmp_path)
    (tmp_path / name).write_text(f"{TEXT}\r\n", encoding=encoding)
    assert PeerSettings(bootstrap=[name]).given_ticket() == TICKET
    assert PeerSettings(ticket_file=name).given_ticket() == TICKET


@pytest.mark.parametrize("variable", ["PANMESH_TICKET", "PANMESH_BOOTSTRAP"])
def test_a_ticket_comes_from_a_variable_and_is_never_shown(monkeypatch, variable):
    monkeypatch.setenv(variable, TEXT)
    settings = PeerSettings.gather(config=None)
    assert settings.given_ticket() == TICKET
    shown = settings.model_dump_json() + repr(settings) + repr(TICKET)
    assert TEXT[8:40] not in shown
    assert repr(TICKET.secret) not in shown


def test_a_missing_ticket_file_is_no_host():
    with pytest.raises(UserError, match=r"cannot read the ticket gone\.ticket"):
        PeerSettings(bootstrap=["gone.ticket"]).check()


@pytest.mark.parametrize(
    "address", ["panmesh1.example.org:7700", "bootstrap", f"{'a' * 64}@10.0.0.1:7700", "[::1]:7700"]
)
def test_an_address_is_no_ticket(address):
    assert not is_ticket(address)
    assert PeerSettings(bootstrap=[address]).bootstrap == [address]


@pytest.mark.parametrize(
    "other", [{"replicas": 2}, {"federation": "f.toml"}, {"peer": ["127.0.0.1:1"]}]
)
def test_flags_of_other_federations_do_not_go_with_a_ticket(other):
    with pytest.raises(UserError, match=f"--{next(iter(other))} does not go with a ticket"):
        PeerSettings(bootstrap=[TEXT], **other).check()
