import networkx as nx

import panmesh

graph = nx.DiGraph([(0, 1), (1, 2), (2, 3), (3, 0), (0, 2), (1, 3), (0, 3)])
result = panmesh.simulate_topology(graph, {"method": "dpsgd", "rounds": 20}, keep_models=True)
run = result.runs[0]  # the runs have the order of result.summary
print(run.mixing_matrix(1).sum(axis=0))  # the columns add up to 1.83, 1.08, 0.58 and 0.5
print(run.shares)  # 0.585, 0.146, 0.073 and 0.195, by node
print(run.models[2]["1.weight"].shape)  # numpy arrays, by node and by the names of the state_dict
