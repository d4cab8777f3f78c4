"""Every stored format states its version, a later version is called newer, and plans keep their
identity when keys are added."""

from __future__ import annotations

import asyncio
import re
import shutil
import tomllib
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from pydantic import BaseModel, create_model
from safetensors import safe_open
from safetensors.numpy import load_file, save_file

from bootstrap.server import BootstrapNode
from panmesh import Peer, PeerSettings, Plan, export_model, load_model
from peer.base.files import formats
from peer.errors import NewerFormatError
from peer.migrate.plans import first_digests
from peer.network.security.membership_file import MembershipFile, found
from peer.storage.originals import ORIGINAL
from peer.storage.run_directory import read_json, read_plan
from peer.storage.runs.rows import read_metrics, read_topology
from peer.storage.state import StateDirectory
from simulations.scenarios.spec.scenario import Scenario
from tests.releases.archives import files_in
from tests.support.live_federation import NETWORK

PLAN = Plan(
    n=2, rounds=2, method="cfl", data="own", privacy={"noise": 0.5, "epsilon": 1e4}, network=NETWORK
)


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    """A coordinator's state and its peers', an export, and a federation file."""
    folder = tmp_path_factory.mktemp("written")
    x = np.random.default_rng(0).normal(size=(100, 3))
    np.savez(folder / "rows.npz", x=x, y=(x[:, 0] > 0).astype(int))

    async def federate():
        async with BootstrapNode(PLAN, listen="127.0.0.1:0", state=folder / "node") as node:
            serving = asyncio.create_task(node.serve())
            given = {"bootstrap": [node.address], "data": str(folder / "rows.npz")}
            peers = [Peer(PeerSettings(state=folder / name, **given)) for name in ("peer", "other")]
            await asyncio.gather(*(peer.run() for peer in peers))
            node._sweep()
            serving.cancel()
        assert node.results.missing == []

    asyncio.run(federate())
    with StateDirectory(folder / "peer") as state:
        state.remember([])
        state.keep_card(replace(state.card(), has_plain_split=True))  # such a card has a copy
    export_model(folder / "peer", folder / "export.safetensors")
    found(folder / "federation.toml", folder / "keys", token=True)
    return folder


def make_newer(file):
    """Raise the version that a file states; fail where it states none."""

    def raised(text):
        newer, marks = re.subn(r'((?:"format"|"version"): ?|# format )\d+', r"\g<1>99", text)
        assert marks
        return newer

    if file.suffix != ".safetensors":
        file.write_text(raised(file.read_text()))
        return
    with safe_open(file, "numpy") as opened:
        metadata = opened.metadata()
    if "card" in metadata:
        metadata["card"] = raised(metadata["card"])
    else:
        assert metadata.pop("format").isdecimal()
        metadata["format"] = "99"
    save_file(load_file(file), file, metadata)


def in_state(method):
    def read(file):
        with StateDirectory(file.parent) as state:
            getattr(state, method)()

    return read


def start_node(file):
    async def start():
        state = next(folder for folder in file.parents if folder.name == "node")
        async with BootstrapNode(PLAN, listen="127.0.0.1:0", state=state):
            pass

    asyncio.run(start())


READERS = {
    "peer/identity.json": in_state("identity"),
    "peer/checkpoint-0.safetensors": lambda file: load_model(file.parent),
    "peer/checkpoint-1.safetensors": in_state("newest"),
    "peer/model.json": lambda file: load_model(file.parent),
    "peer/model-copy.json": in_state("card"),
    "peer/privacy.json": in_state("spent"),
    "peer/split.safetensors": in_state("sides"),
    "peer/peers.json": in_state("remembered"),
    "peer/plan.toml": lambda file: read_plan(file.parent),
    "peer/metrics.jsonl": lambda file: read_metrics(file.parent),
    "peer/topology.jsonl": lambda file: read_topology(file.parent),
    "peer/summary.json": read_json,
    "node/registry.json": start_node,
    "node/results.json": start_node,
    "node/coordinator.json": start_node,
    "node/tree/tree.json": start_node,
    "export.safetensors": load_model,
    "federation.toml": MembershipFile.load,
}


@pytest.mark.parametrize("name", READERS)
def test_a_file_of_a_newer_release_is_called_that(name, written, tmp_path, caplog):
    folder = shutil.copytree(written, tmp_path / "copy")
    READERS[name](folder / name)
    make_newer(folder / name)
    before = (folder / name).read_bytes()
    with pytest.raises(NewerFormatError, match=r"newer panmesh .* version 99;") as refusal:
        READERS[name](folder / name)
    assert str(folder / name) in refusal.value.message
    assert "upgrade panmesh" in refusal.value.hint
    assert "damaged" not in caplog.text
    assert (folder / name).read_bytes() == before


def test_no_file_of_a_state_lacks_a_version(written, tmp_path):
    folder = shutil.copytree(written, tmp_path / "copy")
    for state in ("peer", "node"):
        for name in files_in(folder / state):
            # Tensors that tree.json names, and counts that programs iterate over.
            if not name.match("tree/*.safetensors") and name.name != "traffic.json":
                make_newer(folder / state / name)
    assert not list(written.rglob(ORIGINAL))


def test_the_manual_lists_every_format_with_its_version():
    manual = (Path(__file__).parents[2] / "docs/guides/upgrading.md").read_text(encoding="utf-8")
    known = [own for own in vars(formats).values() if isinstance(own, formats.Format)]
    assert known
    for own in known:
        assert re.search(rf"^\| {own.name} \|.*\b{own.version}: \d+\.\d+\.\d", manual, re.M), own


TABLES = [
    name
    for name, field in Plan.model_fields.items()
    if isinstance(field.default, BaseModel) and name != "encoding"
]


@pytest.mark.parametrize("table", ["", *TABLES])
def test_a_new_key_at_its_default_does_not_change_a_plans_identity(table):
    added = {"novel": (int, 7)}
    if table:
        part = create_model("Part", __base__=type(getattr(PLAN, table)), **added)
        added = {table: (part, part())}
    later = create_model("Later", __base__=Plan, **added)
    plan, same = Plan(n=4), later(n=4)
    assert (same.digest, same.to_toml()) == (plan.digest, plan.to_toml())
    assert first_digests(same) == first_digests(plan) != ()
    assert Scenario(plan=same).digest == Scenario(plan=plan).digest
    changed = later(n=4, **({table: {"novel": 8}} if table else {"novel": 8}))
    assert changed.digest != plan.digest
    assert later.from_toml(changed.to_toml()).digest == changed.digest
    assert first_digests(changed) == ()


def test_a_plan_with_later_keys_has_no_former_digest():
    for keys in (
        {"class_names": ("a", "b")},
        {"matching": {"ema": 0.5}},
        {"task": {"metric": "f1"}},
    ):
        assert first_digests(Plan(n=4, **keys)) == ()


def test_a_federation_file_has_no_key_that_earlier_releases_refuse(written):
    table = tomllib.loads((written / "federation.toml").read_text())
    assert sorted(table) == ["bootstrap", "root", "token"]
