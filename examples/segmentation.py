import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh


def network() -> nn.Module:
    return nn.Sequential(nn.Conv2d(1, 8, 7, padding=3), nn.ReLU(), nn.Conv2d(8, 1, 3, padding=1))


def train(module: nn.Module, loader: DataLoader, t: int) -> None:
    """Train for one epoch, that of round t."""
    if t == 1:
        module.optimiser = torch.optim.Adam(module.parameters(), lr=0.02)
    for images, masks in loader:
        module.optimiser.zero_grad()
        nn.functional.binary_cross_entropy_with_logits(module(images), masks).backward()
        module.optimiser.step()


@torch.no_grad()
def evaluate(module: nn.Module, loader: DataLoader) -> dict[str, float]:
    overlap = total = 0.0
    for images, masks in loader:
        found = module(images) > 0
        overlap += (found * masks).sum().item()
        total += (found.sum() + masks.sum()).item()
    return {"dice": 2 * overlap / total}


def scans(count: int) -> DataLoader:
    """Return made-up scans: bright patches in noise, with the masks of these patches."""
    masks = nn.functional.interpolate((torch.rand(count, 1, 4, 4) < 0.3).float(), size=16)
    return DataLoader(TensorDataset(masks + torch.randn_like(masks), masks), batch_size=2)


torch.manual_seed(0)
# Two scans are too few to learn from alone.
sites = {name: (scans(2), scans(8), scans(20)) for name in ("north", "south", "east", "west")}
code = {"model": network, "train": train, "evaluate": evaluate}
result = panmesh.simulate_sites(
    sites, **code, metric="dice", direction="max", methods="auto", rounds=20
)
print(result)
