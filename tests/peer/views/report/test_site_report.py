"""`peer report` of real states: what it says, what it cannot say, and that names stay text."""

from __future__ import annotations

import base64
import html
import re
import shutil
import warnings
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner

import panmesh
from peer.cli.main import app
from peer.errors import UserError
from peer.storage.generations import retire_model
from peer.storage.remembered import REMEMBERED
from peer.storage.state import StateDirectory
from peer.views.report import quality
from peer.views.report.page import site_report
from tests.support.tables import clinic

COLUMN, ILL = '<i>$x^$ "ward"', "<u>ill $a_$"
CLASSES = {"table": {"label": "state", "omit": ["cost", "remark"]}}
NUMBERS = {"table": {"label": "cost", "omit": ["state", "remark"]}, "task": {"kind": "regression"}}


def table(folder: Path, rows: int = 240) -> str:
    frame = clinic(0, rows).rename(columns={"ward": COLUMN}).replace({"state": {"ill": ILL}})
    frame.to_csv(folder / "mine.csv", index=False)
    return str(folder / "mine.csv")


def learned(folder: Path, data: str, n: int = 2, **keys: Any) -> Path:
    plan = panmesh.Plan(n=n, rounds=2, method="auto", data="own", **keys)
    return Path(panmesh.run(plan, data=data, state=folder / "states")[0].state)


def text_of(page: str) -> str:
    return " ".join(html.unescape(re.sub(r"(?s)<style.*?</style>|<[^>]*>", "", page)).split())


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, str]:
    folder = tmp_path_factory.mktemp("site")
    return learned(folder, data := table(folder), **CLASSES), data


@pytest.mark.ci
def test_the_page_answers_offline_and_names_stay_text(
    site: tuple[Path, str], tmp_path: Path
) -> None:
    out = tmp_path / "report.html"
    flags = ["report", "--state", str(site[0]), "--data", site[1], "--out", str(out)]
    assert not CliRunner().invoke(app, flags, catch_exceptions=False).exit_code
    assert out.stat().st_mode & 0o777 == 0o600
    page = out.read_text()
    text = text_of(page)
    for said in ("This is the verdict after round 2", "The model is right for", "have left, in"):
        assert said in text
    assert re.search(r'</h1>\s<p class="opening">This site reached a test .* alone', page)
    assert f"relies most on {COLUMN}" in text or "relies most on age" in text
    assert "Which threshold suits" in text and "plan fits no common models" in text
    assert COLUMN in text and ILL in text and "not examined" not in text
    assert not re.search(r"<i>|<u>|<script|https?:", page)
    charts = [base64.b64decode(own).decode() for own in re.findall(r'base64,([^"]+)', page)]
    assert any("&lt;u&gt;ill $a_$" in chart for chart in charts)


@pytest.mark.ci
def test_the_page_of_a_threshold_has_that_models_answers(
    site: tuple[Path, str], tmp_path: Path
) -> None:
    state, data = site
    rows, labels = panmesh.held_out(state, data)
    usual = panmesh.load_model(state).estimator().predict(rows)
    answers = panmesh.load_model(state, threshold=0.999).estimator().predict(rows)
    assert (answers != usual).any()
    out = tmp_path / "report.html"
    flags = ["report", "--state", str(state), "--data", data, "--out", str(out)]
    with warnings.catch_warnings(record=True, action="always", category=UserWarning) as warned:
        CliRunner().invoke(app, [*flags, "--threshold", "0.999"], catch_exceptions=False)
    assert not warned
    text = text_of(out.read_text())
    right = f"{100 * np.mean(answers == labels):.1f} %"
    assert f"With the threshold 0.999, the model is right for {right}" in text
    found = answers[labels == "well"] == "well"
    assert f"rows of 'well' the model finds.{found.sum()} of {len(found)}" in text
    assert "--threshold 0.999 FILE" in text
    with pytest.raises(UserError, match="no probability"):
        site_report(state, threshold=30)


@pytest.mark.ci
def test_without_its_data_a_state_tells_what_it_can(site: tuple[Path, str], tmp_path: Path) -> None:
    state = shutil.copytree(site[0], tmp_path / "state")
    with pytest.raises(UserError, match="has none of the"):
        site_report(state, table(tmp_path, rows=50))
    (state / REMEMBERED).unlink()
    text = text_of(site_report(state))
    assert "The model was not examined" in text and "verdict after round 2" in text


@pytest.mark.ci
def test_a_changed_federation_has_the_page_of_the_last_model(
    site: tuple[Path, str], tmp_path: Path
) -> None:
    state = shutil.copytree(site[0], tmp_path / "state")
    with StateDirectory(state) as held:
        retire_model(held)
    text = text_of(site_report(state, site[1]))
    assert "its new model is not ready" in text and "The model is right for" in text


@pytest.mark.release
def test_errors_of_numbers_learned_from_sums(tmp_path: Path) -> None:
    data = table(tmp_path)
    text = text_of(site_report(learned(tmp_path, data, n=3, share="sums", **NUMBERS), data))
    assert "the model is off by" in text and "exchanges masked sums" in text
    assert "These effects are penalised" in text and "yes against no" in text
    assert COLUMN in text.partition("Column and change")[2].partition("How does this site")[0]


@pytest.mark.ci
def test_empty_rows_are_scored_and_a_subjects_rows_count_as_fewer(tmp_path: Path) -> None:
    frame = clinic(0, 200)[["age", "blood pressure", "state"]].assign(who=np.arange(200) // 4)
    frame.loc[::4, ["age", "blood pressure"]] = np.nan
    frame.to_csv(data := str(tmp_path / "mine.csv"), index=False)
    state = learned(tmp_path, data, table={"label": "state", "subject": "who"})
    rows, _ = panmesh.held_out(state, data)
    subjects = len(rows) // 4
    assert rows.isna().all(axis=1).sum() == subjects
    text = text_of(site_report(state, data))
    assert f"of {4 * subjects} test rows" in text and "Each column was shuffled" in text
    assert f"The test rows form {subjects} such groups" in text


def test_the_rarest_of_many_classes_are_one_in_the_chart() -> None:
    y = np.repeat(np.arange(12), np.arange(12) + 1)
    found = quality.of_classes(y, y, np.eye(12)[y], y, [f"c{at}" for at in range(12)])
    assert [own[0] for own in found["classes"]] == [f"c{at}" for at in range(5, 12)]
    assert (found["accuracy"], found["usual"]) == (1, "c11")


@pytest.mark.ci
def test_arrays_have_no_columns_to_compare(tmp_path: Path) -> None:
    x = np.random.default_rng(0).normal(size=(120, 3, 4)).astype(np.float32)
    np.savez(tmp_path / "mine.npz", x=x, y=(x[:, 0, 0] > 0).astype(int))
    text = text_of(site_report(learned(tmp_path, str(tmp_path / "mine.npz"))))
    assert "The model is right for" in text and "no named columns to compare" in text
