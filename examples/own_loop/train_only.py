import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh


def loader(count: int) -> DataLoader:
    x = torch.randn(count, 8)
    return DataLoader(TensorDataset(x, (x[:, 0] > x[:, 1]).long()), batch_size=16, shuffle=True)


def train(module: nn.Module, batches: DataLoader, _t: int) -> None:
    if not hasattr(module, "optimiser"):
        module.optimiser = torch.optim.Adam(module.parameters(), lr=0.1)
        module.schedule = torch.optim.lr_scheduler.StepLR(module.optimiser, 4)
    for x, y in batches:
        module.optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y, label_smoothing=0.1).backward()
        module.optimiser.step()
    module.schedule.step()


torch.manual_seed(0)
sites = {name: (loader(48), loader(300)) for name in ("north", "south", "west")}
result = panmesh.simulate_sites(
    sites, model=nn.Linear(8, 2), train=train, methods="fedavg", rounds=8
)
print(result)
