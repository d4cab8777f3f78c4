"""Programs written against a release keep working."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from importlib import import_module
from importlib.metadata import EntryPoint
from pathlib import Path

import pytest

from panmesh import Peer, PeerSettings, Plan
from peer.base.files.environment import datasets_folder
from peer.compat import MOVED
from peer.learning.learner import Scores
from tests.releases.archives import unpack
from tests.releases.programs import FROM_SCRATCH, HERE, RELEASES, STORED, use_a_stored_state
from tests.releases.surface import surface
from tests.releases.write_tickets import write_keys
from tests.support.registered import forgets_own_methods  # noqa: F401

RECORDED = sorted(Path(__file__).with_name("surfaces").glob("*.txt"))


def required(facts):
    """Return the parameters without a default, by function."""
    split = (fact.split() for fact in facts if fact.startswith("requires "))
    return {name: set(parameters) for _, name, *parameters in split}


def broken(recorded, facts):
    """Return the recorded facts that no longer hold, and the parameters that are newly required."""
    gone = {fact for fact in recorded - facts if not fact.startswith("requires ")}
    now = required(facts)
    return gone | {
        f"{name} requires {parameter}"
        for name, before in required(recorded).items()
        for parameter in now.get(name, set()) - before
    }


@pytest.fixture(scope="module")
def facts():
    return surface()


@pytest.mark.quick
@pytest.mark.parametrize("file", RECORDED, ids=lambda file: file.stem)
def test_names_signatures_flags_keys_and_variables_stay(file, facts):
    recorded = set(file.read_text(encoding="utf-8").splitlines())
    assert {fact.split()[0] for fact in recorded} >= {
        "name",
        "parameter",
        "flag",
        "key",
        "variable",
    }
    assert broken(recorded, facts) == set()


def test_the_comparison_finds_what_breaks_a_program():
    recorded = {"flag peer --state", "requires run plan"}
    assert broken(recorded, {"flag peer --state", "flag peer --new", "requires run"}) == set()
    assert broken(recorded, {"requires run plan n"}) == {"flag peer --state", "run requires n"}


def answers_of(release, program):
    return json.loads((HERE / "answers" / f"{release}.json").read_bytes())[program.__name__]


def assert_answers_hold(ours, theirs, place):
    """New keys may appear, and processors round differently."""
    if isinstance(theirs, dict):
        assert ours.keys() >= theirs.keys(), place
        for key, answer in theirs.items():
            assert_answers_hold(ours[key], answer, f"{place}, {key}")
    elif isinstance(theirs, list) and all(isinstance(answer, float) for answer in theirs):
        assert ours == pytest.approx(theirs, rel=1e-5, abs=1e-5), place
    else:
        assert ours == theirs, place


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")
@pytest.mark.usefixtures("engine_in_this_process")
@pytest.mark.parametrize("program", FROM_SCRATCH)
def test_a_program_gets_the_answers_of_each_release(program, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    ours = program()
    for release in FROM_SCRATCH[program]:
        assert_answers_hold(ours, answers_of(release, program), release)


@pytest.mark.ci
@pytest.mark.simulated
@pytest.mark.filterwarnings("ignore:the array does not name")
@pytest.mark.parametrize("release", RELEASES)
async def test_a_program_gets_the_same_answers_of_its_stored_state(release, tmp_path, monkeypatch):
    monkeypatch.chdir(unpack(release, tmp_path))
    write_keys(Path(STORED[release][0]).parent)
    ours = await asyncio.to_thread(use_a_stored_state, release)
    assert_answers_hold(ours, answers_of(release, use_a_stored_state), release)


@pytest.mark.parametrize("package", ["peer", "bootstrap", "simulations"])
def test_the_first_entry_points_run_their_commands(package):
    script = f"import sys; from {package}.cli import main; sys.exit(main())"
    ended = subprocess.run(
        [sys.executable, "-c", script, "--version"], capture_output=True, text=True, check=True
    )
    assert ended.stdout.startswith("panmesh ")
    assert callable(EntryPoint("command", f"{package}.cli:main", "console_scripts").load())


async def test_a_peer_takes_surroundings_and_tells_its_vitals(tmp_path):
    from peer.surroundings import Surroundings
    from peer.vitals import Vitals

    forged = []

    def forge(t, before, model):
        forged.append(t)
        return model

    peer = Peer(
        PeerSettings(index=0, state=tmp_path),
        plan=Plan(n=2, rounds=2, method="random", network={"linger": 0}),
        surroundings=Surroundings(reach=frozenset(), quorum=1, forge=forge),
        traces=False,
    )
    assert peer.vitals() is None
    await peer.run()
    assert forged == [1, 2]
    assert isinstance(peer.vitals(), Vitals)
    assert peer.vitals().status.finished == 2


def test_scores_unpack_into_three_fields():
    assert tuple(Scores(0.5, 1.0)) == (0.5, 1.0, ())


def test_panmesh_data_names_the_folder_of_data_sets_if_it_is_one(tmp_path, monkeypatch):
    assert datasets_folder({"PANMESH_DATA": "csv:mine.csv#label=y"}) is None
    assert datasets_folder({"PANMESH_DATA": str(tmp_path), "PANMESH_DATASETS": "sets"}) == "sets"
    monkeypatch.setenv("PANMESH_DATA", str(tmp_path))
    monkeypatch.delenv("PANMESH_DATASETS", raising=False)
    (tmp_path / "cifar10").mkdir()
    for name in (*(f"data_batch_{number}" for number in range(1, 6)), "test_batch"):
        (tmp_path / "cifar10" / f"{name}.bin").touch()
    listed = subprocess.run(
        [sys.executable, "-m", "simulations", "data", "list"],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    assert tmp_path.name in "".join(listed.stdout.replace("│", "").split())


@pytest.mark.parametrize(("former", "today"), MOVED.items())
def test_a_former_path_has_the_names_of_todays_module(former, today):
    names = {name: own for name, own in vars(import_module(today)).items() if name[0] != "_"}
    assert names
    assert all(getattr(import_module(former), name) is own for name, own in names.items())
