"""`simulate paper` names its departures from the papers, and can run without those of the rules."""

from __future__ import annotations

import html
from pathlib import Path

import pytest
from typer.testing import CliRunner

from peer.plan import CflPlan, Plan
from peer.storage.run_directory import read_plan
from simulations.cli.main import app
from simulations.experiments.paper.departures import (
    by_paper_rules,
    other_departures,
    rule_departures,
)
from simulations.experiments.paper.headlines import HEADLINES
from simulations.experiments.paper.run import _study
from simulations.experiments.paper.tables import TABLES
from simulations.running.maker import ComputeOptions


def plans_of(name: str, *overrides: str, rules: bool = False, full: bool = False) -> list[Plan]:
    study = _study(TABLES[name], full=full, seeds=[0], overrides=overrides)
    return [cell.plan for cell in (by_paper_rules(study) if rules else study).cells]


def remaining(name: str, *overrides: str) -> str:
    plans = plans_of(name, *overrides, rules=True)
    return " ".join(other_departures(plans, TABLES[name].setup, ComputeOptions()))


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("iv", ["evidence = sketch", "fade = 0.1", "naem = guarded", "100 of 300"]),
        ("iii", ["evidence = sketch", "fade = 0.1", "100 of 300"]),
        ("cosines", ["evidence = sketch", "naem = guarded"]),
        ("train-size", ["evidence", "fade", "naem", "100 of 200 or 400"]),
        ("cfl", ["rule = contrast"]),
    ],
)
def test_a_table_names_the_departures_of_its_own_runs(name: str, parts: list[str]) -> None:
    for part, sentence in zip(parts, rule_departures(plans_of(name)), strict=True):
        assert part in sentence


@pytest.mark.parametrize("full", [False, True])
@pytest.mark.parametrize("name", [name for name in TABLES if name not in HEADLINES])
def test_the_papers_rules_change_just_the_runs_that_depart(name: str, full: bool) -> None:
    ruled = plans_of(name, rules=True, full=full)
    assert rule_departures(ruled) == []
    for before, after in zip(plans_of(name, full=full), ruled, strict=True):
        if rule_departures([before]):
            assert before.digest != after.digest
        elif before.method not in ("pens", "panm-loss"):
            assert before.digest == after.digest


def test_a_key_that_the_user_sets_wins_and_is_named() -> None:
    (sentence,) = rule_departures(plans_of("iv", "matching.fade=0.3", rules=True))
    assert "matching.fade = 0.3" in sentence
    assert "defence.rule = median" in remaining("iv", "defence.rule=median")


def test_size_data_and_open_points_remain() -> None:
    for absent in ("n is", "The data", "Beyond"):
        assert absent not in remaining("iv")
    assert "n is" not in remaining("peers")
    assert "n is 40; the paper has 100." in remaining("iv", "n=40")
    assert "The data are fashion-mnist;" in remaining("v")
    assert "estimates gamma" in remaining("cfl")
    assert "estimates gamma" not in remaining("cfl", "cfl.gamma=0.5")
    assert "neither paper" in remaining("rivals")


def test_the_default_rule_has_none_of_the_thresholds_of_the_papers_plan() -> None:
    _, by_paper, by_default = plans_of("cfl-cifar")
    assert (by_paper.cfl.rule, by_default.cfl) == ("paper", CflPlan())
    _, by_paper = plans_of("cfl-cifar", "cfl.eps1=0.1")
    assert (by_paper.cfl.rule, by_paper.cfl.eps1) == ("paper", 0.1)


def test_the_draw_of_nsmc_and_the_thresholds_of_contrast_are_named() -> None:
    assert "outside the last neighbours" in remaining("iv")
    assert "outside the last neighbours" not in remaining("cfl")
    for departure in ("inherit the largest norm", "at least 0.4 of the largest member's norm"):
        assert departure in remaining("cfl", "cfl.rule=contrast")
        assert departure not in remaining("cfl")
    assert "at least 0.4" not in remaining("cfl", "cfl.rule=contrast", "cfl.eps1=0.6")


@pytest.mark.parametrize("rules", [False, True])
def test_terminal_and_page_tell_of_the_plan_that_ran(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rules: bool
) -> None:
    # Single learners start sooner than an engine's workers.
    in_process = ComputeOptions(reference=True)
    monkeypatch.setattr("simulations.running.maker.ComputeOptions", lambda **_: in_process)
    flags = ["paper", "cfl", "--only", "none", "--only", "20", "--out", str(tmp_path)]
    for change in ("rounds=1", "data=digits", "partition.train_per_peer=10"):
        flags += ["--set", change]
    result = CliRunner().invoke(app, flags + ["--paper-rules"] * rules)
    assert result.exit_code == 0, result.output
    (run,) = (tmp_path / "cells").iterdir()
    assert read_plan(run).cfl.rule == ("paper" if rules else "contrast")
    page = html.unescape((tmp_path / "part" / "table.html").read_text("utf-8"))
    for text in (result.output, page):
        assert "1.000" in text
        assert "The data are digits; the paper has mnist and cifar10." in text
        assert ("cfl.rule = contrast" in text) != rules
        assert ("--paper-rules" in text) != rules
