"""Each example runs by its one command.

That of the containers is in tests/docker, and that of the fleet in tests/test_rooms.py.
"""

import json
import re

import pytest

from tests.examples.running import groups_in, run_example

pytestmark = pytest.mark.timeout(600)


@pytest.mark.ci
def test_the_simulation_gains_and_finds_the_groups_without_a_warning(tmp_path):
    printed = run_example("a simulation", tmp_path)
    assert "Verdict of the federation: gain" in printed
    assert groups_in(printed) == [["east", "north"], ["south", "west"]]
    assert float(re.search(r"^fedavg +([\d.]+)", printed, flags=re.M)[1]) < 50
    assert "Warning" not in printed


@pytest.mark.ci
def test_matching_pays_only_on_the_graph_that_has_like_peers(tmp_path):
    printed = run_example("a topology study", tmp_path)
    rows = re.findall(r"^(ring|complete) +(\S+) +([\d.]+) ", printed, flags=re.M)
    accuracies = {(graph, method): float(accuracy) for graph, method, accuracy in rows}
    assert accuracies.pop(("complete", "panm-grad")) > 70
    assert len(accuracies) == 3
    assert max(accuracies.values()) < 50


@pytest.mark.ci
def test_only_gradient_tracking_reaches_the_optimum_without_a_warning(tmp_path):
    printed = run_example("your own algorithm", tmp_path)
    errors = {
        name: float(error) for name, error in re.findall(r"^ring +(\S+) +(\S+)", printed, re.M)
    }
    assert errors.pop("gradient-tracking") < 1e-5
    assert len(errors) == 3
    assert min(errors.values()) > 0.1
    assert "Warning" not in printed


@pytest.mark.ci
def test_the_flower_app_learns(tmp_path):
    run_example("a Flower app", tmp_path)
    (summary,) = tmp_path.glob("runs/*/summary.json")
    assert json.loads(summary.read_bytes())["score_mean"] > 0.8


@pytest.mark.ci
def test_dice_decides_the_segmentation_without_a_warning(tmp_path):
    printed = run_example("your own metric", tmp_path)
    means = re.search(r"mean dice of ([\d.]+\d), against ([\d.]+\d) alone", printed)
    federated, alone = map(float, means.groups())
    assert federated > max(0.7, alone + 0.03)
    assert "Warning" not in printed


@pytest.mark.ci
def test_a_trainer_of_transformers_learns_without_a_warning_or_a_file(tmp_path, monkeypatch):
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    monkeypatch.setenv("HF_HUB_DISABLE_TELEMETRY", "1")
    printed = run_example("a Trainer of transformers", tmp_path)
    assert float(re.search(r"^fedavg +([\d.]+)", printed, flags=re.M)[1]) > 80
    assert "Warning" not in printed
    assert not any(path.is_file() for path in (tmp_path / "runs").rglob("*"))


@pytest.mark.release
@pytest.mark.timeout(1200)
@pytest.mark.usefixtures("model_hub")
def test_the_lora_of_three_devices_writes_their_way_under_peft_alone(tmp_path):
    printed = run_example("a LoRA", tmp_path)
    assert "3 of 3 peers have finished 4 rounds" in printed
    assert "The engine is broken. Action: replace the" in printed
    (adapter,) = tmp_path.glob("runs/lora-*/result/adapter_model.safetensors")
    assert adapter.stat().st_size < 1_000_000
