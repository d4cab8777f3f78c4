import networkx as nx

import panmesh

methods = {
    "fast": {"method": "dpsgd", "training.lr": 0.1},
    "slow": {"method": "dpsgd", "training.lr": 0.01},
    "local": {},  # without the key "method", the name is the method
}
graphs = {"ring": nx.cycle_graph(8), "star": nx.star_graph(7)}
result = panmesh.simulate_topology(graphs, {"rounds": 10}, methods=methods, seeds=[0, 1])
result.figures["bytes"].savefig("bytes.pdf")
