"""The generated pages of limits and formats say what the product enforces and writes."""

from __future__ import annotations

import csv
import json
import re
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import networkx as nx
import numpy as np
import pandas as pd
import pytest

import panmesh
from bootstrap.registry.results import RESULTS, Results
from peer.metrics.found_groups import FoundGroups
from peer.metrics.groups import Grouping
from simulations.experiments import sweep
from simulations.reports.tables import write_csv
from simulations.running.study import Line

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def generator():
    names = ("device_records", "fields", "formats", "limits", "markup", "run_records")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(ROOT / "docs" / "reference")  # as when generate.py is run
        return SimpleNamespace(**{name: import_module(f"generator.{name}") for name in names})


def read_json(path):
    return json.loads(path.read_text(encoding="utf-8"))


def columns_of(path):
    with path.open(encoding="utf-8", newline="") as file:
        return next(csv.reader(file))


def assert_describes(record, written_keys, *, rare=""):
    """Assert that a record knows every written key, and that its others are the `rare` ones."""
    assert {*written_keys} <= record.documented_keys | {*record.unlisted.split()}
    assert record.documented_keys - {*written_keys} <= {*rare.split()}


def test_the_files_of_simulate_sites_are_as_described(generator, tmp_path):
    devices, runs = generator.device_records, generator.run_records
    inputs, noise = np.random.default_rng(0).normal(size=(2, 160))
    rows = pd.DataFrame({"x": inputs, "y": np.where(inputs + noise > 0, "ill", "well")})
    sites = {"north": rows[::2], "south": rows[1::2]}
    panmesh.simulate_sites(sites, label="y", methods="fedavg", rounds=1, out=tmp_path)

    verdicts = read_json(tmp_path / "verdicts.json")
    assert_describes(runs.sites_verdicts(), verdicts)
    method = verdicts["methods"]["fedavg"]
    rare_counts = "kept_model step_fails by_evaluate without_interval unmeasured optimistic"
    rare_counts += " networks"  # only a module of the user has them
    assert_describes(devices.verdict_counts(), method["verdicts"], rare=f"{rare_counts} from_sums")
    verdict = method["sites"][0]
    del verdict["site"], verdict["pooled_error"]
    rare_marks = "measured_by augmented shared flaw by_app network"
    assert_describes(devices.site_verdict(), verdict, rare=rare_marks)
    assert_describes(runs.sites_groups(), read_json(tmp_path / "groups.json"))
    assert_describes(runs.sites_prediction(), columns_of(tmp_path / "predictions.csv"))
    score_columns = columns_of(tmp_path / "scores.csv")
    assert_describes(runs.sites_score(), score_columns[: score_columns.index("accuracy")])
    assert {*read_json(tmp_path / "sites.json")["sites"][0]} == {"index", "name", "file"}


def test_the_files_and_the_status_of_peers_are_as_described(generator, tmp_path, capsys):
    from peer.cli.main import app

    devices = generator.device_records
    panmesh.run(panmesh.Plan(n=2, rounds=1, data="digits"), state=tmp_path)
    capsys.readouterr()
    app(["status", "--state", str(tmp_path), "--json"], standalone_mode=False)

    status = json.loads(capsys.readouterr().out)
    assert_describes(devices.status(), status, rare="verdicts overall grouping learn_together")
    assert_describes(devices.peer_status(), status["peers"][0], rare="verdict")
    card = read_json(tmp_path / "replica-0" / "model.json")
    assert_describes(devices.model_card(), card, rare="buffers calling threshold")
    assert_describes(devices.schema(), card["schema"])


def test_the_summary_of_a_scenario_and_a_sweep_are_as_described(generator, tmp_path):
    result = panmesh.simulate_topology(nx.cycle_graph(3), {"rounds": 1, "method": "dpsgd"})
    summary = result.runs[0].summary
    rare_keys = (
        "metrics verdicts by_app flower real_s overrun_s accuracy_honest_mean accuracy_honest_worst"
    )
    assert_describes(generator.run_records.summary(), summary, rare=rare_keys)
    assert {"messages_lost", "rounds_diverged"} <= {*result.summary[0]}

    run = SimpleNamespace(labels={}, folder=tmp_path)
    table = sweep.write_csv([(run, summary)], tmp_path / "sweep.csv")
    rare_columns = "metric score_mean score_worst by_app below_local remark"
    assert_describes(generator.run_records.sweep_row(), columns_of(table), rare=rare_columns)


@pytest.mark.quick
def test_comparisons_results_and_groups_are_as_described(generator, tmp_path):
    devices = generator.device_records
    line = Line({}, "local", 1, *[0.0] * 9, runs=())
    table = write_csv([line], tmp_path / "comparison.csv")
    rare = "metric score_mean score_sd score_worst by_app remark"
    assert_describes(generator.run_records.comparison_row(), columns_of(table), rare=rare)

    Results(panmesh.Plan(n=2), patience=1, now=0).save(tmp_path)
    rare = "metric direction score_mean score_worst"
    assert_describes(devices.node_results(), read_json(tmp_path / RESULTS), rare=rare)
    assert_describes(devices.grouping(), FoundGroups(Grouping(answer="alike", z=0)).to_json())


def test_even_the_rare_keys_are_names_in_the_product(generator):
    words = set()
    for package in ("peer", "bootstrap", "simulations"):
        for file in (ROOT / package).rglob("*.py"):
            words.update(re.findall(r"\w+", file.read_text(encoding="utf-8")))
    composed_keys = {"accuracy_honest_mean", "accuracy_honest_worst", "too_few_rows"}
    for parts in generator.formats.sections().values():
        for part in parts:
            if isinstance(part, generator.fields.Record):
                assert part.documented_keys - composed_keys <= words


@dataclass
class Reading:
    told: int
    """A number."""
    untold: int


@pytest.mark.quick
def test_a_field_without_a_description_fails(generator):
    with pytest.raises(generator.markup.IncompleteError, match=r"Reading\.untold"):
        generator.fields.record_of(Reading, "")
    record = generator.fields.record_of(Reading, "", unlisted="untold")
    assert record.meanings == {"told": "a number"}


@pytest.mark.quick
def test_a_limit_follows_its_constant(generator, monkeypatch):
    limit = generator.limits.Limit("peer.network.wire.fields:MAX_PLAN", "bytes", "")
    for size, words in ((48 * 1024, "48 KiB"), (250_000_000, "250 MB"), (1025, "1,025 bytes")):
        monkeypatch.setattr("peer.network.wire.fields.MAX_PLAN", size)
        assert generator.limits.amount(limit) == words
