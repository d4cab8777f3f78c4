"""Member lists that name no `complete_after`, as those of release 0.4.0, and their files."""

import json

import pytest

from bootstrap.tickets.invitations import Saved
from peer.errors import ProtocolError
from peer.network.security.identity import IdentityKey, SignedPurpose
from peer.network.security.member_list import MemberList, Statement
from peer.network.security.membership_file import Card
from peer.storage.admission import Admission

NODE = IdentityKey.generate()
SERIAL = 1_700_000_000_000


def signed(text):
    proof = NODE.sign(SignedPurpose.MEMBERS, text.encode())
    return Statement(text=text, proof=proof.public_key.hex() + proof.signature.hex())


def listed(*, revoked=False, plan="", **further):
    card = Card.of(IdentityKey.generate()).model_dump() | {"name": "north"}
    devices = [{"index": 0, "card": card, "revoked": revoked}]
    return signed(json.dumps({"serial": SERIAL, "plan": plan, "devices": devices} | further))


@pytest.mark.parametrize(("plan", "changed"), [("", 0), ("generation = 2", SERIAL / 1000)])
def test_such_a_list_verifies_and_is_dated_by_its_serial(plan, changed):
    members = MemberList.signed_by(NODE.peer, listed(plan=plan))
    assert (members.complete_after, members.lineage.changed) == (SERIAL, changed)
    assert members.devices[0].changed == SERIAL / 1000


def test_a_complete_list_and_a_complete_file_stay_so():
    assert MemberList.of(listed(complete_after=0)).complete_after == 0
    assert Saved.model_validate({"serial": SERIAL, "complete_after": 0}).complete_after == 0
    assert Saved.model_validate({"serial": SERIAL}).complete_after == SERIAL


@pytest.mark.parametrize("text", ["", "[]", '{"serial": "x"}', '{"devices": [1]}', '{"plan": "="}'])
def test_what_is_no_list_is_refused(text):
    with pytest.raises(ProtocolError, match="cannot be read"):
        MemberList.signed_by(NODE.peer, signed(text))


@pytest.mark.parametrize(
    ("fields", "is_revoked"),
    [({}, False), ({"revoked": True}, True), ({"complete_after": 0}, True)],
)
def test_beside_such_a_list_a_forgotten_device_does_not_count_as_revoked(fields, is_revoked):
    stored = {"node": Card.of(NODE).model_dump(), "addresses": ["127.0.0.1:7700"], "name": "north"}
    stored |= {"board": {"members": listed(**fields).model_dump()}, "is_revoked": True}
    assert Admission.model_validate(stored).is_revoked == is_revoked
