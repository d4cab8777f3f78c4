import networkx as nx

import panmesh

graphs = {
    "static": lambda _t, seed: nx.random_regular_graph(3, 8, seed=seed),
    "changing": lambda t, seed: nx.random_regular_graph(3, 8, seed=1000 * seed + t),
}
print(panmesh.simulate_topology(graphs, {"method": "dpsgd", "rounds": 5}, seeds=[0, 1]))
