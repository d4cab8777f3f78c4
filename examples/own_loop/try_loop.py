import panmesh
from loop import evaluate, loaders, network, train

sites = {"north": loaders(0), "south": loaders(1), "east": loaders(2)}
result = panmesh.simulate_sites(
    sites, model=network, train=train, evaluate=evaluate, methods="auto", rounds=20
)
print(result)
