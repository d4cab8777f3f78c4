"""A federation changes without new tickets; a device restarts without `--data`, and can leave."""

import asyncio
import logging
import os
import shutil
import signal
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from typer.testing import CliRunner

from bootstrap.cli.main import app as bootstrap_app
from bootstrap.registry.results import front_in
from bootstrap.tickets.directory import check_change
from panmesh import PeerSettings, load_model
from peer.cli.main import app as peer_app
from peer.errors import StateError, UserError
from peer.runtime.owner.last_data import remember_data
from peer.storage.generations import finish_retiring, model_directory, retire_model, stored_plan
from peer.storage.state import StateDirectory
from simulations.running.launcher import free_port
from tests.support.invited import Terminal, federation, table_plan, write_site

pytestmark = [pytest.mark.simulated, pytest.mark.usefixtures("small_forests")]

OPEN = {"until": "open", "pace": "1h"}


def add_column(file, name="troponin"):
    table = pd.read_csv(file)
    table[name] = np.random.default_rng(0).normal(size=len(table)).round(2)
    table.to_csv(file, index=False)


def columns_of(state):
    return {column.name for column in load_model(state).card.encoding.columns}


async def change(made, *flags):
    """Run `bootstrap change`, and serve its plan as the command's node does."""
    flags = ["change", "--state", str(made.directory.path), *flags]
    done = CliRunner().invoke(bootstrap_app, flags, catch_exceptions=False)
    await made.stop("node")
    check_change(made.directory, plan := made.directory.plan())
    made.directory.clear_for(plan)
    for rows in made.rows.values():
        rows.clear()
    await made.serve()
    return done.output


async def learn(made, tmp_path, names="ab", **settings):
    files = [write_site(tmp_path / f"{name}.csv", i) for i, name in enumerate(names)]
    for name, file in zip(names, files, strict=True):
        made.peer(name, data=file, **settings)
    await learned(made, names)
    return files


async def learned(made, names):
    await made.until(lambda: all(made.round_of(name) == 4 for name in names))
    await made.until(lambda: front_in(made.directory.run))


@pytest.mark.ci
async def test_members_add_a_column_and_predict_by_their_last_model_meanwhile(tmp_path, caplog):
    caplog.set_level(logging.INFO)
    async with federation(tmp_path, table_plan(**OPEN)) as made:
        files = await learn(made, tmp_path)
        members, rows = made.directory.invitations.read().invitations, pd.read_csv(files[0])
        before = load_model(tmp_path / "a").scores(rows)
        await made.stop("b")
        for file in files:
            add_column(file)
        await change(made)
        await made.until(lambda: stored_plan(tmp_path / "a") is None)  # it waits for b now
        assert np.array_equal(load_model(tmp_path / "a").scores(rows), before)
        made.peer("b")
        await learned(made, "ab")
        for name in "ab":
            assert columns_of(tmp_path / name) - columns_of(tmp_path / name / "earlier/1") == {
                "troponin"
            }
        assert made.directory.invitations.read().invitations == members
        assert front_in(made.directory.path / "earlier/1")
    assert caplog.text.count("the new model also uses the column troponin") == 2
    assert "plan-mismatch" not in caplog.text
    assert "follows another plan" not in caplog.text


@pytest.mark.ci
async def test_a_mistyped_label_ends_no_device_and_a_mended_table_is_taken_up(tmp_path, caplog):
    async with federation(tmp_path, table_plan(**OPEN)) as made:
        files = await learn(made, tmp_path)
        await change(made, "--label", "wieght", "--task", "regression")
        await made.until(lambda: caplog.text.count("cannot follow the changed plan") == 2)
        await asyncio.sleep(1)  # a device logs the error, and then opens its sockets anew
        flags = ["status", "--state", str(made.directory.path)]
        status = await asyncio.to_thread(CliRunner().invoke, bootstrap_app, flags)
        assert (status.exit_code, status.output.count("cannot follow the changed plan")) == (1, 2)
        add_column(files[0], "weight")
        await change(made, "--label", "weight", "--task", "regression", "--omit", "state")
        await made.until(lambda: "b.csv has no column 'weight'" in caplog.text)
        assert load_model(tmp_path / "b").card.task == "classification"
        add_column(files[1], "weight")
        await learned(made, "ab")
        assert [load_model(tmp_path / name).card.task for name in "ab"] == ["regression"] * 2
        assert "state" not in columns_of(tmp_path / "a")
        assert [own.name for own in (tmp_path / "a/earlier").iterdir()] == ["1"]


@pytest.mark.ci
async def test_floors_and_spent_epsilon_count_after_a_change(tmp_path, caplog):
    encoding = {"columns": [{"name": "age", "kind": "number", "centre": 50, "scale": 15}]}
    states = sorted(set(pd.read_csv(write_site(tmp_path / "all.csv", 0))["state"]))
    keys = {"method": "auto", "model": "mlp", "final": {}, "class_names": states, "min_peers": 3}
    async with federation(
        tmp_path, table_plan(epsilon=2, encoding=encoding, **keys, **OPEN)
    ) as made:
        await learn(made, tmp_path, "abc", epsilon=3)
        ledger = partial(Path.read_text, tmp_path / "a/privacy.json")
        spent = ledger()
        assert made.rows["a"][-1].epsilon == pytest.approx(2, abs=0.01)

        assert "Spent epsilon still counts" in await change(made)
        await learned(made, "abc")
        assert ledger() == spent

        await change(made, "--epsilon", "4")
        await made.until(lambda: caplog.text.count("allows at most epsilon = 3") == 3)
        assert (ledger(), stored_plan(tmp_path / "a").generation) == (spent, 2)

        await change(made, "--epsilon", "3")
        await learned(made, "abc")
        assert made.rows["a"][0].epsilon >= 1.99
        assert 2.9 < made.rows["a"][-1].epsilon <= 3


class Killed(BaseException):
    pass


async def test_a_crash_at_any_step_of_a_change_loses_no_model(tmp_path, monkeypatch):
    async with federation(tmp_path, table_plan(**OPEN)) as made:
        rows = pd.read_csv((await learn(made, tmp_path))[0])
    before, steps = load_model(tmp_path / "a").scores(rows), [0]
    kept = {name: (tmp_path / "a" / name).read_bytes() for name in ("identity.pem", "audit.jsonl")}

    def dying(real, *arguments, **options):
        steps[0] -= 1
        if steps[0] < 0:
            raise Killed
        return real(*arguments, **options)

    for allowed in range(100):
        path = shutil.copytree(tmp_path / "a", tmp_path / f"copy-{allowed}")
        with StateDirectory(path) as state, monkeypatch.context() as patch:
            steps[0] = allowed
            for name in ("replace", "rename", "link", "unlink"):
                patch.setattr(os, name, partial(dying, getattr(os, name)))
            try:
                retire_model(state)
                break
            except Killed:
                pass
        assert np.array_equal(load_model(path).scores(rows), before)
        with StateDirectory(path) as state:
            finish_retiring(state)
            state.identity(state.key().peer)
            if state.newest() is not None:  # the copy was not whole, so nothing was removed
                retire_model(state)
            assert (state.newest(), stored_plan(path), state.spent()) == (None, None, [])
        assert np.array_equal(load_model(path).scores(rows), before)
        assert kept == {name: (path / name).read_bytes() for name in kept}
    assert allowed > 15
    assert model_directory(path) == path / "earlier/1"
    (path / "privacy.json").unlink()
    with StateDirectory(path) as state, pytest.raises(StateError, match="not known"):
        state.spent()


@pytest.mark.release
def test_the_commands_change_a_federation_although_node_and_device_are_killed(tmp_path):
    files = {name: write_site(tmp_path / f"{name}.csv", i) for i, name in enumerate("ab")}
    (tmp_path / "plan.toml").write_text(table_plan(**OPEN).to_toml())
    with Terminal(tmp_path) as terminal:
        listen = f"127.0.0.1:{free_port()}"
        terminal.run("bootstrap", "init", "node", "--plan", "plan.toml", "--listen", listen)
        terminal.start("node", "bootstrap", "--state", "node")
        for name in files:
            terminal.run("bootstrap", "invite", name, "--out", f"{name}.ticket")
            joining = "--bootstrap", f"{name}.ticket", "--data", f"{name}.csv"
            terminal.start(name, "peer", "--state", name, *joining)
        terminal.wait(lambda: all((tmp_path / n / "usable.safetensors").exists() for n in files))
        before = columns_of(tmp_path / "a")
        for file in files.values():
            add_column(file)
        terminal.run("bootstrap", "change")
        terminal.wait((tmp_path / "a/earlier").exists)
        for name in ("a", "node"):
            terminal.stop(name, signal.SIGKILL)
        assert columns_of(tmp_path / "a") == before
        terminal.start("a", "peer", "--state", "a")
        terminal.start("node", "bootstrap", "--state", "node")
        states = [tmp_path / name for name in files]
        terminal.wait(lambda: all((own / "earlier/1").exists() for own in states))
        terminal.wait(lambda: all(model_directory(own) == own for own in states))
        assert [columns_of(own) for own in states] == [before | {"troponin"}] * 2


async def test_a_device_leaves_for_good_also_while_the_node_is_down(tmp_path):
    def leave(*flags, **options):
        flags = ["leave", "--state", str(tmp_path / "b"), *flags]
        return CliRunner().invoke(peer_app, flags, catch_exceptions=False, **options).output

    async with federation(tmp_path, table_plan(**OPEN)) as made:
        await learn(made, tmp_path)
        assert "b is still a member" in leave(input="n\n")
        with pytest.raises(UserError, match="no answer, so b is still a member"):
            leave()
        await made.stop("node")
        with pytest.raises(UserError, match="its node was not told"):
            await asyncio.to_thread(leave, "--yes")
        for running in (made.stops.pop("b"), None):
            with pytest.raises(UserError, match="has left its federation"):
                await (running or made.peer("b"))
        del made.stops["b"]
        await made.serve()
        for _ in range(2):
            assert "networks keep what they learned" in await asyncio.to_thread(leave, "--yes")
        await made.until(lambda: made.node.reports()[1].state == "revoked")
        assert [own.has_left for own in made.node.reports()] == [None, True]
        assert load_model(tmp_path / "b").checkpoint.t == 4


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        ("mine.csv", "table:{}/mine.csv"),
        ("csv:a%23.csv|/b.csv#omit=x|y&test=0.1", "csv:{}/a%23.csv|/b.csv#omit=x|y&test=0.1"),
        ("text:a.txt#vocabulary=v.txt&window=8", "text:{0}/a.txt#window=8&vocabulary={0}/v.txt"),
        ("images:photos", "images:{}/photos"),
        ("mine:load#label=y", "mine:load#label=y"),
        ("digits#shard=0/2", "digits#shard=0/2"),
    ],
)
def test_the_last_data_are_found_from_any_directory(tmp_path, monkeypatch, given, stored):
    monkeypatch.chdir(tmp_path)
    assert remember_data(PeerSettings(state=tmp_path, data=given), table_plan()).data == given
    monkeypatch.chdir("/")
    assert remember_data(PeerSettings(state=tmp_path), table_plan()).data == stored.format(tmp_path)
    assert remember_data(PeerSettings(state=tmp_path), table_plan(n=2, data="digits")).data is None
