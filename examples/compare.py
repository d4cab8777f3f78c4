import panmesh
from net import Net, loaders

sites = {"north": loaders(0), "south": loaders(1), "east": loaders(2), "west": loaders(3)}
methods = ["auto", "panm-grad", "cfl", "fedavg"]
result = panmesh.simulate_sites(sites, model=Net, methods=methods, rounds=15)
print(result)
