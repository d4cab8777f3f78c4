import networkx as nx
import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh


def network():
    return nn.Sequential(nn.Conv2d(1, 8, 3), nn.ReLU(), nn.Flatten(), nn.Linear(288, 10))


def loaders(node):
    """Return a node's training and test data. Odd nodes name the digits differently."""
    digits = load_digits()
    x = torch.tensor(digits.images[node::8, None] / 16).float()
    y = torch.tensor(digits.target[node::8] + node % 2) % 10
    return DataLoader(TensorDataset(x[:100], y[:100])), DataLoader(TensorDataset(x[100:], y[100:]))


graphs = {"ring": nx.cycle_graph(8), "dense": nx.circulant_graph(8, [1, 2])}
plan = {"rounds": 40, "matching": {"k": 2}}  # PANM averages with two others a round
methods = ["local", "panm-grad", "cfl"]
result = panmesh.simulate_topology(graphs, plan, model=network, data=loaders, methods=methods)
print(result)

for row in result.rows:
    if row["node"] == 0 and row["round"] == 40 and row["neighbours"]:
        print(row["graph"], row["method"], "- node 0 ends with the partners", row["neighbours"])
