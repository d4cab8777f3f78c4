"""An app's folder, its run config and its node config."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from peer.base.flower_app import FlowerApp, config_of, config_pairs
from peer.errors import UserError
from peer.plan import Plan
from peer.settings import PeerSettings
from tests.flower.apps import PROJECT, write_app


@pytest.mark.parametrize(
    ("written", "values"),
    [
        ("a=1 b=0.5 c=true", {"a": 1, "b": 0.5, "c": True}),
        ("name='a b' path=\"x=y, z\"", {"name": "a b", "path": "x=y, z"}),
        (["a.b = 1e-3", "data-path=/x/y.toml"], {"a.b": 0.001, "data-path": "/x/y.toml"}),
        (["a=1", "a=2"], {"a": 2}),
        ({"a": {"b": np.float64(0.5)}}, {"a.b": 0.5}),
    ],
)
def test_a_config_is_read_in_flower_s_forms(written, values):
    assert config_of(config_pairs(written, "run_config")) == values


@settings(derandomize=True, deadline=None)
@given(
    st.dictionaries(
        st.from_regex(r"[a-z][a-z0-9 ._-]*", fullmatch=True),
        st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(),
    )
)
def test_a_config_reaches_another_process_as_it_is(values):
    assert config_of(config_pairs(config_pairs(values, "run_config"), "run_config")) == values


@pytest.mark.parametrize(
    "written", ["rounds", "rounds=1,groups=2", "rounds=1, groups=2", "jitter=0,5", "ruonds=2"]
)
def test_a_doubtful_run_config_is_refused(tmp_path, written):
    with pytest.raises(UserError, match="config"):
        FlowerApp.of(write_app(tmp_path), written).whole_run_config()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_files_of_windows_give_the_same_config(tmp_path, encoding):
    folder = write_app(tmp_path)
    (folder / "pyproject.toml").write_text(PROJECT, encoding=encoding, newline="\r\n")
    (tmp_path / "own.toml").write_text("[optimiser]\nlr = 2\n", encoding=encoding, newline="\r\n")
    found = FlowerApp.of(folder, "own.toml").whole_run_config()
    assert found == {"rounds": 4, "groups": 1, "jitter": 0.0, "optimiser.lr": 2}


def test_the_digest_follows_code_and_config(tmp_path):
    digests = {FlowerApp.of(write_app(tmp_path), own).digest for own in (None, None, "rounds=5")}
    digests.add(FlowerApp.of(write_app(tmp_path, edits={"range(3)": "range(4)"})).digest)
    assert len(digests) == 3


def test_settings_refuse_a_folder_without_an_app_and_data_beside_one(tmp_path):
    with pytest.raises(UserError, match="is no Flower app"):
        PeerSettings(bootstrap="127.0.0.1:7700", flower=tmp_path).check()
    with pytest.raises(UserError, match="has its own data"):
        PeerSettings(bootstrap="127.0.0.1:7700", flower=write_app(tmp_path), data="a.csv").check()


@pytest.mark.parametrize(
    ("keys", "weighting"),
    [
        ({}, "samples"),
        ({"matching": {"k": 2}}, "samples"),
        ({"matching": {"weighting": "uniform"}}, "uniform"),
        ({"defence": {"rule": "median"}}, "uniform"),
        ({"share": "sums"}, "uniform"),
    ],
)
def test_a_plan_for_an_app_weighs_by_examples(keys, weighting):
    plan = Plan(model="flower", **keys)
    assert (plan.data, plan.matching.weighting) == ("own", weighting)
    assert Plan.from_toml(plan.to_toml()).digest == plan.digest


def test_a_summary_leaves_out_what_is_named_as_a_secret(tmp_path):
    app = FlowerApp.of(write_app(tmp_path), None, "wandb-token=abc tokenizer=bpe")
    assert app.summary["flower"]["node_config"] == {"wandb-token": "***", "tokenizer": "bpe"}
