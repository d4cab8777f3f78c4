"""Protection never falls without the owner's consent, and the audit tells what has left."""

import json
import random
import shutil
from pathlib import Path

import pytest

from panmesh import PeerSettings
from peer.errors import ConsentError, UserError
from peer.learning.training.budget import Spent
from peer.runtime.owner.joined_plan import check_protection
from peer.runtime.owner.last_data import remember_data
from peer.storage.originals import ORIGINAL
from peer.storage.owner.protection import asks_for_less
from peer.storage.state import StateDirectory
from tests.privacy.devices import learned, read, serve_next, start
from tests.privacy.drawn import first_plan, patients, seeds
from tests.privacy.test_budget import ledger
from tests.privacy.test_columns import command_in, peer
from tests.privacy.test_commands import bootstrap, invited
from tests.support.invited import federation

pytestmark = [pytest.mark.simulated, pytest.mark.usefixtures("small_forests")]
BY_PROTECTION = [(1, {}), (2, {}), (3, {"epsilon": 8}), (3, {}), (3, {"epsilon": 1})]


@pytest.mark.parametrize("seed", seeds(6))
def test_only_the_owner_lowers_the_floor(seed):
    rng, floor = random.Random(seed), 0
    for _ in range(8):
        level, keys = BY_PROTECTION[rank := rng.randrange(len(BY_PROTECTION))]
        plan = first_plan(level, **keys)
        if rank < floor:
            for _ in range(2):  # a restart is no consent
                with pytest.raises(ConsentError) as question:
                    check_protection(plan, invited())
            if rng.random() < 0.5:
                continue
            peer(command_in(question.value.hint))
        check_protection(plan, invited())
        floor = rank


def test_consent_to_one_plan_is_none_to_a_weaker_one():
    check_protection(first_plan(3), invited())
    with pytest.raises(ConsentError, match="epsilon 8 in place of 4") as first:
        check_protection(first_plan(3, epsilon=8), invited())
    with pytest.raises(ConsentError, match="without masks; no noise"):
        check_protection(first_plan(1), invited())
    with pytest.raises(UserError, match="nothing was agreed"):
        peer(command_in(first.value.hint))


@pytest.mark.ci
async def test_devices_keep_their_masks_until_they_agree_and_the_audit_tells_of_both(tmp_path):
    def contents():
        return json.loads(peer("peer audit --json --state a"))["contents"]

    async with federation(tmp_path, first_plan(2)) as made:
        start(made, "abc")
        await learned(made, "abc")
        masked = contents()
        await serve_next(made, first_plan(1))
        await made.until(lambda: all(asks_for_less(Path(name)) for name in "abc"))
        await made.stop("a")
        made.peer("a")
        assert contents()[: len(masked)] == masked
        assert "model" not in {own["kind"] for own in contents()}
        for name in "abc":
            peer(command_in(peer(f"peer agree --state {name}")))
        await learned(made, "abc", 2)
    assert contents()[: len(masked)] == masked
    assert "model" in {own["kind"] for own in contents()}
    said = peer("peer audit --state a")
    assert all(own["what"] in " ".join(said.split()) for own in contents())


@pytest.mark.parametrize("seed", seeds(6))
def test_an_omitted_column_stays_out_until_its_owner_names_it(seed):
    rng, plan, omitted = random.Random(seed), first_plan(1), set()
    Path("state").mkdir()
    for turn in range(6):
        patients(seed).to_csv(file := f"table-{turn}.csv", index=False)
        role, name = rng.choice(["omit", "keep", None]), rng.choice(["ward", "weight", "smoker"])
        omitted = {"omit": omitted | {name}, "keep": omitted - {name}, None: omitted}[role]
        data = file + f"#{role}={name}" * bool(role)
        used = remember_data(PeerSettings(state="state", data=data), plan)
        summary, _ = read(plan, used.sources, f"reading-{turn}")
        assert {"ward", "weight", "smoker"} - {own.name for own in summary.columns} == omitted


@pytest.mark.ci
async def test_rows_that_have_moved_keep_their_spent_epsilon(tmp_path):
    async with federation(tmp_path, first_plan(3)) as made:
        start(made, "abc")
        await learned(made, "abc")
        await made.stop("a")
        spent = ledger("a")
        shutil.rmtree("a")
        patients(ord("a"))[::-1][:110].to_csv("moved.csv", index=False)
        made.peer("anew", data="moved.csv")
        start(made, "d")
        await learned(made, ["anew", "d"])
        assert ledger("anew") == spent
        assert ledger("d") != spent


def test_the_copy_for_a_way_back_has_all_that_was_spent_since():
    with StateDirectory(Path("state")) as state:
        (copy := state.path / ORIGINAL).mkdir()
        (copy / "identity.json").write_text('{"format": 14}')
        state.keep_spent([Spent(2.0, 0.5, 40)])
    assert ledger(copy) == ledger("state") != []
    assert json.loads((copy / "privacy.json").read_bytes())["format"] == 14


def test_a_simulations_ranges_found_no_federation_under_noise():
    of_simulation = {"name": "sites", "partition.kind": "sites", "partition.names": [*"abc"]}
    Path("plan.toml").write_text(first_plan(3, n=3, **of_simulation).to_toml())
    command = "init node --plan plan.toml --listen 127.0.0.1:7700"
    with pytest.raises(UserError, match="private rows"):
        bootstrap(command)
    patients(9)[["age", "diagnosis"]].eval("age = age + 1000").to_csv("public.csv", index=False)
    bootstrap(f"{command} --example public.csv")
    assert "surgical" not in Path("node/plan.toml").read_text()
