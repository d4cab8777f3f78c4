"""A floor asks its owner before a search for groups, unless it was set under one."""

import logging
import shutil
from pathlib import Path

import numpy as np
import pytest

from panmesh import PeerSettings
from peer.cli.doctor import doctor
from peer.data.dataset.use import Use
from peer.errors import ConsentError, UserError
from peer.runtime.owner.floors import FLOORS, Floors
from peer.storage.owner.consent import CONSENT, Consent
from tests.privacy.devices import learned, read, serve_next, start
from tests.privacy.drawn import first_plan, patients
from tests.privacy.test_columns import command_in, peer
from tests.support.invited import federation

pytestmark = [pytest.mark.simulated, pytest.mark.usefixtures("small_forests")]

GROUPS = {"final.groups": True}
TOLD = "who is in which group, and each group's totals"
any_data = pytest.mark.parametrize("data", ["site.csv", "site.npz"])


@pytest.fixture(autouse=True)
def _data(_in_a_folder_of_its_own):
    patients(0).to_csv("site.csv", index=False)
    np.savez("site.npz", x=np.arange(60.0).reshape(30, 2), y=np.arange(30) % 2)


def store_earlier_floor(folder="state", **floors):
    Path(folder).mkdir()
    Floors(**floors).write(Path(folder, FLOORS))


def agree_after_restarts(plan, data, state="state"):
    """Assert that only `peer agree` makes a device follow a plan that finds groups."""
    for floors in ({"share": "sums"}, {"share": "sums"}, {}):
        with pytest.raises(ConsentError, match=f"not agreed to a search for .*{TOLD}$") as refusal:
            read(plan, data, state, **floors)
    assert "#omit" not in peer(f"peer agree --state {state}")
    assert TOLD in peer(command_in(refusal.value.hint))
    read(plan, data, state)


@any_data
def test_a_new_floor_joins_and_is_told(data, caplog):
    caplog.set_level(logging.INFO)
    with pytest.raises(UserError):  # a mistyped first start leaves the floor new
        read(first_plan(2, **GROUPS), "absent.csv", share="sums")
    for _ in range(2):
        read(first_plan(2, **GROUPS), data, share="sums")
    assert caplog.text.count(TOLD) == 1


@any_data
@pytest.mark.parametrize("floors", [{"share": "sums"}, {"members": ("a", "b")}])
def test_an_earlier_floor_asks(data, floors):
    store_earlier_floor(**floors)
    agree_after_restarts(first_plan(2, **GROUPS), data)


@any_data
def test_a_floor_asks_when_groups_are_turned_on(data):
    read(first_plan(2), data, share="sums")
    agree_after_restarts(first_plan(2, **GROUPS), data)


def test_a_key_without_effect_gets_no_consent():
    read(first_plan(3, **GROUPS), "site.csv", share="sums")
    agree_after_restarts(first_plan(3, epsilon=None, **GROUPS), "site.csv")


def test_consent_to_a_column_neither_gives_nor_takes_that_to_groups():
    column = Use(labels=("ward",))
    groups = Use(labels=("ward",), finds_groups=True)
    assert column.code != groups.code
    assert not column.added_to(Use()).finds_groups
    assert column.added_to(groups).finds_groups


def test_a_new_state_does_not_make_the_floor_of_a_spare_copy_new():
    store_earlier_floor("spare", share="sums")
    Floors(share="sums").keep(Path(), Path("spare"))
    assert not Consent.stored(Path(), Path("spare")).is_floor_new


def test_a_backup_does_not_make_a_floor_new_again():
    Floors(share="sums").keep(Path(), Path("spare"))
    shutil.copy(CONSENT, "backup")
    used = Consent(agreed=Use(labels=("diagnosis",)))
    used.keep(Path(), Path("spare"))
    shutil.copy("backup", CONSENT)
    assert Consent.stored(Path(), Path("spare")) == used


@pytest.mark.parametrize(("level", "is_earlier"), [(2, False), (2, True), (3, True)])
def test_the_doctor_tells_of_groups_and_foresees_the_question(level, is_earlier, capsys):
    if is_earlier:
        store_earlier_floor(share="sums")
    Path("plan.toml").write_text(first_plan(level, n=3, **GROUPS).to_toml())
    is_well = doctor(PeerSettings(plan="plan.toml", data="site.csv", state="state", share="sums"))
    said = " ".join(capsys.readouterr().out.split())
    assert (TOLD in said) == (level == 2)
    assert ("failed consent:" in said) == (not is_well) == (level == 2 and is_earlier)
    assert not Path("state", CONSENT).exists()


@pytest.mark.ci
async def test_running_devices_wait_for_their_owners(tmp_path, caplog):
    async with federation(tmp_path, first_plan(2)) as made:
        start(made, "abc", share="sums")
        await learned(made, "abc")
        assert TOLD not in peer("peer audit --state a")
        await serve_next(made, first_plan(2, **GROUPS))
        await made.until(lambda: caplog.text.count("to agree, run") == 3)
        assert "to keep a column out" not in caplog.text
        for name in "abc":
            peer(command_in(peer(f"peer agree --state {name}")))
        await learned(made, "abc", 2)
        assert TOLD in peer("peer audit --state a")
        start(made, "d", share="sums")
        await learned(made, "d", 2)
