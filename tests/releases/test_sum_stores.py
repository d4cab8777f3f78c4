"""The stores of e5623d9 open whole: sums, floors, a spent budget, audits and a changed plan."""

import json
from pathlib import Path

import pytest

from panmesh import Plan, held_out
from peer.runtime.floors import Floors
from peer.storage.state import StateDirectory
from simulations.running.launcher import free_port
from tests.releases.archives import assert_same_weights, files_in, unpack
from tests.releases.test_ticket_stores import assert_same_answers
from tests.releases.write_sums import FLOORS, MEMBERS, ROUNDS, audit_of, peer
from tests.releases.write_tickets import serving, take_part, write_keys


@pytest.fixture(autouse=True)
def answers(tmp_path, monkeypatch):
    """The release's answers. The test runs in its own copy of the stores."""
    monkeypatch.chdir(unpack("e5623d9", tmp_path / "stores"))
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


@pytest.mark.system
@pytest.mark.parametrize(("name", "members"), [("changed", MEMBERS), ("noisy", MEMBERS[:2])])
async def test_members_go_on_with_their_test_rows_and_their_spent_budget(name, members):
    folder = Path(name)
    write_keys(folder)
    plan = folder / "node/plan.toml"
    plan.write_text(plan.read_text().replace('"1h"', '"0.2s"'))

    def kept():
        with StateDirectory(folder / "north") as state:
            return state.spent(), len(state.sides().test), sorted(held_out(state.path)[1].index)

    def have_renewed(rows):
        return all(any(row.verdict and row.t > ROUNDS for row in own) for own in rows.values())

    before = spent, count, test_rows = kept()
    assert (bool(spent), len(test_rows)) == (name == "noisy", count)
    address = f"127.0.0.1:{free_port()}"
    with serving(folder, address):
        await take_part(folder, {member: [address] for member in members}, have_renewed)
    assert kept() == before
