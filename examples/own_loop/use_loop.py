import panmesh
from loop import evaluate, loaders, network

module = panmesh.load_model("north", model=network).network()
_, _, test = loaders(0)
print(f"accuracy {evaluate(module, test)['accuracy'].float().mean():.1%}")
