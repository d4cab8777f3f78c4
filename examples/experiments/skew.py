import networkx as nx

import panmesh

graphs = {
    "no edges": nx.empty_graph(16),
    "ring": nx.cycle_graph(16),
    "complete": nx.complete_graph(16),
}
partition = {"skew": "dirichlet-by-class", "concentration": 0.1}
plan = {"method": "dpsgd", "rounds": 50, "partition": partition}
result = panmesh.simulate_topology(graphs, plan, seeds=range(3))
print(result)
