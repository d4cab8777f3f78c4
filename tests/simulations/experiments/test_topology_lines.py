"""Lines of a study that have their own names and keys."""

import copy
import re
from dataclasses import replace

import networkx as nx
import pytest
from hypothesis import given
from hypothesis import strategies as st

from panmesh import TopologyResult, UserError, simulate_topology
from simulations.experiments.named_lines import stem_of
from simulations.experiments.topology import call

PLAN = {"rounds": 2, "partition": {"train_per_peer": 20, "test_per_peer": 20}}
RING = nx.cycle_graph(4)
FAST = {"method": "dpsgd", "training.lr": 0.2}
SLOW = {"method": "dpsgd", "training": {"lr": 0.01}}


def rows_of(result, name):
    return [row | {"method": ""} for row in result.rows if row["method"] == name]


def test_a_line_is_the_study_of_a_plan_with_its_keys():
    methods = {"fast": FAST, "Slow, 1/20": SLOW, "local": None, "random": {"matching.k": 1}}
    before = copy.deepcopy(methods)
    result = simulate_topology(RING, PLAN, methods=methods)
    for name, keys in methods.items():
        alone = simulate_topology(RING, PLAN | {"method": name} | (keys or {}))
        assert rows_of(result, name) == rows_of(alone, alone.runs[0].method)
    assert rows_of(result, "fast") != rows_of(result, "Slow, 1/20")
    assert [line["method"] for line in result.summary] == [*methods]
    assert [run.method for run in result.runs] == [*methods]
    assert methods == before
    text = str(result)
    assert text.splitlines()[2].startswith("graph  Slow, 1/20  ")
    assert "\nfast: dpsgd with training.lr = 0.2.\n" in text
    assert "\nlocal:" not in text


def test_folders_go_by_the_name_and_a_study_can_grow(tmp_path, monkeypatch):
    monkeypatch.setattr(call, "_write", lambda *_: None)
    simulate_topology(RING, PLAN, methods=["local"], out=tmp_path)
    summary = tmp_path / "graph-local-seed0" / "summary.json"
    written = summary.stat().st_mtime_ns
    simulate_topology(RING, PLAN, methods={"fast": FAST, "local": {}}, out=tmp_path)
    assert {folder.name for folder in tmp_path.iterdir()} == {
        "graph-local-seed0",
        "graph-fast-seed0",
    }
    assert summary.stat().st_mtime_ns == written
    with pytest.raises(UserError, match=r"graph-fast-seed0.* the plan"):
        simulate_topology(RING, PLAN, methods={"fast": SLOW}, out=tmp_path)


@given(st.sets(st.text("aA +./\\-\n$α", min_size=1, max_size=80), min_size=2, max_size=6))
def test_any_names_get_different_and_plain_folders(names):
    stems = {stem_of(name).casefold() for name in names}
    assert len(stems) == len(names)
    assert all(re.fullmatch(r"\w[\w-]{0,63}", stem) for stem in stems)


@pytest.mark.parametrize(
    ("methods", "message"),
    [
        ({}, "methods: there are no methods"),
        ({"fast": {"training.lr": 0.1}}, "methods['fast']: there is no method fast; name the line"),
        ({"fast": {"method": "dpsdg"}}, "methods['fast']: there is no method dpsdg; choose"),
        ({"dpsgd": 0.1}, "methods['dpsgd'] cannot be of type float"),
        ({0.1: FAST}, "methods: 0.1 is no name"),
        (
            {"dpsgd": {"seed": 1}},
            "seed must be the same for all lines; set it by the argument seeds",
        ),
        ({"dpsgd": {"n": 4}}, "n must be the same"),
        ({"dpsgd": {"data": "digits"}}, "data must be the same"),
        ({"dpsgd": {"rounds": 3}}, "rounds must be the same"),
        ({"dpsgd": {"task.metric": "loss"}}, "task.metric must be the same"),
        ({"dpsgd": {"partition": {"clusters": 2}}}, "partition.clusters must be the same"),
        ({"local": {}, "dpsgd": {"training.lr": -1}}, "methods['dpsgd']: training.lr"),
        ({"dpsgd": {"lr": 0.1}}, "methods['dpsgd']: unknown key lr; did you mean training.lr?"),
    ],
)
def test_a_bad_line_is_refused_before_anything_runs(methods, message, tmp_path):
    with pytest.raises(UserError, match=re.escape(message)) as refusal:
        simulate_topology(RING, PLAN, methods=methods, out=tmp_path)
    assert "\n" not in str(refusal.value)
    assert not [*tmp_path.iterdir()]


def test_a_fault_of_the_plan_is_not_blamed_on_a_line():
    with pytest.raises(UserError, match=r"^plan: training\.batch"):
        simulate_topology(RING, PLAN | {"training.batch": 0}, methods={"fast": FAST})


def test_two_runs_never_share_a_folder():
    with pytest.raises(UserError, match="share the folder a-b-c-seed0"):
        simulate_topology({"a": RING, "a-b": RING}, PLAN, methods={"b-c": FAST, "c": SLOW})


def test_the_mean_over_samples_is_printed_only_where_it_differs():
    [run] = simulate_topology(RING, PLAN).runs
    summary = {key: value for key, value in run.summary.items() if key != "score_over_samples"}
    mean = summary["score_mean"]
    for score, is_printed in [(None, False), (mean, False), (mean + 1e-9, False), (0.987, True)]:
        stored = summary if score is None else summary | {"score_over_samples": score}
        result = TopologyResult([replace(run, summary=stored)])
        assert result.summary[0]["score_over_samples"] == score
        assert ("all samples" in str(result)) == is_printed
        assert ("98.7" in str(result)) == is_printed
