"""Hostile names stay text in what the commands and the Python calls really write."""

import csv
import json
import re
from xml.etree import ElementTree

import networkx as nx
import pandas as pd
import pytest
from typer.testing import CliRunner

import panmesh
from peer.metrics.rows import MetricRow, TopologyRow
from peer.storage.runs.writer import RunWriter
from peer.views.tracking.exports import write_table
from simulations.cli.main import app
from simulations.reports.tables import make_console, terminal_table, write_rows
from tests.support.site_runs import site_plan, site_run

FORMULA = "=1+1"
HOSTILE = "[/red] $x^$ <i>\x1b[2J\u202e"
SHOWN = "[/red] $x^$ <i>?[2J?"
CONTROL = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202e]")
pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")]


def rows_of(file):
    return [*csv.reader(file.read_text("utf-8").splitlines())]


def labels_of(file):
    return "\n".join(ElementTree.parse(file).getroot().itertext())


def check_outputs(folder):
    """Check every table, drawing and page, and return their suffixes."""
    files = [file for file in folder.rglob("*") if file.suffix in (".csv", ".svg", ".html", ".tex")]
    for file in files:
        text = file.read_text("utf-8")
        assert not CONTROL.search(text), file
        if file.suffix == ".csv":
            assert not any(cell.startswith("=") for row in rows_of(file) for cell in row), file
        else:
            assert "<i>?" not in text, file
    return {file.suffix for file in files}


@pytest.mark.release
def test_graphs_and_nodes(tmp_path):
    nodes = [FORMULA, HOSTILE, -1, "Köln"]
    graphs = {FORMULA: nx.cycle_graph(nodes), HOSTILE + "\nforged": nx.path_graph(nodes)}
    result = panmesh.simulate_topology(graphs, {"rounds": 1}, out=tmp_path)
    assert check_outputs(tmp_path) == {".csv", ".svg"}
    assert {"'=1+1", "-1", "Köln"} < {row[4] for row in rows_of(tmp_path / "rows.csv")}
    assert labels_of(tmp_path / "graphs.svg").count(SHOWN) == 3
    assert str(result).splitlines()[2].startswith(f"{SHOWN}?forged  ")
    assert "&lt;i&gt;?[2J" in result._repr_html_()
    assert [line["graph"] for line in result.summary] == [*graphs]
    assert {row["node"] for row in result.rows} == set(nodes)


def test_sites_classes_and_columns(tmp_path):
    frame = pd.DataFrame({HOSTILE: [i % 2 + i % 7 / 5 for i in range(120)], "b": [0, 1, 5] * 40})
    frame["y"] = [FORMULA, HOSTILE] * 60
    frame["site"] = [FORMULA] * 60 + [HOSTILE] * 60
    result = panmesh.simulate_sites(frame, "y", "site", methods="fedavg", rounds=1, out=tmp_path)
    assert {".csv", ".html"} <= check_outputs(tmp_path)
    assert SHOWN in str(result)
    assert not CONTROL.search(f"{result}{result._repr_html_()}{result.models[HOSTILE]!r}")
    assert set(result.models) == {FORMULA, HOSTILE}


def test_the_claim_of_a_scenario_and_the_nodes_of_its_file(tmp_path):
    (tmp_path / "g").write_text('a\x1b[2J,"$x^$"\n', "utf-8")
    topology = '[topology]\nkind = "edges"\nfile = "g"'
    (tmp_path / "s.toml").write_text(f"claim = {json.dumps(HOSTILE)}\n[plan]\nn = 2\n{topology}")
    arguments = ["show", str(tmp_path / "s.toml"), "--out", str(tmp_path / "picture")]
    done = CliRunner().invoke(app, arguments, catch_exceptions=False, color=True)
    assert SHOWN in done.output and not CONTROL.search(done.output)
    assert "$x^$" in done.output
    assert check_outputs(tmp_path) == {".svg"}


def test_the_report_of_a_run_with_hostile_sites(tmp_path):
    from simulations.reports.report import write_report

    plan = site_plan([FORMULA, HOSTILE, "c"])
    write_report(site_run(tmp_path / "run", plan))
    assert check_outputs(tmp_path) == {".csv", ".svg", ".html", ".tex"}


def test_the_methods_and_settings_of_a_study(tmp_path, capsys):
    labels = {HOSTILE: FORMULA, "method": HOSTILE}
    make_console().print(terminal_table([labels], [{"score": "-1"}], "score"))
    assert capsys.readouterr().out.count(SHOWN) == 2
    write_rows([labels], tmp_path / "table.csv")
    assert check_outputs(tmp_path) == {".csv"}


def test_the_metrics_of_an_exported_run(tmp_path):
    with RunWriter(tmp_path / "run", site_plan()) as writer:
        row = MetricRow(t=1, index=0, metrics={FORMULA: -1.5, HOSTILE: 2.0})
        writer.append(row, TopologyRow(t=1, index=0, neighbours=[], bag=[]))
    write_table([tmp_path / "run"], tmp_path / "table.csv", "csv")
    assert check_outputs(tmp_path) == {".csv"}
    assert "-1.5" in rows_of(tmp_path / "table.csv")[1]


@pytest.mark.parametrize("key", ["name", "method"])
def test_the_name_and_the_method_of_a_plan_are_refused(key):
    with pytest.raises(panmesh.UserError) as refusal:
        panmesh.simulate_topology(nx.cycle_graph(3), {key: HOSTILE})
    assert key in str(refusal.value) and not CONTROL.search(str(refusal.value))
