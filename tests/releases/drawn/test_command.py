"""The command that compares the checkout with the last release."""

import json
import signal
import subprocess
import sys

import pytest

from tests.releases.drawn.__main__ import Findings, main
from tests.releases.drawn.choices import Choices, draw
from tests.releases.drawn.corrections import ROOT
from tests.releases.drawn.observe import MARK
from tests.releases.drawn.running import Outputs
from tests.releases.drawn.writing import files_of


def output(name, kind, seen):
    return MARK + json.dumps({"name": name, "kind": kind, "seen": seen})


def test_a_seed_gives_one_program_which_is_python():
    for seed in range(40):
        files = files_of(draw(seed))
        assert files == files_of(eval(repr(draw(seed)), {"Choices": Choices}))
        for name, text in files.items():
            if name.endswith(".py"):
                compile(text, name, "exec")


def test_show_prints_the_choices_and_the_files(capsys):
    assert main(["--show", "--seeds", "0,1"]) == 0
    shown = capsys.readouterr().out
    for seed in (0, 1):
        assert repr(draw(seed)) in shown
        assert all(text in shown for text in files_of(draw(seed)).values())


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ("--seeds 5:5", "names no seed"),
        ("--seeds many", "names no seed"),
        ("--out README.md", "give --out a folder"),
    ],
    ids=["empty range", "word", "file"],
)
def test_bad_arguments_are_refused_with_their_cause(arguments, cause, capsys, monkeypatch):
    monkeypatch.chdir(ROOT)
    with pytest.raises(SystemExit, match="2"):
        main(arguments.split())
    assert cause in capsys.readouterr().err


def test_the_report_groups_seeds_by_what_they_find():
    good, bad, none = (output("reported", "score", seen) for seen in (0.9, 0.5, None))
    refused = output("program", "exception", "TypeError: no such argument")
    findings = Findings()
    pairs = [(good, good), (good, bad), (good, none), (good, bad), (refused, "")]
    for seed, pair in enumerate(pairs):
        findings.add(seed, draw(seed), Outputs(*pair), [])
    report = "\n".join(findings.lines())
    assert "a clearly worse score in reported, with the seeds 1,3\n" in report
    assert "a None in reported, with the seeds 2\n" in report
    assert "the release fails: the seeds 4\n" in report
    assert "3 of 4 compared programs break" in report
    assert report.endswith("--show --seeds 1")


@pytest.mark.release
def test_an_interrupted_run_reports_its_findings_and_keeps_its_programs(tmp_path):
    arguments = ["--seeds", "7:1000", "--out", tmp_path]
    command = [sys.executable, "-m", "tests.releases.drawn", *arguments]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        progress = process.stdout.readline()
        process.send_signal(signal.SIGINT)
        report = process.stdout.read()
    assert progress.startswith("1/993 seed 7")
    assert "0 of 1 compared programs break" in report
    assert process.returncode == 130
    assert {"program.py", "old.txt", "new.txt"} <= {path.name for path in tmp_path.glob("7/*")}
