"""A file that is too large for its peers is refused before most of it is read or split."""

import numpy as np
import pytest

from peer.errors import UserError
from simulations.scenarios.spec import adjacency_lists, edge_lists
from simulations.scenarios.spec.cells import MAX_LINE
from simulations.scenarios.spec.edge_lists import read_edge_list
from simulations.scenarios.spec.graph_files import read_graph
from simulations.scenarios.spec.traces import with_trace_by_index

UNREADABLE = b'"open'
"""Whoever reads this far says that a quote is not closed."""


def written(folder, text, name="g", end=b""):
    (folder / name).write_bytes(text.encode() + end)
    return folder / name


def refusal_of(read, *arguments):
    with pytest.raises(UserError) as caught:
        read(*arguments)
    assert caught.value.hint
    return caught.value.message


def read_trace(file, n):
    return with_trace_by_index({"trace": file}, range(n))


@pytest.mark.parametrize("read", [read_graph, read_edge_list], ids=["file", "as-from-a-pipe"])
@pytest.mark.parametrize("cell", ["1 ", "0,", "0.5;"])
def test_a_matrix_is_refused_by_its_first_row(tmp_path, read, cell):
    file = written(tmp_path, (cell * 5000 + "\n") * 20, end=UNREADABLE)
    assert "line 1 has 5,000 cells, too many for 8 peers" in refusal_of(read, file, 8)


def test_without_n_the_limit_of_entries_ends_the_reading(tmp_path, monkeypatch):
    monkeypatch.setattr(edge_lists, "MOST_ENTRIES", 10_000)
    file = written(tmp_path, ("1 " * 5000 + "\n") * 20, end=UNREADABLE)
    assert "over 10,000 entries other than 0" in refusal_of(read_graph, file)


def test_labels_and_zeros_of_a_wide_matrix_are_no_entries(tmp_path, monkeypatch):
    monkeypatch.setattr(edge_lists, "MOST_COLUMNS", 3)
    monkeypatch.setattr(edge_lists, "MOST_ENTRIES", 8)
    ring = np.roll(np.eye(8, dtype=int), 1, axis=1)
    rows = [["", *range(1, 9)], *([label, *row] for label, row in enumerate(ring, start=1))]
    file = written(tmp_path, "\n".join(",".join(map(str, row)) for row in rows))
    assert read_graph(file, 8).number_of_edges() == 8


@pytest.mark.parametrize("name", ["g.npy", "g.txt"])
def test_a_matrix_with_a_row_too_many_becomes_no_graph(tmp_path, name):
    (np.save if name == "g.npy" else np.savetxt)(tmp_path / name, np.ones((9, 9)))
    assert "9 rows for 8 peers" in refusal_of(read_graph, tmp_path / name, 8)


@pytest.mark.parametrize(
    "text",
    ["source,target" + ",x" * 2000 + "\n0,1" + ",2" * 2000, f"0 1 {{'shape': {[0.5] * 2000}}}"],
    ids=["headings", "attributes"],
)
def test_an_edge_may_have_thousands_of_values(tmp_path, text):
    assert [*read_graph(written(tmp_path, text), 8).edges] == [(0, 1)]


@pytest.mark.parametrize(
    ("read", "name"),
    [(read_graph, "g"), (read_graph, "g.adjlist"), (read_edge_list, "g"), (read_trace, "t.csv")],
    ids=["any", "neighbours", "edges", "trace"],
)
def test_every_reader_has_the_limit_of_a_line(tmp_path, read, name):
    file = written(tmp_path, "0" + " 1" * (MAX_LINE // 2), name)
    assert "line 1 is longer than 2,097,152 characters" in refusal_of(read, file, 8)


@pytest.fixture
def calls(monkeypatch):
    """Return the names of the functions that have split a line or read a node, call by call."""
    made = []

    def counted(function):
        def call(*arguments):
            made.append(function.__name__)
            return function(*arguments)

        return call

    for name in ("cells_of", "node_of"):
        monkeypatch.setattr(adjacency_lists, name, counted(getattr(adjacency_lists, name)))
    return made


@pytest.mark.parametrize("start", ["0 ", "0: "], ids=["plain", "colon"])
def test_the_first_neighbour_too_many_ends_the_reading(tmp_path, calls, start):
    line = start + " ".join(map(str, range(1, 1000))) + "\n"
    file = written(tmp_path, line * 5, "g.adjlist")
    assert "there is no peer 8" in refusal_of(read_graph, file, 8)
    assert calls.count("cells_of") == 1
    assert calls.count("node_of") < 20


def test_a_repeated_neighbour_is_read_once(tmp_path, calls):
    assert [*read_graph(written(tmp_path, "0:" + " 1" * 5000), 8).edges] == [(0, 1)]
    assert calls.count("node_of") < 20
