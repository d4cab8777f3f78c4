"""What `peer export` says of a file, the common model alone, and who can read what."""

import numpy as np
import pandas as pd
import pytest
from safetensors.numpy import load_file
from typer.testing import CliRunner

from panmesh import load_model
from peer.base.files.atomic import make_private
from peer.cli.main import app
from peer.errors import UserError
from peer.storage.runs.rows import read_metrics
from tests.peer.masking.live.test_share_sums import private_plan, write
from tests.support.bootstrapped import federate
from tests.support.summed import frame, rule, summed_plan


def export(state, out, *flags):
    arguments = ["export", "--state", str(state), "--out", str(out), *flags]
    return CliRunner().invoke(app, arguments, catch_exceptions=False).stdout


@pytest.mark.ci("True")
@pytest.mark.parametrize("noise", [False, True])
def test_the_common_model_is_the_same_file_at_every_site(noise, tmp_path, monkeypatch):
    # Another test of this worker may have spent the epsilon of the same rows.
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state-home"))
    data = write(tmp_path, 3)
    plan = private_plan(data) if noise else summed_plan(share="sums")
    results = federate(plan, tmp_path, data)
    for result in results:
        said = export(result.state, own := tmp_path / "own.safetensors")
        has_rows = any("/trees/" in name or "personal-trees" in name for name in load_file(own))
        assert ("can reveal training rows" in said) >= has_rows
        assert "can reveal training rows" in said or "is not private" in said
    files = [tmp_path / f"common-{i}.safetensors" for i in range(3)]
    for result, file in zip(results, files, strict=True):
        said = export(result.state, file, "--common")
        assert ("is differentially private (epsilon 4" in said) == noise
        assert ("is not private" in said) != noise
        np.testing.assert_equal(load_file(file), load_file(files[0]))
        assert load_model(file).card == load_model(files[0]).card
    new = frame(9, 200)
    found = load_model(files[0]).predict(new.assign(a=100 * new.a + 500, e="u"))
    assert np.corrcoef(found, rule(new.to_numpy()))[0, 1] > (0.3 if noise else 0.85)
    export(results[0].state, program := tmp_path / "common.pt2", "--common")
    states = [tmp_path / "bootstrap", results[0].state]
    inside = [own for state in states for own in state.rglob("*") if own.is_file()]
    for path in (*states, *inside, *files, program):
        assert not path.stat().st_mode & 0o077, path


@pytest.mark.ci
@pytest.mark.usefixtures("small_forests")
def test_the_common_model_of_a_logarithm_answers_in_the_labels_unit(tmp_path, monkeypatch):
    monkeypatch.setattr("peer.tables.common.trees.ROUNDS", 4)  # on a line, boosting never stalls
    data = str(tmp_path / "{}.csv")
    out = tmp_path / "common.safetensors"
    for site in range(3):
        a = np.random.default_rng(site).normal(size=100)
        pd.DataFrame({"a": a, "y": np.exp(5 + 1.5 * a)}).to_csv(data.format(site), index=False)
    result, *_ = federate(summed_plan(share="sums", adaptive=True), tmp_path, data)
    assert "a typical value" in export(result.state, out, "--common")
    found = load_model(out).predict(pd.DataFrame({"a": [-1, 0, 1]}))
    np.testing.assert_allclose(found, np.exp([3.5, 5, 6.5]), rtol=0.1)


def test_two_sites_get_their_own_models_and_no_common_one(tmp_path):
    result, _ = federate(summed_plan(n=2, share="sums"), tmp_path, write(tmp_path, 2))
    assert result.scores.verdict.is_own_only
    with pytest.raises(UserError, match="there is no common model"):
        export(result.state, tmp_path / "common.safetensors", "--common")


@pytest.mark.ci
@pytest.mark.parametrize("keys", [{"method": "panm-grad"}, {"method": "fedavg"}, {"share": "sums"}])
def test_a_blend_under_dp_sgd_changes_nothing_that_leaves(keys, tmp_path):
    quick = {"data": "digits", "table": {}, "task": {}, "privacy": {"noise": 2, "repeatable": True}}
    networks = []
    for blend in (False, True):
        plan = summed_plan(**quick, **keys, final={"blend": blend})
        result, *_ = federate(plan, tmp_path / str(blend))
        said = export(result.state, tmp_path / "own.safetensors")
        assert ("noise comes from the plan's seed" in said) != blend
        said = export(result.state, out := tmp_path / "common.safetensors", "--common")
        assert "noise comes from the plan's seed" in said
        last = read_metrics(result.state)[-1]
        assert (last.verdict is not None) == blend
        networks.append((load_file(out), last.epsilon))
    np.testing.assert_equal(*networks)


def test_a_directory_with_other_uses_keeps_its_mode(tmp_path, monkeypatch):
    modes = {"state": 0o755, "here": 0o755, "scratch": 0o1777}
    for name, mode in modes.items():
        (tmp_path / name).mkdir()
        (tmp_path / name).chmod(mode)
    monkeypatch.chdir(tmp_path / "here")
    for name in modes:
        make_private(tmp_path / name)
    found = {name: (tmp_path / name).stat().st_mode & 0o7777 for name in modes}
    assert found == modes | {"state": 0o700}
