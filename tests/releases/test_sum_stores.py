"""The stores since 0.4.0 open whole: sums, floors, a spent budget, audits and a changed plan."""

import json
from contextlib import nullcontext
from pathlib import Path

import pytest

from panmesh import Plan, held_out
from peer.base.files.formats import STATE
from peer.errors import ConsentError
from peer.runtime.owner.floors import Floors
from peer.storage.generations import keep_for_rollback, retire_model, stored_plan
from peer.storage.kept_models import pin_model
from peer.storage.state import IDENTITY, StateDirectory, stored_sides
from simulations.running.launcher import free_port
from tests.privacy.devices import read
from tests.privacy.drawn import with_keys
from tests.privacy.test_consent_to_groups import agree_after_restarts
from tests.releases.archives import assert_same_weights, files_in, unpack
from tests.releases.stored_node import stored_node
from tests.releases.test_ticket_stores import assert_same_answers
from tests.releases.write_sums import FLOORS, MEMBERS, ROUNDS, audit_of, peer
from tests.releases.write_tickets import bootstrap, serving, take_part, write_keys

pytestmark = pytest.mark.ci

before_groups = pytest.mark.parametrize("release", ["e5623d9"])


@pytest.fixture(params=["e5623d9", "a03253c9", "44079994", "4b47d8a9", "2d1a9388"])
def release(request):
    return request.param


@pytest.fixture(autouse=True)
def answers(release, tmp_path, monkeypatch):
    """The release's answers. The test runs in its own copy of the stores."""
    monkeypatch.chdir(unpack(release, tmp_path / "stores"))
    return json.loads(Path("answers.json").read_bytes())


def test_models_plans_audits_and_floors_read_the_same(answers):
    before = files_in(Path())
    assert "changed/north/earlier/1" in answers["models"]
    for path, theirs in answers["models"].items():
        assert_same_answers(path, theirs)
    assert {file: Plan.load(Path(file)).digest for file in answers["digests"]} == answers["digests"]
    assert {state: audit_of(state) for state in answers["audits"]} == answers["audits"]
    for name, floors in FLOORS.items():
        assert Floors.stored(Path(name, "north")) == Floors(**floors)
    assert files_in(Path()) == before


@pytest.mark.parametrize("name", FLOORS)
def test_a_state_exports_the_same_common_model(name):
    peer("export", "--state", f"{name}/north", "--common", "--out", "new.safetensors")
    assert_same_weights(Path("new.safetensors"), Path(f"exports/{name}-common.safetensors"))


@pytest.mark.ci("e5623d9-changed", "e5623d9-noisy", "2d1a9388-changed", "2d1a9388-noisy")
@pytest.mark.simulated
@pytest.mark.usefixtures("small_forests")
@pytest.mark.parametrize("name", FLOORS)
async def test_members_go_on_with_their_test_rows_and_their_spent_budget(name, release):
    folder = Path(name)
    members = MEMBERS[:2] if name == "noisy" else MEMBERS
    write_keys(folder)
    plan = folder / "node/plan.toml"
    plan.write_text(plan.read_text().replace('"1h"', '"0.2s"'))

    def kept():
        with StateDirectory(folder / "north") as state:
            # Under noise, a split of 0.5.0 follows from each row, and the stored one does not bind.
            is_by_row = name == "noisy" and release != "e5623d9"
            sides = stored_sides(state.path) if is_by_row else state.sides()
            return state.spent(), len(sides.test), sorted(held_out(state.path)[1].index)

    def have_renewed(rows):
        return all(any(row.verdict and row.t > ROUNDS for row in own) for own in rows.values())

    usable = (folder / "north/usable.safetensors").read_bytes()
    stored_format = json.loads((folder / "north" / IDENTITY).read_bytes())["format"]
    before = spent, count, test_rows = kept()
    assert (bool(spent), len(test_rows)) == (name == "noisy", count)
    address = "127.0.0.1:7700"
    async with stored_node(folder, address):
        await take_part(folder, {member: [address] for member in members}, have_renewed)
    assert kept() == before
    if stored_format < STATE.version:
        assert (folder / "north/before-upgrade/usable.safetensors").read_bytes() == usable
    else:
        assert not (folder / "north/before-upgrade").exists()


def test_the_stored_models_of_both_generations_can_be_pinned(answers):
    state = Path("changed/north")
    keep_for_rollback(state)
    for number, folder in ((1, state / "earlier/1"), (2, state)):
        pin_model(state, number)
        assert_same_answers(str(state), answers["models"][str(folder)])


@pytest.mark.parametrize("omit", [["state"], []])
def test_a_stored_floor_remembers_the_columns_of_its_model(omit):
    with StateDirectory(Path("changed/north")) as state:
        plan = with_keys(stored_plan(state.path), {"generation": 3, "table.omit": omit})
        retire_model(state)
    with nullcontext() if omit else pytest.raises(ConsentError, match=r"category names of state$"):
        assert read(plan, "0.csv", "changed/north")[0] is not None


@before_groups
def test_a_stored_floor_asks_before_groups():
    with StateDirectory(Path("changed/north")) as state:
        plan = with_keys(stored_plan(state.path), {"generation": 3, "final.groups": True})
        retire_model(state)
    agree_after_restarts(plan, "0.csv", "changed/north")


@before_groups
def test_a_stored_floor_without_a_model_asks_before_groups():
    Path("unused").mkdir()
    Path("changed/north/floors.json").rename("unused/floors.json")
    plan = with_keys(stored_plan(Path("changed/north")), {"final.groups": True})
    agree_after_restarts(plan, "0.csv", "unused")


@pytest.mark.ci("e5623d9", "2d1a9388")
async def test_the_device_that_has_left_joins_again_with_its_spent_budget():
    folder = Path("noisy")
    write_keys(folder)
    address = f"127.0.0.1:{free_port()}"
    ledger = json.loads((folder / "west/privacy.json").read_bytes())["spent"]
    with serving(folder, address):
        ticket = bootstrap("invite", "west", "--state", folder / "node").strip()
        contacts = {member: [address] for member in MEMBERS} | {"west": [ticket, address]}
        rows = await take_part(folder, contacts, lambda rows: rows["west"])
    assert rows["west"][0].epsilon == pytest.approx(4, abs=0.01)
    assert json.loads((folder / "west/privacy.json").read_bytes())["spent"] == ledger
