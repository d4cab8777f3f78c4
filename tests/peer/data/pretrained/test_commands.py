"""Pretrained models through the commands, with real processes."""

import csv
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from panmesh import Plan, load_model
from simulations.cli.main import app
from simulations.running.launcher import free_port
from tests.support.bases import (
    LANGUAGE,
    base_plan,
    put_into_hub_cache,
    write_photographs,
    write_texts,
)
from tests.support.invited import Terminal


@pytest.fixture
def terminal(tmp_path):
    with Terminal(tmp_path) as opened:
        yield opened


def finish(terminal, names):
    terminal.wait(lambda: all(terminal.running[name].poll() == 0 for name in names))


@pytest.mark.ci
def test_sites_of_folders_give_the_models_of_live_peers(base, terminal, tmp_path):
    sites = {"north": ("red", "green"), "south": ("red", "green", "missing")}
    for seed, (name, classes) in enumerate(sites.items()):
        write_photographs(tmp_path / name, seed, 15, classes)
    model = ["--model", base("vit")]
    told = terminal.run(
        "simulations", "sites", *sites, *model, "--methods", "auto", "--rounds", 4, "--out", "lab"
    )
    assert "pooled-linear" in told.stdout
    rows = [*csv.DictReader(Path("lab/predictions.csv").read_text().splitlines())]
    assert all(
        Path(own["row"]).parent.name == own["prediction"] for own in rows if own["method"] == "auto"
    )
    address = f"127.0.0.1:{free_port()}"
    terminal.start(
        "node", "bootstrap", "--plan", "lab/plan.toml", "--listen", address, "--state", "b"
    )
    for i, name in enumerate(sites):
        own = ["--index", i, "--state", f"s-{name}", "--data", f"images:{name}"]
        terminal.start(name, "peer", "--bootstrap", address, *own, *model)
    finish(terminal, sites)
    for name in sites:
        live, lab = load_model(f"s-{name}"), load_model(f"lab/models/auto/{name}.safetensors")
        assert live.arrays.keys() == lab.arrays.keys()
        assert all(np.array_equal(own, lab.arrays[key]) for key, own in live.arrays.items())


@pytest.mark.release
def test_invited_devices_agree_on_the_classes_of_their_texts(base, terminal, tmp_path, monkeypatch):
    put_into_hub_cache(base("bert"), tmp_path / "hub", "somebody/tiny")
    monkeypatch.setenv("HF_HUB_CACHE", str(tmp_path / "hub"))
    flags = ["--label", "topic", "--rounds", 6, "--listen", f"127.0.0.1:{free_port()}"]
    terminal.run("bootstrap", "init", "fed", "--model", "hf:somebody/tiny", *flags)
    terminal.start("node", "bootstrap", "--state", "fed")
    devices = {"north": ("fruit", "tool"), "south": ("tool", "town")}
    for seed, (name, topics) in enumerate(devices.items()):
        ticket = terminal.run("bootstrap", "invite", name).stdout.strip()
        data = write_texts(tmp_path / f"{name}.csv", seed, 60, topics)
        terminal.start(name, "peer", "--bootstrap", ticket, "--data", data, "--state", name)
    finish(terminal, devices)
    assert load_model("north").card.schema.class_names == ("fruit", "tool", "town")
    assert (
        terminal.run("peer", "predict", "--state", "north", "--text", "the fig pear").stdout
        == "fruit\n"
    )
    terminal.run("peer", "export", "--state", "north", "--out", "m.safetensors")
    terminal.run("bootstrap", "init", "next", "--start-from", "m.safetensors")
    assert Plan.load(tmp_path / "next" / "plan.toml").model == "hf:somebody/tiny"


@pytest.mark.release
@pytest.mark.usefixtures("engine_in_this_process")
def test_live_language_models_have_the_bits_of_the_laboratory(
    base, terminal, tmp_path, monkeypatch
):
    from safetensors.numpy import load_file

    Path("plan.toml").write_text(base_plan(**LANGUAGE, n=3, method="panm-loss").to_toml())
    given = ["plan.toml", "--model", base("gpt2"), "--data", write_texts(tmp_path / "a.csv")]
    told = terminal.run("simulations", "run", *given, "--backend", "processes", "--out", "live")
    assert "perplexity" in told.stdout
    # This process has the model's libraries already, and the live run has drawn the pictures.
    monkeypatch.setattr("simulations.reports.report.save_pictures", lambda *_: ([], []))
    exactly = ["run", *given, "--backend", "laboratory", "--exact", "--out", "lab"]
    told = CliRunner().invoke(app, exactly, catch_exceptions=False)
    assert told.exit_code == 0
    assert "perplexity" in told.stdout
    live, lab = (load_file(f"{out}/models/peer-002.safetensors") for out in ("live", "lab"))
    assert live.keys() == lab.keys()
    assert all(np.array_equal(own, lab[name]) for name, own in live.items())
    state = next(Path("live/processes").glob("*/model.json")).parent
    told = terminal.run("peer", "export", "--state", state, "--out", "adapter").stdout
    assert "PeftModel.from_pretrained(AutoModelForCausalLM" in told
    assert Path("adapter/adapter_model.safetensors").is_file()
