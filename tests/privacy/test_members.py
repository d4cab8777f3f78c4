"""Only the members that a floor lists count for a sum's three sites, and for its noise."""

import asyncio
from pathlib import Path

import numpy as np
import pytest

from panmesh import PeerSettings
from peer.base.audit import read_audit
from peer.cli.doctor import doctor
from peer.errors import UserError
from peer.learning.training.budget import SharedBudget
from peer.masking.requests import Regrouped, Sum
from peer.masking.session import Session
from peer.network.security.identity import IdentityKey
from peer.runtime.owner.floors import Floors
from peer.tables.common import noise
from peer.tables.common.noise import NoisySums, colluders, share_of_noise
from peer.tables.common.rows import Rows
from tests.privacy.devices import learned, start
from tests.privacy.drawn import first_plan
from tests.support import summed
from tests.support.invited import federation
from tests.support.summed import Room, site

pytestmark = [pytest.mark.simulated, pytest.mark.usefixtures("small_forests")]

NOBODY = ["a" * 32, "b" * 32]


def with_floor(monkeypatch, listed):
    """Give member 0 of a `Room` a floor that lists some members; return all sessions by member."""
    sessions = {}

    def make(member, *rest):
        is_trusted = None if member else lambda offer: offer.member in (0, *listed)
        sessions[member] = Session(member, *rest, is_trusted=is_trusted)
        return sessions[member]

    monkeypatch.setattr(summed, "Session", make)
    return sessions


def total_of_powers(member, *_):
    while isinstance(answer := (yield Sum(np.array([10**member]))), Regrouped):
        pass
    return int(answer.small[0])


@pytest.mark.parametrize(("listed", "total"), [((1, 2), 11111), ((1, 9), 11110), ((8, 9), 11110)])
def test_a_member_gives_only_to_sums_with_two_that_it_lists(listed, total, monkeypatch):
    with_floor(monkeypatch, listed)
    room = Room(5, total_of_powers)
    assert room.run()[4] == total
    gave = any(who == 0 and topic.startswith(("part", "total")) for who, topic, _ in room.posted)
    assert gave == (total == 11111)


def test_the_listed_members_alone_add_enough_noise(monkeypatch):
    """Seven strangers, and one of the listed members, take their own noise off the total."""
    sessions, plan = with_floor(monkeypatch, (1, 2)), first_plan(3)

    def begin(member, members, serial):
        budget = SharedBudget(plan, member)
        if member >= 2:
            budget.normal = np.zeros
        rows = Rows([site(member)], members, 0, serial)
        sums = NoisySums(rows, {member: budget}, sessions[member].meeting)
        return (yield from sums.summed(lambda _: np.zeros(40_000), 1000.0, 0.25))

    results = Room(10, begin).run()
    needed = 1000 * SharedBudget(plan, 0).sigma(0.25)
    assert results[0].totals.std() / needed == pytest.approx(1, abs=0.02)
    assert len({own.deviation for own in results.values()}) == 1


def test_the_noise_suffices_among_any_number_of_strangers():
    for members in range(3, 200):
        for trusted in range(3, min(members, 64) + 1):
            others = (trusted - 1 - colluders(trusted)) * share_of_noise(members) ** 2
            assert share_of_noise(members, trusted) ** 2 + others > 1 - 1e-9
            assert share_of_noise(members, trusted) > share_of_noise(members) - 1e-9
    assert share_of_noise(10, 10) == share_of_noise(10)


def test_the_same_values_never_go_to_other_groups():
    def begin(*_):
        return type((yield Sum(np.ones(1, np.int64))))

    def told(reader, poster, topic, content):
        is_first_meeting = sum(t == "offer" and c is not None for _, t, c in room.posted) <= 66
        return None if topic.startswith("part") and is_first_meeting else content

    room = Room(66, begin, told=told)
    assert [*room.run().values()] == [Regrouped] * 66


def test_the_floor_is_checked_remembered_and_lifted():
    def floors(**flags):
        settings = PeerSettings.gather(config=None, state=Path(), **flags)
        Floors.of(settings).keep(Path())
        return Floors.stored(Path())

    for wrong in ("north,south", NOBODY[0], f"{NOBODY[0]},{NOBODY[0]}"):
        with pytest.raises(UserError, match="members"):
            floors(members=wrong)
    assert floors(members=", ".join(NOBODY).upper()) == floors() == Floors(members=NOBODY)
    with pytest.raises(UserError, match="sends this site's models"):
        floors().check(first_plan(1))
    with pytest.raises(UserError, match="this federation has none"):
        floors().check(first_plan(2), PeerSettings())
    assert floors(members="any") == Floors()


@pytest.mark.ci
@pytest.mark.parametrize("level", [2, 3])
async def test_live_devices_count_only_listed_keys(level, tmp_path, capsys, monkeypatch):
    asked = set()
    monkeypatch.setattr(noise, "share_of_noise", lambda *n: asked.add(n) or share_of_noise(*n))
    keys = {name: IdentityKey.generate() for name in "abcde"}
    listed = {"a": [keys["b"].peer, *NOBODY], "b": [keys["c"].peer, keys["d"].peer]}
    async with federation(tmp_path, first_plan(level, min_peers=5)) as made:
        for name, key in keys.items():
            key.save(tmp_path / name / "identity.pem")
            ticket = made.directory.invite(name, 60).text()
            start(made, name, "#omit=name", bootstrap=[ticket], members=listed.get(name, []))
        await learned(made, keys)
        await asyncio.to_thread(doctor, PeerSettings(state="a"))
    for name in keys:
        kinds = {entry.kind for entry in read_audit(tmp_path / name)[0]}
        assert ("masked-sum" in kinds) == (name != "a")
    assert ((4, 3) in asked) == (level == 3)
    said = capsys.readouterr().out
    assert f"This device's fingerprint: {keys['a'].peer}" in said
    assert f"{keys['b'].peer}  b (counts)" in said
    assert f"{keys['c'].peer}  c (does not count)" in said
    assert "fewer than two other listed members" in said
