"""A state's plan is read while its peer replaces it."""

import pytest

from peer.errors import UserError
from peer.plan import Plan
from peer.storage.generations import stored_plan


def test_a_plan_that_appears_just_after_a_look_is_read(tmp_path, monkeypatch):
    load = Plan.load

    def load_and_write(path):
        try:
            return load(path)
        finally:
            path.write_text(Plan(n=3).to_toml())

    assert stored_plan(tmp_path) is None
    monkeypatch.setattr(Plan, "load", load_and_write)
    assert stored_plan(tmp_path).n == 3


def test_a_damaged_plan_is_refused(tmp_path):
    (tmp_path / "plan.toml").write_text("n = ")
    with pytest.raises(UserError):
        stored_plan(tmp_path)
