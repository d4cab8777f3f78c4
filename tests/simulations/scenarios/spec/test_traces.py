"""Availability traces: their files, their units, and the rounds that peers then run."""

import networkx as nx
import numpy as np
import pytest

import panmesh
from peer.base.logs import collected_warnings
from peer.errors import UserError
from simulations.scenarios.spec.churn import Absence
from simulations.scenarios.spec.scenario import MAX_BYTES, checked, load
from simulations.scenarios.spec.traces import MOST_INTERVALS, with_trace_by_index

PLAN = {"n": 4, "rounds": 6}
SMALL = {"train_per_peer": 10, "test_per_peer": 10}
ABSENCES = [Absence(1, 1, 3), Absence(0, 3, 5), Absence(1, 6, 7)]
SECONDS = {"round_seconds": 60}
FORMS = [
    ("peer,on,off\n0,0,120\n0,240,\n1,90.5,300\n", SECONDS),
    ("peer on off\n1 200 250\n0 -5 61\n0 130 170\n0 181 inf\n1 120 200\n", SECONDS),
    ("\ufeffLog\r\nEnd (s);Node ID;Start (s)\r\n120;0;0\r\n;0;240\r\n300;1;90,5\r\n;;", SECONDS),
    ("client_id,start_time,end_time\n0,0,0.6\n0,1.2,9\n1,0.6,1.5\n", {"round_seconds": 0.3}),
    ("peer,first_round,last_round\n0,1,2\n0,5,9\n1,3,5\n", {}),
    ("peer,on_round,off_round\n0,1,3\n0,5\n1,3,6\n", {}),
    ("peer,on,off\n0,1,3\n0,5,\n01,3,6\n", {"unit": "rounds"}),
]


def traced(tmp_path, text, keys, **tables):
    (tmp_path / "t.csv").write_bytes(text.encode())
    return checked({"plan": PLAN, "churn": {"trace": tmp_path / "t.csv", **keys}} | tables)


@pytest.mark.parametrize(("text", "keys"), FORMS)
def test_every_form_gives_the_same_absences(tmp_path, text, keys):
    with collected_warnings() as notes:
        assert traced(tmp_path, text, keys).absences == ABSENCES
    assert notes == ["the trace does not name 2, 3; such peers are always present"]


@pytest.mark.parametrize(("node", "written"), [("süd", "su\u0308d"), ("su\u0308d", "süd")])
def test_an_accent_may_be_stored_apart_from_its_letter(tmp_path, node, written):
    (tmp_path / "t.csv").write_text(f"peer,on,off\n{written},0,60\n", encoding="utf-16")
    assert with_trace_by_index({"trace": tmp_path / "t.csv"}, [node]) == {"trace": {0: [[0, 60]]}}


def test_the_digest_and_the_copy_have_the_traces_content(tmp_path):
    text = "[plan]\nn = 4\nrounds = 6\n[churn]\ntrace = 't.csv'\nround_seconds = 60"
    (tmp_path / "s.toml").write_text(text)
    (tmp_path / "t.csv").write_text(FORMS[0][0])
    scenario = load(tmp_path / "s.toml")
    (tmp_path / "copy.toml").write_text(scenario.to_toml())
    (tmp_path / "t.csv").write_text(FORMS[0][0].replace("300", "400"))
    assert load(tmp_path / "s.toml").digest != scenario.digest
    assert scenario.changed({"churn.trace": "t.csv"}, tmp_path).absences == ABSENCES[:2]
    (tmp_path / "t.csv").unlink()
    copy = load(tmp_path / "copy.toml")
    assert (copy.digest, copy.absences) == (scenario.digest, ABSENCES)
    inline = {"trace": {1: [(90.5, 300)], "0": [[240], [0, 120]]}} | SECONDS
    assert checked({"plan": PLAN, "churn": inline}).digest == scenario.digest
    assert scenario.changed({"churn.round_seconds": 30}).absences[0] == Absence(1, 1, 5)
    assert not scenario.is_unhindered


@pytest.mark.ci
def test_the_longest_trace_fits_into_a_scenarios_file():
    times = np.random.default_rng(0).uniform(0, 1e6, (MOST_INTERVALS - 1, 2))
    intervals = [[0], *np.sort(times).tolist()]
    scenario = checked({"plan": PLAN, "churn": {"trace": {0: intervals}} | SECONDS})
    assert len(scenario.to_toml()) < MAX_BYTES
    with pytest.raises(UserError, match="over 20,000 intervals"):
        checked({"plan": PLAN, "churn": {"trace": {0: intervals, 1: [[0]]}} | SECONDS})


def test_a_trace_names_the_nodes_of_the_topologys_file(tmp_path):
    (tmp_path / "g").write_text("1 2\n2 3\n3 4\n")
    topology = {"kind": "edges", "file": tmp_path / "g"}
    scenario = traced(tmp_path, "node,first_round,last_round\n4,1,2\n", {}, topology=topology)
    assert scenario.absences == [Absence(3, 3, 7)]


@pytest.mark.parametrize(
    ("text", "keys", "message"),
    [
        ("peer,on,off\n0,0,9\n", {}, "times need a unit"),
        ("0,0,9\n", SECONDS, "does not say which columns"),
        ("peer,on,off\n", SECONDS, "has no intervals"),
        ("peer,first_round,last_round\n0,1,9\n", SECONDS, "leave out round_seconds"),
        ("peer,on_s,off_s\n0,1,9\n", {"unit": "rounds"}, "say seconds"),
        ("peer,start_round,end_round\n0,1,9\n", {}, "may or may not be present"),
        ("peer,on,off\n4,0,9\n", SECONDS, "line 2 names '4', which is no node"),
        ("peer,on,off\n0,9,1\n", SECONDS, "line 2: .* ends before it begins"),
        ("peer,on,off\n0,0,#REF!\n", SECONDS, "line 2 has the time '#REF!'"),
        ("peer,on,off\n0,08:00,09:00\n", SECONDS, "no plain number"),
        ('peer,on,off\n0,0,"1,200"\n', SECONDS, "no plain number"),
        ("peer;on;off\n0;0,5;1.200\n", SECONDS, "with points and with commas"),
        ("peer,on,off\n0,0,1,200\n", SECONDS, "more cells than its header"),
        ("peer,on,off\n0,1700000000,\n", SECONDS, "peer 0 is present in none"),
        ("peer,on,off\n0,0,70\n1,0,70\n2,0,70\n", SECONDS, "fewer than 2 .* round 3"),
        ("peer,on,off\n0,0,9\n", SECONDS | {"rate": 0.1}, "leave out rate"),
    ],
)
def test_what_is_wrong_or_ambiguous_is_refused(tmp_path, text, keys, message):
    with pytest.raises(UserError, match=message):
        traced(tmp_path, text, keys)


def test_a_peer_follows_either_the_trace_or_the_script(tmp_path):
    with pytest.raises(UserError, match="peer 0 is also stopped"):
        traced(tmp_path, *FORMS[0], script=[{"round": 2, "do": "kill", "peers": [0]}])


def test_the_manuals_example(tmp_path):
    (tmp_path / "g").write_text("north south\nsouth west\nwest yonder\n")
    text = "peer,on,off\nnorth,0,120\nnorth,240,\nsouth,90.5,300\n"
    topology = {"kind": "edges", "file": tmp_path / "g"}
    assert traced(tmp_path, text, SECONDS, topology=topology).absences == ABSENCES


def drawn_presence(seed, nodes, rounds):
    """Return the rounds of each node. Nobody stays throughout, and all may change at once."""
    rng = np.random.default_rng(seed)
    while True:
        there = rng.random((len(nodes), rounds)) < 0.55
        if there.any(1).all() and (there.sum(0) >= 2).all():
            return {
                node: [*np.flatnonzero(own) + 1] for node, own in zip(nodes, there, strict=True)
            }


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")
@pytest.mark.parametrize("notice", [False, True])
@pytest.mark.parametrize(("seed", "make"), [(0, nx.cycle_graph), (1, nx.complete_graph)])
def test_peers_run_exactly_the_rounds_of_their_trace(seed, make, notice):
    nodes = ["peers", "edge", (0, 1), 7, "0"]
    rounds = drawn_presence(seed, nodes, 8)
    trace = {node: [(t, t + 1) for t in own] for node, own in rounds.items()}
    churn = {"trace": trace, "unit": "rounds", "notice": notice}
    plan = {"rounds": 8, "method": "dpsgd", "partition": SMALL}
    result = panmesh.simulate_topology(make(nodes), plan, churn=churn)
    ran = {node: [row["round"] for row in result.rows if row["node"] == node] for node in nodes}
    assert ran == rounds
    for row in result.rows:
        there = {node for node in make(nodes)[row["node"]] if row["round"] in rounds[node]}
        # One that has just come may not be known yet, and one that goes may be gone too soon.
        around = {row["round"] - 1, row["round"] + 1}
        staying = {node for node in there if around <= set(rounds[node])}
        assert staying <= set(row["neighbours"]) <= there
