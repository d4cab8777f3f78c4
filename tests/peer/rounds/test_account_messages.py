"""An account arrives as it was sent, and a malformed one is refused."""

import numpy as np
import pytest

from peer.base.profile import FEWEST, MOST_CLASSES, profile_of
from peer.errors import ProtocolError
from peer.learning.training.profiling import MOST_SAMPLES
from peer.matching.accounts import MOST_FINDINGS, MOST_Z, NAMED, UPDATE_VALUES, Account, Finding
from peer.network.wire.coding import decode, encode
from peer.network.wire.contents import contents_of, kind_of
from peer.plan import Plan
from peer.rounds.account_messages import MOST_BYTES, from_wire, to_wire


def account_of(labels):
    x = np.random.default_rng(0).normal(size=(len(labels), 60)).astype(np.float32)
    findings = (Finding((*range(NAMED),), -MOST_Z),) * MOST_FINDINGS
    update = np.ones(UPDATE_VALUES, np.float16)
    return Account(1, profile_of([x, x], labels, 0), update, (*range(NAMED),), findings)


LARGEST = account_of(np.arange(MOST_CLASSES * FEWEST) // FEWEST)
MOST_OF_A_CLASS = account_of(np.int64(np.arange(MOST_SAMPLES) < FEWEST))


@pytest.mark.parametrize("sent", [Account(3), LARGEST, MOST_OF_A_CLASS])
def test_an_account_arrives_whole(sent):
    reply, chunks = to_wire(sent)
    arrived = from_wire(decode(encode(reply)), chunks)
    assert to_wire(arrived) == (reply, chunks)
    assert sum(map(len, chunks)) == sent.size <= MOST_BYTES


@pytest.mark.parametrize("fault", ["short", "not finite", "repeated class", "few counts"])
def test_a_malformed_account_is_refused(fault):
    own = MOST_OF_A_CLASS.profile
    changes = {
        "short": {"values": own.values[1:]},
        "not finite": {"values": np.full_like(own.values, np.inf)},
        "repeated class": {"classes": (1, 1)},
        "few counts": {"counts": (5,)},
    }
    with pytest.raises(ProtocolError):
        from_wire(*to_wire(Account(1, own._replace(**changes[fault]))))


def test_the_doctor_and_the_audit_name_it_wherever_it_is_sent():
    kind = kind_of(to_wire(LARGEST)[0])
    assert FEWEST == 5
    assert "at least five samples" in contents_of(Plan(n=3, method="auto"))[kind].what
    assert "class" not in contents_of(Plan(n=3, method="auto"), is_opaque=True)[kind].what
    for keys in ({"share": "sums"}, {"privacy": {"noise": 1.0}}, {"method": "panm-grad"}):
        assert kind not in contents_of(Plan(**{"n": 3, "method": "auto"} | keys))
