"""The scripts that repeat the figures of results.md work, on data that need no download."""

import hashlib
import importlib
import random
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[2] / "docs" / "research" / "repeat"

pytestmark = pytest.mark.long


@pytest.fixture
def script(monkeypatch):
    monkeypatch.syspath_prepend(SCRIPTS)  # as when a script is run
    return importlib.import_module


def test_devices_learn_from_a_copy_of_the_source(script, tmp_path, monkeypatch, capsys):
    devices = script("real_devices")
    monkeypatch.setattr(script("device_baselines"), "ROUNDS", 1)
    for line, (method, plan) in devices.RUNS.items():
        monkeypatch.setitem(devices.RUNS, line, (method, plan | {"rounds": 2}))
    # Every seventh role is a site, so fifteen make three.
    words = random.Random(0).choices(["king", "queen", "horse", "crown"], k=1100)
    plays = [f"ROLE {number}:\n{' '.join(words[10 * number :])}" for number in range(15)]
    source = tmp_path / "char-rnn" / "data" / "tinyshakespeare"
    source.mkdir(parents=True)
    (source / "input.txt").write_text("\n\n".join(plays))

    flags = ["--data", "roles", "--lines", "no-matching", "baselines", "--seeds", "0"]
    devices.main([*flags, "--downloads", str(tmp_path)])

    table = capsys.readouterr().out.partition("\n\n")[2].splitlines()[1:]
    errors = dict(line.rsplit(maxsplit=1) for line in table)
    assert len(errors) == 7
    # The first letter of a word cannot be known, which costs 13 %. A constant answer costs 83 %.
    assert all(10 < float(error) < 40 for error in errors.values()), errors


def test_the_tables_are_those_that_were_measured(script):
    tables = script("real_tables")
    digest = hashlib.sha256()
    for name in ("OJ", "ames", "mlc_churn-columns", "hotel_rates-partly", "Milk"):
        rows, _ = tables.prepared(name)
        digest.update(rows.to_csv(index=False, lineterminator="\n").encode())
    assert digest.hexdigest()[:16] == "a35cad9d4a3780f1"


def test_a_table_is_compared_with_its_baselines(script, monkeypatch):
    monkeypatch.setattr(script("table_data"), "MOST_SITES", 3)
    figures = script("real_tables").measure("OJ", share=None)
    assert figures == pytest.approx({"alone": 1, "pooled": 1}, abs=0.1)
