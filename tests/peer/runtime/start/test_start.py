"""What a peer meets at its start: an orchestrator's volumes and probes, and users' code."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading

import pytest

from panmesh import Peer, PeerSettings, Plan
from peer.base.files.formats import STATE
from peer.errors import StateError, UserError
from peer.learning.build import make_learner
from peer.network.security.identity import KEY_FILE
from peer.rounds.hooks import Hooks
from peer.storage.run_directory import HEALTH, read_json
from peer.storage.state import StateDirectory
from simulations.running.launcher import free_port
from tests.support.waiting import until


def test_a_key_that_a_pods_group_was_given_is_closed_again(tmp_path):
    with StateDirectory(tmp_path) as state:
        made = state.key()
        (tmp_path / KEY_FILE).chmod(0o660)
        assert state.key().peer == made.peer
        assert (tmp_path / KEY_FILE).stat().st_mode & 0o777 == 0o600
        (tmp_path / KEY_FILE).chmod(0o664)
        with pytest.raises(UserError, match="others can read"):
            state.key()


@pytest.mark.parametrize("waits_for", ["a bootstrap node", "its data"])
async def test_a_peer_is_healthy_while_it_waits(waits_for, tmp_path):
    loaded = threading.Event()

    def slowly(plan, index):
        loaded.wait()
        raise UserError("the test is over")

    if waits_for == "its data":
        peer = Peer(PeerSettings(state=tmp_path, index=0), plan=Plan(n=2), make_learner=slowly)
    else:
        peer = Peer(PeerSettings(state=tmp_path, bootstrap=[f"127.0.0.1:{free_port()}"]))
    running = asyncio.create_task(peer.run())
    try:
        await until((tmp_path / HEALTH).exists)
        assert read_json(tmp_path / HEALTH, STATE)["ready"] is False
        assert not running.done()
    finally:
        running.cancel()
        loaded.set()
        await asyncio.gather(running, return_exceptions=True)


async def test_a_finished_peer_whose_start_fails_stays_finished(tmp_path):
    settings, alone = PeerSettings(state=tmp_path, index=0), Hooks(frozenset(), quorum=1)
    plan = Plan(n=2, rounds=1, method="local", network={"linger": 0})
    await Peer(settings, plan=plan, hooks=alone).run()

    def broken(plan, index):
        raise StateError("no data")

    with pytest.raises(StateError, match="no data"):
        await Peer(settings, plan=plan, make_learner=broken).run()
    status = read_json(tmp_path / HEALTH, STATE)["status"]
    assert (status["finished"], status["done"]) == (1, True)


@pytest.mark.ci
def test_a_data_function_may_use_all_of_torch(tmp_path):
    (tmp_path / "plan.toml").write_text('n = 2\nrounds = 1\ndata = "own"\n')
    (tmp_path / "mine.py").write_text(
        "def data():\n"
        "    import torch\n"
        "    torch.optim.Adam(torch.nn.Linear(2, 2).parameters()).step()\n"
        "    return torch.eye(40), torch.arange(40) % 2\n"
    )
    command = "peer --plan plan.toml --index 0 --replicas 2 --state s --data mine:data"
    subprocess.run([sys.executable, "-m", *command.split()], cwd=tmp_path, check=True)
    assert read_json(tmp_path / "s" / "replica-0" / "summary.json")["finished"] == 1


def test_a_module_named_as_a_package_of_panmesh_is_refused(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "peer.py").write_text("raise SystemExit")
    with pytest.raises(UserError, match="peer is a package of panmesh"):
        make_learner(Plan(n=2, data="own"), 0, data="peer:rows")


def test_shown_settings_have_no_password_of_a_tracker():
    settings = PeerSettings(track=["mlflow:https://me:sesame@tracker/", "tensorboard:logs"])
    shown = settings.model_dump(mode="json")["track"]
    assert "sesame" not in shown[0]
    assert shown[1] == "tensorboard:logs"
