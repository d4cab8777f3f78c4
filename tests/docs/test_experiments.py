"""The programs and commands of the pages on experiments run, and give what the pages say."""

import re
import runpy
import shutil
from pathlib import Path

import pandas as pd
import pytest

from tests.examples.running import EXAMPLES, ROOT, run_beside_examples

LABORATORY = (ROOT / "docs/research/laboratory.md").read_text(encoding="utf-8")
TOPOLOGIES = (ROOT / "docs/research/topologies.md").read_text(encoding="utf-8")
FOLDER = EXAMPLES / "experiments"


def copy_module_and_plan(folder: Path) -> None:
    for name in ("mine.py", "plan.toml"):
        shutil.copy(FOLDER / name, folder)


def commands_under(heading: str) -> str:
    """Return the commands of one section of the laboratory's page, as a script."""
    section = LABORATORY.partition(f"# {heading}\n")[2].partition("\n## ")[0]
    commands = re.findall(r"^\$ (.*)", section.replace("\\\n", ""), flags=re.M)
    assert commands, heading
    return "\n".join(commands)


def table_under(heading: str, page: str) -> dict[str, float]:
    """Return the first figure in each row of the table under a heading, by the row's title."""
    section = page.partition(f"# {heading}\n")[2]
    table = re.search(r"^\|---.*?\n\n", section, flags=re.M | re.S)[0]
    rows = re.findall(r"^\| `?(.*?)`? \| ([\d.]+)", table, flags=re.M)
    assert rows
    return {title: float(figure) for title, figure in rows}


def accuracies(folder: Path) -> pd.Series:
    """Return the mean accuracy of each method of a comparison, in percent."""
    return 100 * pd.read_csv(folder / "comparison.csv", index_col="method")["accuracy_mean"]


@pytest.mark.ci
def test_a_module_of_ones_own_is_compared(tmp_path):
    copy_module_and_plan(tmp_path)
    run_beside_examples(commands_under("The laboratory"), tmp_path)

    accuracy = accuracies(tmp_path / "runs/mine-compare")
    assert accuracy["panm-grad"] > accuracy["local"] > accuracy["fedavg"] + 20
    assert (tmp_path / "runs/mine-compare/report.tex").exists()


@pytest.mark.ci
def test_the_studies_of_topologies_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    variables = {}
    for included in re.findall(r"^--8<--\n(\S+)\n--8<--$", TOPOLOGIES, flags=re.M):
        program = (ROOT / included).read_text(encoding="utf-8")
        # The two long studies run in full below, in the tier "release".
        shortened = re.sub(r'"rounds": [45]0', '"rounds": 2', program)
        exec(shortened.replace("range(3)", "range(1)"), variables)

    assert (tmp_path / "bytes.pdf").read_bytes().startswith(b"%PDF")
    run = variables["run"]
    assert run.mixing_matrix(1).sum(axis=0) == pytest.approx([1.83, 1.08, 0.58, 0.5], abs=0.01)
    assert list(run.shares.values()) == pytest.approx([0.585, 0.146, 0.073, 0.195], abs=0.001)


@pytest.mark.release
def test_the_first_comparison_gives_its_table(tmp_path):
    run_beside_examples(commands_under("The built-in digits"), tmp_path)
    measured = accuracies(tmp_path / "runs/demo-compare").to_dict()
    assert measured == pytest.approx(table_under("The built-in digits", LABORATORY), abs=0.5)


@pytest.mark.release
def test_the_first_study_gives_its_table():
    variables = runpy.run_path(str(FOLDER / "skew.py"))
    runs = pd.DataFrame(variables["result"].summary)
    measured = 100 * runs.groupby("graph")["mean"].mean()
    shown = table_under("What a graph is worth", TOPOLOGIES)
    assert measured.to_dict() == pytest.approx(shown, abs=0.5)


@pytest.mark.release
def test_panm_and_cfl_give_the_printed_result(capsys):
    with pytest.warns(UserWarning, match="cfl uses no edge of the graph"):
        runpy.run_path(str(FOLDER / "panm_and_cfl.py"))
    printed = capsys.readouterr().out

    def accuracy_by_run(text: str) -> dict[tuple[str, str], float]:
        rows = re.findall(r"^(ring|dense) +(\S+) +([\d.]+) ", text, flags=re.M)
        return {(graph, method): float(figure) for graph, method, figure in rows}

    assert len(accuracy_by_run(printed)) == 6
    assert accuracy_by_run(printed) == pytest.approx(accuracy_by_run(TOPOLOGIES), abs=1)
    partners = re.compile(r"^.* ends with the partners \(.*\)$", flags=re.M)
    assert partners.findall(printed) == partners.findall(TOPOLOGIES)


@pytest.mark.release
def test_an_edited_module_is_refused(tmp_path):
    module = (FOLDER / "mine.py").read_text(encoding="utf-8")
    comparison = commands_under("The laboratory").splitlines()[0]
    copy_module_and_plan(tmp_path)
    run_beside_examples(comparison, tmp_path)

    (tmp_path / "mine.py").write_text(module.replace("nn.ReLU()", "nn.Sigmoid()"))
    assert "differs in model" in run_beside_examples(f"! {comparison}", tmp_path)


@pytest.mark.release
def test_a_setting_is_varied(tmp_path):
    run_beside_examples(commands_under("Vary a setting"), tmp_path)
    lines = pd.read_csv(tmp_path / "runs/demo-compare/comparison.csv")
    assert list(lines["method"]).count("panm-grad") == 2
    assert (lines["score_over_samples"] != lines["accuracy_mean"]).all()


@pytest.mark.release
def test_single_runs_write_a_report_and_models(tmp_path):
    run_beside_examples(commands_under("One run"), tmp_path)
    for name in ("simulated", "real"):
        assert (tmp_path / "runs" / name / "report.html").exists()
        assert len(list((tmp_path / "runs" / name).glob("models/*.safetensors"))) == 8


@pytest.mark.release
def test_churn_and_attackers_do_the_harm_that_the_page_says(tmp_path):
    shutil.copy(FOLDER / "network.toml", tmp_path)
    for heading in ("Slow links and failures", "Attackers"):
        run_beside_examples(commands_under(heading), tmp_path)

    calm, churned = pd.read_csv(tmp_path / "runs/scenario-sweep/sweep.csv")["accuracy_mean"]
    assert calm > churned
    cells = pd.read_csv(tmp_path / "runs/demo-attacks/attacks.csv")
    attacked = cells[cells["attack"] != "none"].set_index(["method", "defence"])["accuracy_mean"]
    assert list(attacked["fedavg"]) == pytest.approx([0.74, 0.78], abs=0.02)
    assert list(attacked["panm-grad"]) == pytest.approx([0.9, 0.9], abs=0.02)
