"""With peer/tables and peer/masking deleted from a copy, all that has no table still runs."""

import json
import shutil

import pytest

from tests.examples.running import ROOT, groups_in, run_beside_examples, run_example

pytestmark = [pytest.mark.timeout(600), pytest.mark.cold("the commands must import the copy")]

# An editable install would else find the missing folders in the checkout.
WITHOUT_CHECKOUT = """\
import sys

sys.meta_path[:] = [finder for finder in sys.meta_path if "__editable__" not in finder.__module__]
"""


@pytest.fixture(scope="module")
def product(tmp_path_factory):
    copy = tmp_path_factory.mktemp("product")
    for package in ("peer", "bootstrap", "simulations"):
        shutil.copytree(ROOT / package, copy / package)
    shutil.copy(ROOT / "panmesh.py", copy)
    for room in ("tables", "masking"):
        shutil.rmtree(copy / "peer" / room)
    (copy / "sitecustomize.py").write_text(WITHOUT_CHECKOUT, encoding="utf-8")
    return copy


def summary_in(folder):
    (summary,) = folder.glob("runs/*/summary.json")
    return json.loads(summary.read_bytes())


@pytest.mark.ci
@pytest.mark.parametrize("room", ["tables", "masking"])
def test_the_copy_cannot_import_the_room(product, tmp_path, room):
    printed = run_beside_examples(f"! python -c 'import peer.{room}'", tmp_path, product)
    assert f"No module named 'peer.{room}'" in printed


@pytest.mark.ci
def test_the_demo_finds_its_groups_and_writes_its_report(product, tmp_path):
    run_beside_examples("simulate demo --out runs/demo --no-open", tmp_path, product)
    assert summary_in(tmp_path)["precision"] > 0.9
    assert (tmp_path / "runs/demo/report.html").is_file()


@pytest.mark.ci
def test_the_fleet_finds_its_groups_and_a_device_exports_its_model(product, tmp_path):
    printed = run_example("a fleet", tmp_path, product)
    assert "4 of 4 peers have finished 15 rounds" in printed
    assert "Verdict of the federation" in printed
    assert groups_in(printed) == [["east", "north"], ["south", "west"]]
    assert "No module named" not in printed
    export = "cd runs/fleet-*; peer export --state north --out north.safetensors"
    run_beside_examples(export, tmp_path, product)
    assert [*tmp_path.glob("runs/fleet-*/north.safetensors")]


@pytest.mark.release
def test_a_flower_app_learns(product, tmp_path):
    run_example("a Flower app", tmp_path, product)
    assert summary_in(tmp_path)["score_mean"] > 0.8


@pytest.mark.release
def test_cfl_splits_its_peers(product, tmp_path):
    command = "simulate run demo --method cfl --backend processes --out runs/cfl"
    run_beside_examples(command, tmp_path, product)
    summary = summary_in(tmp_path)
    assert summary["finished"] == summary["n"]
    assert summary["clusters_found"] == 2


@pytest.mark.release
def test_the_simulation_of_a_module_gives_its_verdict(product, tmp_path):
    assert "Verdict of the federation: gain" in run_example("a simulation", tmp_path, product)
