"""A patch is as short as the change, and yields the signed list or nothing."""

import base64
import random

import pytest
import zstandard

from peer.errors import ProtocolError
from peer.network.reach.board import MAX_PATCHES, ListHistory
from peer.network.security.identity import IdentityKey, SignedPurpose
from peer.network.security.member_list import Device, MemberList, Statement
from peer.network.security.membership_file import Card

KEY = IdentityKey.generate()


def devices(count):
    rng = random.Random(0)
    cards = (Card.parse(rng.randbytes(64).hex(), f"pümp-{index}") for index in range(count))
    return [Device(index=index, card=card) for index, card in enumerate(cards)]


def signed(serial, listed):
    return Statement.of(MemberList(serial=serial, devices=listed), KEY, SignedPurpose.MEMBERS)


def patches_between(before, after):
    history = ListHistory()
    history.add(1, before, after)
    return history.since(1, after)


@pytest.mark.parametrize("size", [2, 300, pytest.param(10_000, marks=pytest.mark.ci)])
@pytest.mark.parametrize("change", ["join", "revocation"])
def test_a_patch_does_not_grow_with_the_list(size, change):
    *listed, newcomer = devices(size + 1)
    before = signed(1, listed)
    if change == "join":
        listed.append(newcomer)
    else:
        listed[size // 2] = listed[size // 2].model_copy(update={"revoked": True})
    after = signed(2, listed)
    patches = patches_between(before, after)
    assert patches.applied_to(before) == after
    assert len(patches.model_dump_json()) < 1000


@pytest.mark.parametrize(("size", "changes"), [(1, 20), (100, MAX_PATCHES + 1)])
@pytest.mark.ci
def test_old_changes_are_forgotten(size, changes):
    listed = devices(size)
    lists = [signed(serial, listed) for serial in range(changes + 1)]
    history = ListHistory()
    for serial in range(changes):
        history.add(serial, lists[serial], lists[serial + 1])
    assert history.since(0, lists[-1]) is None
    assert history.since(changes - 3, lists[-1]).applied_to(lists[-4]) == lists[-1]


@pytest.mark.parametrize(
    ("frame", "complaint"),
    [
        (b"no frame", "cannot be read"),
        (zstandard.compress(b"\xff"), "cannot be read"),
        (zstandard.compress(b"{}" * 100)[:-3], "cannot be read"),
        (zstandard.compress(b"{}"), "not signed"),
        (zstandard.compress(bytes(10**6)), "too long"),
        (zstandard.ZstdCompressor(write_content_size=False).compress(b"{}"), "too long"),
    ],
    ids=["no frame", "no text", "cut", "another list", "large", "no size"],
)
def test_a_wrong_patch_yields_no_list(frame, complaint):
    before, after = signed(1, devices(2)), signed(2, devices(3))
    wrong = {"patches": (base64.b64encode(frame).decode(),)}
    with pytest.raises(ProtocolError, match=complaint):
        patches_between(before, after).model_copy(update=wrong).applied_to(before)


def test_a_patch_fits_only_its_own_list():
    patches = patches_between(signed(1, devices(2)), signed(2, devices(3)))
    for other in (None, signed(1, devices(1)), signed(1, devices(3)[1:])):
        with pytest.raises(ProtocolError):
            patches.applied_to(other)
