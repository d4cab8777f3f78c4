"""Release 0.5.0 ignored the edges' weight, by which dpsgd mixes since 0.6.0."""

import networkx as nx
import numpy as np
import pytest

import panmesh
from panmesh import PanmeshWarning
from peer.base.logs import collected_warnings
from simulations.scenarios.spec.scenario import checked
from tests.releases.test_changed_meanings import silence

pytestmark = pytest.mark.ci


def ring(weight=None):
    graph = nx.cycle_graph(4)
    if weight is not None:
        nx.set_edge_attributes(graph, weight, "weight")
    return graph


def mixed(graph, method="dpsgd", **more):
    plan = {"method": method, "rounds": 1, "partition": {"kind": "none"}}
    return panmesh.simulate_topology(graph, plan, **more).summary[0]["consensus_distance"]


def test_delays_as_weights_get_a_warning_and_a_way_back():
    with pytest.warns(PanmeshWarning, match=r"0\.5\.0 ignored.*links=\{'mixing': 'metropolis'\}"):
        by_weights = mixed(ring(0.01))
    with silence("weight"):
        assert mixed(ring(0.01), links={"mixing": "weights"}) == by_weights
        assert mixed(ring(0.01), links={"mixing": "metropolis"}) == mixed(ring()) != by_weights


def test_a_whole_mixing_matrix_and_other_methods_get_no_warning():
    with silence("weight"):
        mixed(nx.from_numpy_array(np.full((4, 4), 0.1) + 0.6 * np.eye(4)))
    with silence("0.5.0"):
        mixed(ring(0.01), "random")


def test_delays_in_a_scenarios_file_get_the_warning(tmp_path):
    nx.write_graphml(ring(0.01), file := tmp_path / "ring.graphml")
    topology = {"kind": "graphml", "file": file}
    with collected_warnings() as notes:
        checked({"plan": panmesh.Plan(n=4, method="dpsgd"), "topology": topology})
    assert '[links] mixing = "metropolis"' in " ".join(notes)
