"""A study goes on with the split of its finished runs."""

import json

import numpy as np
import pytest

from peer.plan import Plan
from peer.storage.runs.summary import summarise
from simulations.running.earlier_studies import with_earlier_inputs


@pytest.mark.parametrize(
    ("times", "is_former", "added"), [(2, True, "#version=3"), (1, True, ""), (2, False, "")]
)
def test_only_copies_in_an_earlier_study_keep_the_earlier_split(times, is_former, added, tmp_path):
    x = np.tile(np.random.default_rng(0).normal(size=(60, 4)), (times, 1))
    np.savez(tmp_path / "a.npz", x=x, y=(x[:, 0] > 0).astype(int))
    summary = summarise(Plan(n=2), [], [], wall_s=0.0)
    if is_former:
        del summary["data_version"]
    (tmp_path / "summary.json").write_text(json.dumps(summary))
    (tmp_path / "plan.toml").write_text(Plan(n=2).to_toml())
    spec = f"npz:{tmp_path / 'a.npz'}"
    assert with_earlier_inputs(spec, [tmp_path], tmp_path) == spec + added
