import networkx as nx

import panmesh
from net import Net, loaders

graphs = {"ring": nx.cycle_graph(8), "complete": nx.complete_graph(8)}
plan = {"rounds": 15, "matching": {"k": 2}}  # panm-grad averages with two others a round
methods = ["dpsgd", "panm-grad"]
result = panmesh.simulate_topology(graphs, plan, model=Net, data=loaders, methods=methods)
print(result)
