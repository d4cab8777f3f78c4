"""Edge lists in the forms that people and programs write."""

import networkx as nx
import numpy as np
import pytest

from peer.base.logs import collected_warnings
from peer.errors import UserError
from simulations.scenarios.spec.edge_lists import read_edge_list
from simulations.scenarios.spec.scenario import checked, load

PLAIN = [
    ",0,1\n0,0,1\n1,1,2\n2,1,3\n",
    "id,u,v\n0,0,1\n1,1,2\n2,1,3\n",
    "from_node,to_node\na,b\nb,c\nb,d\n",
    "SourceId,TargetId\na,b\nb,c\nb,d\n",
    "4\n0 1\n1 0\n1 2\n2 1\n1 3\n3 1\n",
    "4 6\n0 1\n1 0\n1 2\n2 1\n1 3\n3 1\n",
    "1 2\n2 3\n2 4\n",
    "10 20\n20 30\n20 45\n",
    "# FromNodeId\tToNodeId\n0\t1\n1\t2 # far\n\n1\t3",
    "%%MatrixMarket matrix coordinate pattern symmetric\n4 4 3\n2 1\n3 2\n4 2\n",
    "north west\nnorth south\neast north\n",
    "node1 node2\nnode2 node3\nnode2 node10\n",
    "node1,node2\na,b\nb,c\nb,d\n",
    "Our links\n\nFrom;To;\nBad Ems;Le Mans;\nLe Mans;New York;\nLe Mans;Zürich;\n;;\n",
    '"a, b" "c d"\n"c d" e\n"c d" f\n',
    'left,right\n"0","1"\n1, 2\n1,3,\n',
    ",source,target\n0,0,1\n1,1,2\n2,1,3\n",
    'from,to\n10 Elm Road,b; c\nb; c,"site #1"\nb; c,"site #2"\n',
    "0 1 1\n1 2 1.0\n1 3 1\n",
]
WEIGHTED = [
    ",0,1,2\n0,0,1,0.5\n1,1,2,0.25\n2,1,3,0.1\n",
    "0 1 0.5\n1 2 .25\n1 3 1e-1\n",
    "0 1\t0.5\n1,2 0.25\n1 3 weight=0.1\n",
    "0;1;0,5\n1;2;0,25\n1;3;0,1\n",
    "weight;from;to\n0,5;0;1\n0,25;1;2\n0,1;1;3\n",
    "weight,target,source\n0.5,a,b\n0.25,b,c\n0.1,b,d\n",
    "u v weight\na b 0.5\nb c 0.25\nb d 0.1\nb b 0.15\n",
]


def graph_of(file, n=4, **keys):
    return checked({"plan": {"n": n}, "topology": {"kind": "edges", "file": file, **keys}}).graph


@pytest.mark.parametrize("is_windows", [False, True])
@pytest.mark.parametrize("text", PLAIN + WEIGHTED)
def test_every_form_gives_the_same_star(tmp_path, text, is_windows):
    file = tmp_path / "star"
    file.write_bytes(("\ufeff" + text.replace("\n", "\r\n") if is_windows else text).encode())
    with collected_warnings() as notes:
        graph = graph_of(file)
    a, b, c = (0.5, 0.25, 0.1) if text in WEIGHTED else [None] * 3
    assert sorted(graph.edges(data="weight")) == [(0, 1, a), (1, 2, b), (1, 3, c)]
    assert not notes
    without_n = nx.convert_node_labels_to_integers(read_edge_list(file))
    assert set(without_n.edges) - {(1, 1)} == set(graph.edges)


@pytest.mark.parametrize("data", [True, False, ["weight"]])
@pytest.mark.parametrize("delimiter", " ,;\t")
@pytest.mark.parametrize(
    "given", [nx.karate_club_graph(), nx.les_miserables_graph(), nx.grid_2d_graph(3, 4)]
)
def test_what_networkx_writes(tmp_path, given, delimiter, data):
    nx.write_edgelist(given, tmp_path / "g", delimiter=delimiter, data=data)
    found = nx.relabel_nodes(read_edge_list(tmp_path / "g"), str)
    assert (len(found), found.size()) == (len(given), given.size())
    for a, b, weight in given.edges(data="weight"):
        assert found[str(a)][str(b)] == ({"weight": str(weight)} if weight and data else {})


def test_what_numpy_writes(tmp_path):
    np.savetxt(tmp_path / "g", [[1, 0, 0.5], [1, 2, 0.25]])
    graph = graph_of(tmp_path / "g", 3, directed=True)
    assert [*graph.edges(data="weight")] == [(1, 0, 0.5), (1, 2, 0.25)]


def test_numbers_that_may_be_indices_stay_indices(tmp_path):
    (tmp_path / "g").write_text("2 1\n2 3\n")
    assert [*graph_of(tmp_path / "g", components="any").edges] == [(1, 2), (2, 3)]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("6\n0 1\n", "begins with 6 nodes, for 4 peers"),
        ("a b\nb c\n", "names 3 nodes for 4 peers"),
        ("0 1\n1 2\n2 3\n3 4\n", "there is no peer 4"),
        ("0 1\n1 2\n2 e\n", "line 3 is not a pair"),
        ("0 1\n2\n", "line 2 is not a pair"),
        ("Rome Oslo\nOslo New York\n", "line 2 is not a pair"),
        ("4 3\n1 2\n2 3\n1 4\n", "may be an edge, or count"),
    ],
)
def test_what_is_wrong_or_ambiguous_is_refused(tmp_path, text, message):
    (tmp_path / "g").write_text(text)
    with pytest.raises(UserError, match=message):
        graph_of(tmp_path / "g")


def test_the_files_of_a_sequence_number_their_nodes_alike(tmp_path):
    (tmp_path / "odd").write_text("a b\nc d\n")
    (tmp_path / "even").write_text("c b\nd a\n")
    (tmp_path / "s.toml").write_text(
        '[plan]\nn = 4\n[topology]\nkind = "sequence"\n'
        'graphs = [{kind = "edges", file = "odd"}, {kind = "edges", file = "even"}]'
    )
    graphs = load(tmp_path / "s.toml").graphs
    assert [sorted(graph.edges) for graph in graphs] == [[(0, 1), (2, 3)], [(0, 3), (1, 2)]]
    (tmp_path / "even").write_text("c b\nd e\n")
    with pytest.raises(UserError, match="do not have the same nodes"):
        load(tmp_path / "s.toml")


MANY = range(20_000)
UNREADABLE = b'"open'
"""Whoever reads this far says that a quote is not closed."""


@pytest.mark.parametrize(
    ("top", "line", "message"),
    [
        ("", "0 {}", "there is no peer 4: the last is 3"),
        ("4\n", "0 {}", "there is no peer 4"),
        ("", "hub n{}", "names 5 nodes or more for 4 peers"),
        ("Our links\nweight;from;to\n", "0,5;hub;n{}", "names 5 nodes or more"),
        (",0,1\n", "{0},0,{0}", "there is no peer 4"),
        ("0 1\n" * 100 + "2 3\n2 e\n", "0 {}", "line 102 is not a pair"),
    ],
    ids=["numbers", "count", "names", "header", "index", "slip"],
)
def test_the_first_node_too_many_ends_the_reading(tmp_path, top, line, message):
    text = top + "".join(line.format(number) + "\n" for number in MANY)
    (tmp_path / "g").write_bytes(text.encode() + UNREADABLE)
    with pytest.raises(UserError, match=message):
        graph_of(tmp_path / "g")


def test_without_n_the_limit_of_peers_ends_the_reading(tmp_path, monkeypatch):
    monkeypatch.setattr("simulations.scenarios.spec.edge_lists.MAX_PEERS", 50)
    (tmp_path / "g").write_bytes("".join(f"0 {i}\n" for i in MANY).encode() + UNREADABLE)
    with pytest.raises(UserError, match="has over 50 nodes"):
        read_edge_list(tmp_path / "g")


@pytest.mark.parametrize(
    ("top", "line"),
    [
        ("", "{a} {b}"),
        ("30\n", "{a} {b}"),
        ("30 30 435\n", "{a} {b}"),
        ("left right\n", "n{a} n{b}"),
        ("id,u,v\n", "{row},{a},{b}"),
        (",0,1\n", "{row},{a},{b}"),
        ("Our links\nid;weight;from;to\n", "{row};0,{row};n{a};n{b}"),
    ],
)
def test_headers_and_further_columns_of_a_long_list_are_no_nodes(tmp_path, top, line):
    edges = [*nx.complete_graph(30).edges]
    lines = [line.format(row=row, a=a, b=b) for row, (a, b) in enumerate(edges)]
    (tmp_path / "g").write_text(top + "\n".join(lines))
    assert [*nx.convert_node_labels_to_integers(read_edge_list(tmp_path / "g", 30)).edges] == edges


def test_a_large_matrix_of_weights_is_still_named(tmp_path):
    np.savetxt(tmp_path / "g", np.random.default_rng(0).random((40, 40)))
    with pytest.raises(UserError, match="holds a matrix"):
        read_edge_list(tmp_path / "g", 40)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"0 1\n1 \x81\n", "is neither Unicode nor cp1252 text"),
        (b"0 1\n1 \0\n", "line 2: a NUL character is no text"),
        (b"0 1\n" * 26, "is longer than 100 bytes"),
    ],
)
def test_a_file_that_is_no_short_text_is_refused(tmp_path, monkeypatch, content, message):
    monkeypatch.setattr("simulations.scenarios.spec.edge_lists.MAX_FILE", 100)
    (tmp_path / "g").write_bytes(content)
    with pytest.raises(UserError, match=message):
        read_edge_list(tmp_path / "g")


@pytest.mark.ci
@pytest.mark.parametrize("unit", ["1", "id", "1.", "a=", "(", "0,"])
def test_a_very_long_cell_is_read_as_any_other(tmp_path, unit):
    """A pattern that tried each way to split these cells would need many minutes."""
    name = "source" * (unit == "id") + unit * 200_000 + "x"
    (tmp_path / "g").write_text(f"{name} b\nb c\nc d\nd e\n")
    message = "has 200,002 cells" if unit == "0," else "nodes or more for 3 peers|not a pair"
    with pytest.raises(UserError, match=message):
        read_edge_list(tmp_path / "g", 3)


def test_thousands_of_leading_zeros_are_still_a_number(tmp_path):
    (tmp_path / "g").write_text("0 " + "0" * 5000 + "1\n")
    assert [*read_edge_list(tmp_path / "g", 2).edges] == [(0, 1)]


@pytest.mark.parametrize("element", ['<node id="{}"/>', '<edge source="0" target="{}"/>'])
def test_the_first_node_too_many_ends_the_reading_of_graphml(tmp_path, element):
    text = "<graphml><graph>" + "".join(map(element.format, MANY))
    (tmp_path / "g").write_bytes(text.encode() + UNREADABLE)
    with pytest.raises(UserError, match="5 vertices or more for 4 peers"):
        checked({"plan": {"n": 4}, "topology": {"kind": "graphml", "file": tmp_path / "g"}})
