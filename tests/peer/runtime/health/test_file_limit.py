"""A program that hosts peers gets as many open files as a command does."""

import resource

from panmesh import run
from peer.runtime.health.file_limit import warn_of_few_files
from tests.peer.storage.test_crashes import PLAN, Halfway


def test_run_raises_the_limit(monkeypatch):
    asked = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 4096))
    monkeypatch.setattr(resource, "setrlimit", lambda _, limits: asked.append(limits))
    run(PLAN, make_learner=Halfway)
    assert asked == [(4096, 4096)]


def test_the_warning_counts_every_hosted_peer(monkeypatch, caplog):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 256))
    warn_of_few_files(8, hosted=8)
    assert "8 peers among 8 can need 512" in caplog.text
