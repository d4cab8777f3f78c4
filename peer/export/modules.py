"""The torch modules that an export puts around a network: encoding, prior, blend and unit."""

from __future__ import annotations

import copy
from collections.abc import Callable

import numpy as np
import torch
from torch import Tensor, nn

from peer.data.encoding.inputs import Layout
from peer.learning.blend.blend import LEAST_PROBABLE, Blend, Network
from peer.learning.blend.estimators import Estimator
from peer.learning.learner import Vector
from peer.learning.training.prior import PRIOR
from peer.learning.training.torch_learner import TorchLearner
from peer.plan.tables.data import Encoding, Scale


def final_module(
    learner: TorchLearner, model: Vector, blend: Blend | None, *, classifies: bool
) -> nn.Module:
    """Return a module in evaluation mode that gives the outputs of `model` [e], with the learner's
    prior, or those of its `blend`. The learner's next call may change it."""
    state = learner.local_state()
    exported, prior = Network(model, state), state.get(PRIOR)

    def network(part: Network | None) -> nn.Module:
        learner.restore((part or exported).local)
        module = learner.module((part or exported).vector)
        return module if prior is None else _Shifted(module, prior).eval()

    if blend is None:
        return network(None)
    blended = _Blended(blend, network, classifies=classifies)
    learner.restore(state)
    return blended.eval()


class _Shifted(nn.Module):
    """Adds a personal prior [classes] to the logits of `module`."""

    def __init__(self, module: nn.Module, prior: Vector) -> None:
        super().__init__()
        self.module = module
        self.prior: Tensor
        self.register_buffer("prior", torch.tensor(prior))

    def forward(self, x: Tensor) -> Tensor:
        """Return the logits [m, classes]."""
        logits: Tensor = self.module(x) + self.prior
        return logits


class _Fitted(nn.Module):
    """Inputs [m, inputs] -> the scores [m, k] of an estimator."""

    def __init__(self, estimator: Estimator) -> None:
        super().__init__()
        self._kind, self._names = type(estimator), [*estimator._asdict()]
        for name, array in estimator._asdict().items():
            # ONNX takes int64 for indices. The prefix keeps clear of a module's own attributes.
            wide = array.astype(np.int64 if array.dtype.kind == "i" else np.float32)
            self.register_buffer(f"fitted_{name}", torch.from_numpy(wide))

    def forward(self, x: Tensor) -> Tensor:
        estimator = self._kind(*(getattr(self, f"fitted_{name}") for name in self._names))
        scores: Tensor = estimator.scores(x, torch)
        return scores


class _Blended(nn.Module):
    """Inputs [m, *shape] -> what `Blend.outputs` returns. `network` returns the module of a part,
    which the next call may change."""

    def __init__(
        self, blend: Blend, network: Callable[[Network | None], nn.Module], *, classifies: bool
    ) -> None:
        super().__init__()
        self._classifies, self._weights = classifies, [*map(blend.weights.get, blend.parts)]
        self.parts = nn.ModuleList()
        for part in blend.parts.values():
            if part is None or isinstance(part, Network):
                module = copy.deepcopy(network(part))
                self.parts.append(nn.Sequential(module, nn.Softmax(1)) if classifies else module)
            else:
                self.parts.append(_Fitted(part))

    def forward(self, x: Tensor) -> Tensor:
        """Return logits, or standardised numbers, [m, k]."""
        scores = [weight * part(x) for weight, part in zip(self._weights, self.parts, strict=True)]
        mean = torch.stack(scores).sum(dim=0)
        return mean.clamp_min(LEAST_PROBABLE).log() if self._classifies else mean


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
