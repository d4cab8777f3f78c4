"""The encoding as part of an exported torch module."""

from __future__ import annotations

import torch
from torch import nn

from peer.data.encoding.inputs import Layout
from peer.plan.tables.data import Encoding, Scale


class Encoded(nn.Module):
    """Cells [m, columns], as `inputs.cells_of` gives them -> the outputs of `module`."""

    def __init__(self, module: nn.Module, encoding: Encoding) -> None:
        super().__init__()
        self.module = module
        # The prefix keeps clear of a loaded program's own attributes, such as `code`.
        for name, array in Layout.of(encoding)._asdict().items():
            if len(array):  # exporters do not take empty tensors
                self.register_buffer(f"layout_{name}", torch.from_numpy(array))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the outputs [m, k]."""
        layout = Layout(*(getattr(self, f"layout_{name}", ()) for name in Layout._fields))
        outputs: torch.Tensor = self.module(layout.apply(x, torch, torch.Tensor.float))
        return outputs


class Unscaled(nn.Module):
    """Gives the outputs of a regression in the label's unit."""

    def __init__(self, module: nn.Module, target: Scale) -> None:
        super().__init__()
        self.module, self.centre, self.scale = module, target.centre, target.scale

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the predictions [m, 1]."""
        outputs: torch.Tensor = self.module(x) * self.scale + self.centre
        return outputs
