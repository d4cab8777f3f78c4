"""The audit keeps every byte through crashes and folding, and `peer audit` shows it."""

import csv
import json
import signal
import subprocess
import sys

import numpy as np
import pytest
from typer.testing import CliRunner

from peer.base import audit
from peer.base.audit import FILE, Audit, Entry, read_audit, record
from peer.cli.main import app
from peer.errors import NewerFormatError, StateError, UserError
from peer.network.wire.contents import contents_of, kind_of
from peer.network.wire.messages import KINDS
from peer.plan import Plan
from tests.support.summed import summed_plan


def shown(*arguments):
    return CliRunner().invoke(app, ["audit", *map(str, arguments)], catch_exceptions=False).stdout


def test_kill_9_loses_no_message(tmp_path):
    program = (
        "import os, sys, pathlib; from peer.base import audit; audit.GROWTH = 3000\n"
        "with audit.Audit(pathlib.Path(sys.argv[1])):\n"
        "    while True: audit.record('north', 'model', 7); os.write(1, b'.')"
    )
    with subprocess.Popen([sys.executable, "-c", program, tmp_path], stdout=-1) as process:
        sent = len(process.stdout.read(500))
        process.send_signal(signal.SIGKILL)
        sent += len(process.stdout.read())
    with (tmp_path / FILE).open("a") as file:
        file.write('[17, "mess')
    with Audit(tmp_path):
        record("north", "model", 7)
    entries, damaged = read_audit(tmp_path)
    assert (sum(own.bytes for own in entries) - 7 * (sent + 1), damaged) in ((0, 0), (7, 0))


def test_folding_bounds_the_file_and_changes_no_total(tmp_path, monkeypatch):
    for name, value in (("KEPT", 20), ("KEPT_DAYS", 30), ("GROWTH", 4000)):
        monkeypatch.setattr(audit, name, value)
    rng, totals = np.random.default_rng(0), {}
    with Audit(tmp_path) as log:
        for step in range(3000):
            to, kind = str(rng.choice(["a", "b"])), str(rng.choice(["presence", "model"]))
            log.add(Entry(1.7e9 + 20_000 * step, "message", to, kind, 1, step, step / 1000))
            totals[to, kind] = totals.get((to, kind), 0) + step
            assert (tmp_path / FILE).stat().st_size < 9000
    entries, _ = read_audit(tmp_path)
    assert {own.span for own in entries} == {"message", "day", "year"}
    assert {key: sum(e.bytes for e in entries if e[2:4] == key) for key in totals} == totals
    assert (sum(own.messages for own in entries), entries[-1].epsilon) == (3000, 2.999)
    assert all(own.span == "message" for own in [e for e in entries if e.kind == "model"][-20:])


def test_damaged_lines_stay_counted_when_the_file_is_written_anew(tmp_path):
    (tmp_path / FILE).write_text("{}\nspoilt\nspoilt too\ntorn")
    for _ in range(2):
        with Audit(tmp_path):
            record("north", "model", 10)
    entries, damaged = read_audit(tmp_path)
    assert (damaged, sum(own.messages for own in entries if own.kind == "damaged")) == (0, 2)
    text = CliRunner().invoke(app, ["audit", "--state", str(tmp_path)]).stdout
    assert "damaged: lines of the audit that were unreadable" in text


def test_a_message_that_did_not_leave_is_taken_back_and_a_forbidden_one_stays(tmp_path):
    with Audit(tmp_path) as log:
        record("a", "model", 5)()
        log.allowed = frozenset(contents_of(summed_plan(share="sums")))
        for kind in ("model", "sketch", "errors", "a-new-kind"):
            with pytest.raises(StateError, match="lets no message of the kind"):
                record("a", kind, 5)
    assert read_audit(tmp_path) == ([], 0)


def test_every_message_of_a_peer_has_a_kind_in_plain_words():
    explained = {*contents_of(summed_plan()), *contents_of(Plan(n=3, training={"lr": "auto"}))}
    ours = [own for own in KINDS.values() if own.__module__.startswith("peer.")]
    unexplained = {kind_of(own.model_construct()) for own in ours} - explained
    of_nodes_and_observers = "enrolled assignment shown-plan show-plan show-devices observe"
    assert unexplained == {"posted", *of_nodes_and_observers.split()}


def test_the_command_writes_text_csv_and_json(tmp_path):
    (tmp_path / "plan.toml").write_text(summed_plan(epsilon=4).to_toml())
    with Audit(tmp_path) as log:
        record("=cmd|x\x1b[2J", "presence", 100)
        log.spent = lambda: 2.5
        record("[bold]north", "masked-sum", 2_000_000)
    text = shown("--state", tmp_path)
    for words in ("[bold]north", "2.0 MB", "Epsilon spent: 2.50 of 4.", "with noise"):
        assert words in text
    assert "\x1b" not in text
    shown("--state", tmp_path, "--out", tmp_path / "a.csv")
    first, second = csv.DictReader((tmp_path / "a.csv").read_text().splitlines())
    assert (first["to"][:2], second["masked"], second["bytes"]) == ("'=", "True", "2000000")
    found = json.loads(shown("--state", tmp_path, "--json"))
    assert (found["epsilon"], found["entries"][1]["when"]) == (2.5, second["when"])
    with pytest.raises(UserError, match="holds no audit"):
        shown("--state", tmp_path / "none")


def test_the_audit_of_a_newer_release_is_left_alone(tmp_path):
    (tmp_path / FILE).write_text('{"format": 2}\n[]\n')
    with pytest.raises(NewerFormatError), Audit(tmp_path):
        record("a", "model", 5)
    assert (tmp_path / FILE).read_text() == '{"format": 2}\n[]\n'
