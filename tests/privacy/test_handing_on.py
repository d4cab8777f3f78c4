"""The common model and the model to start from have no word of the site that hands them on."""

import re
import shutil
import zipfile
from dataclasses import fields, replace
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import save_file
from typer.testing import CliRunner

from bootstrap.cli.main import app as bootstrap_app
from panmesh import load_model
from peer.data.dataset.card import BaseCard, ModelCard, SiteTable, card_text
from peer.data.dataset.dialect import Dialect
from peer.data.dataset.schema import Schema
from peer.storage.start import Start
from tests.privacy.devices import learned
from tests.privacy.drawn import first_plan, patients
from tests.privacy.formats import FILES
from tests.privacy.test_columns import peer
from tests.support.invited import federation


def canaries_in(content):
    return set(re.findall(rb"private[-_]\w+|canary-(?:name|nurse)", content))


def handed_on(state, suffixes):
    """Return the bytes of a state's common model in some formats, and of a start from its own."""
    files = [Path(f"common.{suffix}") for suffix in suffixes]
    for file in files:
        peer(f"peer export --common --state {state} --out {file}")
    peer(f"peer export --state {state} --out own.safetensors")
    assert canaries_in(Path("own.safetensors").read_bytes())  # so the search would find them
    shutil.rmtree("next", ignore_errors=True)
    command = "init next --start-from own.safetensors --listen 127.0.0.1:7700"
    CliRunner().invoke(bootstrap_app, command, catch_exceptions=False)
    parts = []
    for file in (*files, Path("next/start.safetensors"), Path("next/plan.toml")):
        parts.append(file.read_bytes())
        if file.suffix == ".pt2":
            with zipfile.ZipFile(file) as archive:
                parts += map(archive.read, archive.namelist())
    return b"\n".join(parts)


@pytest.mark.simulated
@pytest.mark.usefixtures("small_forests")
@pytest.mark.parametrize(
    "programs",
    [
        pytest.param([], marks=pytest.mark.ci),
        pytest.param(["pt2", "onnx"], marks=pytest.mark.release),
    ],
)
async def test_sites_with_different_files_hand_on_the_same_card(programs, tmp_path):
    tables = [patients(seed).assign(private_heading=1) for seed in range(3)]
    FILES["xlsx"](tables[0].rename(columns={"age": "private_age"}), "a.xlsx")
    tables[1].to_csv("b.csv", sep=";", decimal=",")
    FILES["sav"](tables[2].rename(columns={"diagnosis": "private_label"}), "c.sav")
    async with federation(tmp_path, first_plan(3)) as made:
        made.peer("a", data="a.xlsx#omit=private_heading&rename=private_age:age")
        made.peer("b", data="b.csv")
        made.peer("c", data="c.sav#label=private_label")
        await learned(made, "abc")
    assert canaries_in(handed_on("a", ["safetensors", *programs])) == set()
    for name in "bc":
        peer(f"peer export --common --state {name} --out {name}.safetensors")
        assert load_model(f"{name}.safetensors").card == load_model("common.safetensors").card


def test_a_start_has_nothing_of_the_sites_files_and_code():
    word = "private-word"
    base = BaseCard("public", f"/home/{word}", "0" * 32, "text")
    card = ModelCard(
        "custom", f"{word}:Net()", 0, Schema((1,), 2), (word,), base=base,
        dialect=Dialect(*[word] * len(fields(Dialect))), has_plain_split=True, lacking=(word,),
        site=SiteTable((word,)), threshold=0.3,
    )  # fmt: skip
    save_file({"weight": np.zeros(1)}, "own.safetensors", {"card": card_text(card)})
    start = Start.of(Path("own.safetensors"))
    assert canaries_in(start.content()) == set()
    assert start.card.base == replace(base, folder=None)


def test_each_field_of_a_card_is_known_to_leave_or_to_stay():
    """List a new field in SHARED if others need it, and else here."""
    from peer.data.dataset.card import SHARED, SHARED_OF_BASE

    staying = ["left_out", "has_plain_split", "lacking", "site", "threshold", "own", "code"]
    rebuilt = ["factory", "dialect", "base"]
    # A schema leaves whole, as it does between peers.
    of_schema = "shape classes class_names features colour scale text standardised encoding base"
    of_schema += " is_ragged keeps_unit"
    for kind, decided in (
        (ModelCard, [*SHARED, *staying, *rebuilt]),
        (BaseCard, [*SHARED_OF_BASE, "folder"]),
        (Schema, of_schema.split()),
    ):
        assert sorted(field.name for field in fields(kind)) == sorted(decided)
