"""`links.mixing` says whether dpsgd mixes by the weights of a user's graph."""

import networkx as nx
import pytest

import panmesh

pytestmark = pytest.mark.ci


def distance_on_ring(weight=None, **more):
    graph = nx.cycle_graph(4)
    if weight is not None:
        nx.set_edge_attributes(graph, weight, "weight")
    plan = {"method": "dpsgd", "rounds": 1, "partition": {"kind": "none"}}
    return panmesh.simulate_topology(graph, plan, **more).summary[0]["consensus_distance"]


@pytest.mark.filterwarnings("error:.*weight")
def test_weights_count_unless_metropolis_is_asked_for():
    by_weights = distance_on_ring(0.01)
    assert distance_on_ring(0.01, links={"mixing": "weights"}) == by_weights
    by_degrees = distance_on_ring(0.01, links={"mixing": "metropolis"})
    assert by_degrees == distance_on_ring() != by_weights
