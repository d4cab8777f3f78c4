"""Data without a path keep their spent epsilon and their floors in a new state."""

import math
import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest

from bootstrap.tickets.directory import Addresses, FederationDirectory
from panmesh import PeerSettings
from peer.learning.training.budget import Spent
from peer.runtime.owner.floors import Floors
from peer.storage.owner.consent import Consent
from peer.storage.owner.spare import spare_folder
from peer.storage.state import StateDirectory, stored_spent
from tests.privacy.devices import learned, serve_next
from tests.privacy.drawn import first_plan, patients
from tests.support.invited import federation

SPENT = [Spent(5.0, 1.0, 20)]


@pytest.mark.ci
@pytest.mark.simulated
@pytest.mark.usefixtures("small_forests")
async def test_the_same_frames_are_not_fitted_twice(tmp_path):
    def start(names, **floors):
        for seed, name in enumerate(names):
            made.peer(name, data=patients(seed), **floors)

    async with federation(tmp_path, first_plan(3)) as made:
        start("abc", epsilon=4)
        await learned(made, "abc")
        for name in "abc":
            await made.stop(name)
            made.directory.invitations.revoke(name)
        await serve_next(made, first_plan(3))
        start("xyz")
        await learned(made, "xyz", 2)
    assert sum(own.steps for own in stored_spent(Path("a"))) == 40
    for name in "xyz":
        assert Floors.stored(Path(name)) == Floors(epsilon=4)
        assert made.rows[name][0].epsilon == pytest.approx(4, abs=0.01)
        assert stored_spent(Path(name)) == stored_spent(Path("a"))
        assert Consent.stored(Path(name)) == Consent.stored(Path("a"))


def ticket_of(folder):
    addresses = Addresses(listen="127.0.0.1:7700")
    return FederationDirectory.found(Path(folder), first_plan(3).to_toml(), addresses).invite(
        "a", 60
    )


@contextmanager
def running(name, ticket, data="python-object:data_0", **floors):
    """Yield the state of a device after the first steps of its start."""
    from peer.runtime.owner.inheritance import prepare_spare

    settings = PeerSettings(state=name, bootstrap=[ticket.text()], data=data, **floors)
    with StateDirectory(settings.state) as state:
        state.spare = prepare_spare(settings)
        Floors.of(settings).keep(state.path, state.spare)
        yield state


def found_by(*arguments, **floors):
    with running(*arguments, **floors) as state:
        return state.spent(), Floors.stored(state.path).epsilon


def test_sites_that_run_side_by_side_stay_apart():
    ticket = ticket_of("node")
    with running("a", ticket, epsilon=4) as state:
        state.keep_spent(SPENT)
        assert found_by("b", ticket) == ([], None)
    assert found_by("b", ticket) == ([], None)
    assert found_by("c", ticket_of("other")) == ([], None)


@pytest.mark.parametrize("data", ["python-object:data_0", "site:rows"])
def test_a_deleted_state_counts_in_another_working_directory(data, monkeypatch):
    ticket = ticket_of("node")
    with running("a", ticket, data, epsilon=4) as state:
        state.keep_spent(SPENT)
    shutil.rmtree("a")
    monkeypatch.chdir("node")
    assert found_by("b", ticket, data) == (SPENT, 4)
    assert found_by("b", ticket, data, epsilon=math.inf) == (SPENT, None)
    assert found_by("b", ticket, data) == (SPENT, None)


def test_an_old_state_learns_what_its_successor_has_spent():
    ticket = ticket_of("node")
    found_by("a", ticket)
    with running("b", ticket) as state:
        state.keep_spent(SPENT)
    assert found_by("a", ticket) == (SPENT, None)


@pytest.mark.parametrize("name", ["a", "b"])
def test_a_copy_that_is_in_no_register_counts(name):
    """Release 0.5.0 wrote such copies."""
    ticket = ticket_of("node")
    with StateDirectory(Path("a")) as state:
        state.spare = spare_folder(ticket.node, ["a"], " ")
        state.keep_spent(SPENT)
        Floors(epsilon=4).keep(state.path, state.spare)
    Path("a/admission.json").touch()
    shutil.rmtree(name, ignore_errors=True)
    assert found_by(name, ticket) == (SPENT, 4)
