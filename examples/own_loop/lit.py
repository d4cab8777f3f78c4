import lightning
import torch
from torch import nn

import panmesh
from loop import loaders, network


class LitModel(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.layers = network()

    def training_step(self, batch: list[torch.Tensor]) -> torch.Tensor:
        x, y = batch
        return nn.functional.cross_entropy(self.layers(x), y)

    def validation_step(self, batch: list[torch.Tensor]) -> None:
        self.log("val_loss", self.training_step(batch))

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.Adam(self.parameters(), lr=0.01)


sites = {"north": loaders(0), "south": loaders(1), "east": loaders(2)}
print(panmesh.simulate_sites(sites, model=LitModel, methods="auto", rounds=6))
