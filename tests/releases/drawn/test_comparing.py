"""The comparison notices each kind of difference, and a correction excuses only its own."""

import json
from dataclasses import dataclass

import numpy as np
import pytest

from tests.releases.drawn import observe
from tests.releases.drawn.choices import Choices
from tests.releases.drawn.comparing import (
    EXCEPTION,
    FILES,
    MISSING,
    NONE,
    SCORE,
    TYPE,
    VALUE,
    differences_between,
)
from tests.releases.drawn.corrections import CORRECTIONS, ROOT, Correction, breaks_in, last_release
from tests.releases.drawn.running import Outputs

LOWER_SCORE = Correction(
    changelog="",
    kind=SCORE,
    place="reported",
    concerns=lambda choices: choices.code == "step",
    warning="half the passes",
)


@dataclass
class Row:
    score: object


@pytest.fixture
def printed(capsys):
    """Return what gives the output of one observation."""

    def output(how, seen, name="x"):
        how(name, seen if callable(seen) else lambda: seen)
        return capsys.readouterr().out

    return output


def found(old_output, new_output):
    return [difference[:2] for difference in differences_between(old_output, new_output)]


CHANGES = {
    "exception": (observe.value, 1, lambda: 1 / 0, EXCEPTION, "x"),
    "text for a number": (observe.value, {"a": 0.5}, {"a": "0.5"}, TYPE, "x['a']"),
    "fraction for a count": (observe.value, [1], [1.0], TYPE, "x[*]"),
    "dict for a list": (observe.value, [1], {"a": 1}, TYPE, "x"),
    "other dtype": (observe.value, np.zeros(2, "f4"), np.zeros(2, "f8"), TYPE, "x"),
    "other shape": (observe.value, np.zeros(2), np.zeros((2, 1)), TYPE, "x"),
    "one None among numbers": (observe.value, [0.5, 0.5], [0.5, None], NONE, "x[*]"),
    "nothing but None": (observe.value, [0.5, None], [None, None], NONE, "x[*]"),
    "None for a dict": (observe.value, {"a": {"b": 1}}, {"a": None}, NONE, "x['a']"),
    "None in an attribute": (observe.value, Row(0.5), Row(None), NONE, "x.score"),
    "None for a score": (observe.score, [0.5, 0.5], [0.5, None], NONE, "x"),
    "lost key": (observe.value, [{"a": 1, "b": 2}], [{"a": 1}], MISSING, "x[*]['b']"),
    "empty list": (observe.value, [["north"]], [], MISSING, "x[*]"),
    "other order": (observe.exactly, ["a", "b"], ["b", "a"], VALUE, "x"),
    "further file": (observe.files, ["a"], ["a", "b"], FILES, "x"),
    "lost file": (observe.files, ["a", "b"], ["a"], FILES, "x"),
    "lower score": (observe.score, [0.7, 0.7], [0.7, 0.55], SCORE, "x"),
    "score that is no number": (observe.score, [0.7], [float("nan")], SCORE, "x"),
}
HARMLESS = {
    "other numbers": (observe.value, {"a": [0.5]}, {"a": [np.float32(0.1), 0]}),
    "new key": (observe.value, {"a": 1}, {"a": 1, "b": None}),
    "number for None": (observe.value, [None], [0.5]),
    "other parts of a blend": (observe.value, {"parts": {"a": 1.0}}, {"parts": {"b": 1.0}}),
    "exception that has gone": (observe.value, lambda: 1 / 0, 1),
    "score within luck": (observe.score, [0.7], [0.66]),
    "better score": (observe.score, [0.5], [0.9]),
    "same files": (observe.files, ["a"], ["a"]),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_is_noticed_once(change, printed):
    how, old, new, kind, place = CHANGES[change]
    assert found(printed(how, old), printed(how, new)) == [(kind, place)]


@pytest.mark.parametrize("change", HARMLESS)
def test_a_harmless_change_is_no_difference(change, printed):
    how, old, new = HARMLESS[change]
    assert found(printed(how, old), printed(how, new)) == []


def test_a_program_that_ends_early_is_noticed(printed):
    old = printed(observe.value, 1)
    assert found(old, printed(observe.value, lambda: 1 / 0, "program")) == [(EXCEPTION, "program")]
    assert found(old, "") == [(MISSING, "x")]


def test_results_may_gain_files_but_lose_no_file_key_or_column(tmp_path, monkeypatch, capsys):
    def results(release, files):
        for name, text in files.items():
            path = tmp_path / release / "out" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        monkeypatch.chdir(tmp_path / release)
        observe.results("out")
        return capsys.readouterr().out

    summary = {"virtual_s": 1.5, "mean": 0.5}
    old = {"a.csv": "x,y", "b.html": "", "run-0123456789ab/c.json": json.dumps(summary)}
    new = {"a.csv": "x,z", "d.html": "", "run-ba9876543210/c.json": '{"mean": 0.4}'}
    assert found(results("old", old), results("new", new)) == [
        (MISSING, "out['a.csv']['y']"),
        (MISSING, "out['b.html']"),
        (MISSING, "out['run-*/c.json']['virtual_s']"),
    ]


def test_a_correction_excuses_only_its_own(printed):
    def is_excused(name="reported", score=0.5, code="step", warning="half the passes"):
        old = printed(observe.score, [0.9], name)
        new = printed(observe.score, [score], name) + warning
        return not breaks_in(Outputs(old, new), Choices(code, "run", "auto"), [LOWER_SCORE])

    assert is_excused()
    assert not is_excused(score=None)
    assert not is_excused(name="reported too")
    assert not is_excused(code="module")
    assert not is_excused(warning="")


@pytest.mark.ci
def test_a_file_may_lose_only_a_key_that_the_manual_lacks(printed):
    old = printed(observe.value, {"summary.json": {"virtual_s": 1.5, "in_no_manual": 1}}, "out")
    new = printed(observe.value, {"summary.json": {}}, "out")
    breaks = breaks_in(Outputs(old, new), Choices("step", "run", "auto"), [])
    assert [difference.place for difference in breaks] == ["out['summary.json']['virtual_s']"]


def test_the_changelog_announces_each_correction_after_the_last_release():
    changelog = " ".join((ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split())
    unreleased, heading, _ = changelog.partition(f", commit {last_release()}")
    assert heading
    assert [fix for fix in CORRECTIONS if fix.changelog not in unreleased] == []
