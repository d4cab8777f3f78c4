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
        ("0 1 0 1\n1 0 1 0\n0 1 0 1\n1 0 1 0\n", "holds a matrix"),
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
