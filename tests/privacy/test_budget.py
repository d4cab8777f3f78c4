"""The spent epsilon and the floors belong to the rows, whatever becomes of the membership."""

import asyncio
import json
import os
import shutil
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from panmesh import PeerSettings, load_model
from peer.cli.doctor import doctor
from peer.errors import UserError
from peer.joining import leaving
from peer.runtime.owner.floors import Floors
from peer.storage.generations import stored_plan
from peer.storage.state import StateDirectory
from tests.privacy.devices import learned, serve_next, start
from tests.privacy.drawn import first_plan, with_keys
from tests.privacy.test_columns import peer
from tests.releases.archives import files_in, unpack
from tests.support.invited import federation

pytestmark = [pytest.mark.simulated, pytest.mark.usefixtures("small_forests")]


def ledger(state):
    return json.loads(Path(state, "privacy.json").read_bytes())["spent"]


@pytest.mark.ci
async def test_the_same_rows_are_not_fitted_twice(tmp_path):
    """Two devices leave, and come back with their state and with a new one. One is revoked while
    it is off, and one is restored from before the fit."""
    async with federation(tmp_path, first_plan(3, min_peers=4)) as made:
        start(made, "d", epsilon=4)
        await made.until(Path("d/split.safetensors").exists)
        shutil.copytree("d", "backup", ignore=shutil.ignore_patterns(".*"))
        start(made, "abc", epsilon=4)
        await learned(made, "abcd")
        spent = ledger("a")
        assert (sum(steps for *_, steps in spent), ledger("backup")) == (40, [])
        for name in "abcd":
            await made.stop(name)
        said = [await asyncio.to_thread(peer, f"peer leave --yes --state {n}") for n in "ab"]
        made.directory.invitations.revoke("c")
        for name in "bd":
            shutil.rmtree(name)
        shutil.move("backup", "d")
        await serve_next(made, first_plan(3, min_peers=4))
        for rows in made.rows.values():
            rows.clear()

        cancelled, before = made.directory.invite("x", 60).text(), files_in(Path("a"))
        made.directory.invitations.revoke("x")
        with pytest.raises(UserError, match="revoked"):
            await made.peer("a", bootstrap=[cancelled])
        assert files_in(Path("a")).keys() == before.keys()

        tickets = {name: [made.directory.invite(name, 60).text()] for name in "ac"}
        assert await asyncio.to_thread(doctor, PeerSettings(state="a", bootstrap=tickets["a"]))
        for name in "ac":
            made.peer(name, bootstrap=tickets[name])
        start(made, "bd")
        await learned(made, "abcd", 2)
        for name in "abcd":
            assert made.rows[name][0].epsilon == pytest.approx(4, abs=0.01)
            assert (ledger(name), Floors.stored(Path(name))) == (spent, Floors(epsilon=4))
        assert "keep this state" in said[0]


def test_an_old_backup_lifts_no_floor(tmp_path):
    strict = Floors(share="sums", epsilon=2, members=("a", "b"))
    strict.keep(tmp_path, tmp_path / "spare")
    Floors(epsilon=8, members=("a", "b", "c")).keep(tmp_path)
    assert Floors.stored(tmp_path, tmp_path / "spare") == strict


def test_a_model_keeps_an_unsafe_split_only_once_its_budget_is_spent(tmp_path):
    state = unpack("e5623d9", tmp_path) / "noisy/north"
    plan = with_keys(stored_plan(state), {"table.split_by_time": "age"})
    (state / "plan.toml").write_text(plan.to_toml())
    settings = PeerSettings(state=state, data="0.csv")
    Floors.stored(state).check(plan, settings)
    with StateDirectory(state) as held:
        held.keep_spent([])
    with pytest.raises(UserError, match="split_by_time alone"):
        Floors.stored(state).check(plan, settings)


class Killed(BaseException):
    pass


def test_a_crash_while_joining_again_loses_nothing(tmp_path, monkeypatch):
    left = unpack("e5623d9", tmp_path) / "noisy/west"
    rows = pd.read_csv("new.csv")
    before, steps = load_model(left).scores(rows), [0]

    def dying(real, *arguments, **options):
        steps[0] -= 1
        if steps[0] < 0:
            raise Killed
        return real(*arguments, **options)

    for allowed in range(200):
        path = shutil.copytree(left, tmp_path / f"copy-{allowed}")
        steps[0] = allowed
        try:
            with StateDirectory(path) as state, monkeypatch.context() as patch:
                for name in ("replace", "rename", "unlink"):
                    patch.setattr(os, name, partial(dying, getattr(os, name)))
                leaving.prepare_to_join_again(state)
        except Killed:
            with StateDirectory(path) as state:
                leaving.prepare_to_join_again(state)
        assert np.array_equal(load_model(path).scores(rows), before)
        assert (ledger(path), Floors.stored(path)) == (ledger(left), Floors.stored(left))
        assert not any((path / name).exists() for name in ("identity.json", "admission.json"))
        if steps[0] >= 0:
            break
    assert 30 < allowed < 199
