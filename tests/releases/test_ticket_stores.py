"""The stores of 4d309dc open whole: tickets, open rounds, blends, sites and a pretrained head."""

import json
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import psutil
import pytest
import torch
from safetensors import safe_open
from typer.testing import CliRunner

from panmesh import Plan, export_model, load_model
from peer.errors import UserError
from peer.migrate import cards
from peer.storage.checkpoint import newest_checkpoint
from simulations.cli.main import app
from tests.releases.archives import TOLERANCE, assert_same_weights, files_in, forget_ports, unpack
from tests.releases.stored_node import stored_node
from tests.releases.write import simulate
from tests.releases.write_tickets import (
    CUT,
    EXPORTS,
    JUDGED,
    MEMBERS,
    SITES,
    answers_of,
    bootstrap,
    take_part,
    verdicts_of,
    write_keys,
)
from tests.support.bootstrapped import federate

HEAD = pytest.param("head", marks=pytest.mark.ci)
"""transformers takes seconds to import."""


@pytest.fixture(autouse=True)
def answers(tmp_path, monkeypatch):
    """The release's answers. The test runs in its own copy of the stores."""
    monkeypatch.chdir(unpack("4d309dc", tmp_path / "stores"))
    monkeypatch.setenv("PANMESH_CACHE", str(tmp_path / "cache"))
    return json.loads(Path("answers.json").read_bytes())


def assert_same_answers(path, theirs):
    ours = answers_of(path)
    assert (ours["plan"], ours["round"]) == (theirs["plan"], theirs["round"]), path
    for key in ("predictions", "scores"):
        np.testing.assert_allclose(ours[key], theirs[key], rtol=1e-5, atol=1e-5, err_msg=path)


def assert_same_verdicts(ours, theirs):
    """New keys may appear."""
    assert ours.keys() == theirs.keys()
    for name, verdict in theirs.items():
        for key, value in verdict.items():
            assert ours[name][key] == pytest.approx(value, abs=1e-4), (name, key)


def test_plans_keep_their_digests(answers):
    assert {file: Plan.load(Path(file)).digest for file in answers["digests"]} == answers["digests"]


@pytest.mark.parametrize("store", ["finished", "interrupted", "invited", "sites", HEAD])
def test_states_and_exports_predict_the_same(store, answers):
    before = files_in(Path())
    models = {path: own for path, own in answers["models"].items() if store in path}
    assert len(models) >= 2
    for path, theirs in models.items():
        assert_same_answers(path, theirs)
    assert files_in(Path()) == before


@pytest.mark.parametrize("store", ["finished", "invited", HEAD])
def test_a_state_exports_the_same_tensors_and_card(store):
    new, old = Path("new.safetensors"), f"exports/{store}.safetensors"
    model = load_model(EXPORTS[old], model="hf:base" if store == "head" else None)
    model.export(new, "safetensors")
    assert_same_weights(new, Path(old), tolerance=0)
    with safe_open(new, "numpy") as ours, safe_open(old, "numpy") as theirs:
        now, before = ours.metadata(), theirs.metadata()
    assert (now["plan"], now["round"]) == (before["plan"], before["round"])
    assert json.loads(now["card"]).keys() >= cards.converted(json.loads(before["card"])).keys()
    assert load_model(new).card == load_model(old, model="hf:base").card


@pytest.mark.ci
def test_a_blend_exports_the_same_program(answers):
    state = "finished/peer-0"
    rows = torch.from_numpy(load_model(state).cells(pd.read_csv("new.csv")))
    export_model(state, "new.pt2")
    old = torch.export.load("exports/finished.pt2").module()(rows)
    assert old.argmax(1).tolist() == answers["models"][state]["predictions"]
    torch.testing.assert_close(torch.export.load("new.pt2").module()(rows), old)


@pytest.mark.parametrize("store", JUDGED)
def test_verdicts_read_the_same(store, answers):
    ours, theirs = verdicts_of(JUDGED[store]), answers["verdicts"][store]
    assert {name: {key: ours[name][key] for key in own} for name, own in theirs.items()} == theirs


def resumed(stage):
    """Return the states of a federation after it has been started again."""
    plan = Plan.load(Path("head.toml" if stage == "head" else "auto.toml"))
    folder = shutil.copytree(stage, Path(f"resumed-{stage}"))
    forget_ports(folder)
    states = [folder / f"peer-{index}" for index in range(plan.n)]
    logs = [(state / "metrics.jsonl").read_text().splitlines()[:CUT] for state in states]
    if stage == "head":
        federate(plan, folder, "texts-{}.csv", model="hf:base")
    else:
        federate(plan, folder, "{}.csv")
    # The rows hold their times, so a repeated round would show.
    assert [(state / "metrics.jsonl").read_text().splitlines()[:CUT] for state in states] == logs
    return states


@pytest.mark.ci
@pytest.mark.parametrize("store", ["finished", "head"])
def test_a_finished_federation_keeps_its_models_and_verdicts(store, answers):
    states = resumed(store)
    for index, state in enumerate(states):
        old, model = Path(store, state.name), f"models/peer-{index:03}.safetensors"
        assert_same_weights(state / model, old / model)
        assert_same_answers(state, answers["models"][old.as_posix()])
    assert_same_verdicts(verdicts_of(map(str, states)), answers["verdicts"][store])


def test_an_interrupted_federation_ends_with_the_same_network_and_the_corrected_blend(answers):
    states = resumed("interrupted")
    for state in states:
        old = Path("finished", state.name)
        ours, theirs = newest_checkpoint(state), newest_checkpoint(old)
        assert (ours.plan, ours.t) == (theirs.plan, theirs.t)
        np.testing.assert_allclose(ours.model, theirs.model, rtol=0, atol=TOLERANCE)
        ours, theirs = answers_of(state), answers["models"][old.as_posix()]
        assert np.abs(np.subtract(ours["scores"], theirs["scores"])).mean() < 0.1
    ours, theirs = verdicts_of(map(str, states)), answers["verdicts"]["finished"]
    for name, verdict in theirs.items():
        assert ours[name]["rows"] == verdict["rows"]
        assert sum(ours[name]["parts"].values()) == pytest.approx(1)


@pytest.fixture
async def address():
    """Serve the federation with tickets in the simulator, and return its address."""
    write_keys(Path("invited"))
    async with stored_node(Path("invited"), "127.0.0.1:7700"):
        yield "127.0.0.1:7700"


@pytest.mark.ci
@pytest.mark.simulated
@pytest.mark.usefixtures("small_forests")
async def test_members_go_on_and_only_the_unused_ticket_admits_a_device(address, answers):
    folder = Path("invited")
    for name, ticket, refusal in (
        ("lost", "lost", "lost was revoked"),
        ("lost", "north", "the ticket for north was used already"),
        ("west", None, "west was revoked"),  # last: only a device with a ticket awaits the node
    ):
        contacts = [address] if ticket is None else [f"invited/{ticket}.ticket", address]
        with pytest.raises(UserError, match=refusal):
            await take_part(folder, {name: contacts}, lambda _: True)

    stored = {name: last_round(folder / name) for name in MEMBERS}
    contacts = {name: [address] for name in MEMBERS} | {"east": ["invited/east.ticket", address]}

    def renewed_together(rows):
        return all(any(row.verdict and row.bag_size == 2 for row in own) for own in rows.values())

    rows = await take_part(folder, contacts, renewed_together)
    assert {name: own[0].index for name, own in rows.items()} == {"north": 0, "south": 1, "east": 3}
    for name in MEMBERS:
        assert rows[name][0].t == stored[name] + 1
        before, now = answers["models"][f"invited/{name}"], answers_of(folder / name)
        assert now["plan"] == before["plan"]
        assert now["round"] > before["round"]


def last_round(state):
    return json.loads((state / "metrics.jsonl").read_text().splitlines()[-1])["t"]


@pytest.mark.ci
def test_the_node_keeps_its_devices_and_invites_another():
    write_keys(Path("invited"))
    assert "revoked before" in bootstrap("revoke", "west", "--state", "invited/node")
    assert "cancelled the ticket" in bootstrap("revoke", "east", "--state", "invited/node")
    assert "revoked south" in bootstrap("revoke", "south", "--state", "invited/node")
    assert bootstrap("invite", "new", "--state", "invited/node").startswith("panmesh1")


@pytest.mark.ci
def test_a_folder_of_sites_is_reported_and_not_run_again():
    runs = files_in(Path("sites"))
    simulate("report", "sites")
    assert "auto" in Path("sites/report.html").read_text(encoding="utf-8")
    result = CliRunner().invoke(app, [*SITES, "sites"])
    assert "holds a finished experiment" in f"{result.output}{result.exception}"
    assert psutil.Process().children() == []  # it is refused before a worker starts
    assert files_in(Path("sites")).items() >= runs.items()
