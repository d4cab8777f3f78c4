"""Training inputs that are read batch by batch, in the place of a tensor."""

from __future__ import annotations

import torch
from torch import Tensor

from peer.data.dataset.calling import Calling
from peer.data.dataset.lazy_rows import Array, LazyRows, unread
from peer.learning.training.loader_inputs import LoaderInputs


class Streamed:
    """Has what a learner uses of a tensor [m, *shape] on `device`. Indexing reads the rows."""

    dtype = torch.float32

    def __init__(self, rows: LazyRows, device: torch.device) -> None:
        self._rows, self.device, self.shape = rows, device, rows.shape

    def __len__(self) -> int:
        return len(self._rows)

    def __getitem__(self, chosen: slice | Tensor) -> Tensor:
        return self.read(chosen, 0)

    def read(self, chosen: slice | Tensor, draw: int) -> Tensor:
        """Return some rows; `draw` numbers the random changes that their source may make."""
        rows = self._rows[chosen if isinstance(chosen, slice) else chosen.numpy(force=True)]
        return torch.from_numpy(rows.read(draw)).to(self.device)

    def subset(self, chosen: Tensor) -> Streamed:
        """Return some rows, unread."""
        return Streamed(self._rows[chosen.numpy(force=True)], self.device)


Inputs = Tensor | Streamed | LoaderInputs


def on_device(x: Array, device: torch.device, calling: Calling) -> Inputs:
    """Return inputs [m, *shape] as a learner holds them."""
    if (rows := unread(x)) is None:
        return torch.from_numpy(x).to(device)
    return (
        LoaderInputs(rows, calling, device) if rows.source.makes_batches else Streamed(rows, device)
    )
