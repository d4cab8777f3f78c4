"""The torch modules that an export puts around a network: encoding, prior, blend and unit.

Exported programs and pickled modules name these classes, so this file stays where it is.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor, nn

from peer.data.encoding.layout import Layout
from peer.data.encoding.own import OwnEncoding
from peer.export.inputs.table_tools import table_tools
from peer.learning.blend.blend import LEAST_PROBABLE, Blend, encoding_of
from peer.learning.blend.estimator import Estimator, with_arrays
from peer.learning.blend.stage import BlendStage
from peer.learning.blend.weighing.single import with_prior
from peer.learning.ending.network import Network
from peer.learning.learner import Vector, local_state, restore
from peer.learning.modules.calling import Logits
from peer.learning.modules.handing_back import as_handed_back, in_unit
from peer.learning.modules.untouched import copied_to_cpu, copied_with_base
from peer.learning.training.prior import PRIOR
from peer.learning.training.torch_learner import TorchLearner
from peer.migrate.modules import fitted_attributes
from peer.plan.tables.data import Encoding, Scale


def final_module(
    learner: TorchLearner | BlendStage, model: Vector, *, classifies: bool, on_cpu: bool
) -> nn.Module:
    """Return a module in evaluation mode that gives the outputs of `model` [e], with the learner's
    prior, or those of its blend. The learner's next call may change it. Unless it is `on_cpu`, its
    network stays on the learner's device."""
    whole = learner.whole if isinstance(learner, BlendStage) else learner
    state = local_state(whole)
    exported, prior = Network(model, state), state.get(PRIOR)

    def network(own: Any, part: Network | None) -> nn.Module:
        own.restore((part or exported).within(own.local_state()))
        is_plain = own.is_called_plainly()
        module: nn.Module = own.module((part or exported).vector)
        if on_cpu and not next(module.parameters()).is_cpu:
            module = copied_to_cpu(module)
        module = module if is_plain else Logits(module, own.caller).eval()
        return module if prior is None else _Shifted(module, prior).eval()

    if not isinstance(learner, BlendStage) or (blend := learner.blend) is None:
        return network(whole, None)
    parts: list[nn.Module] = []
    for name, part in blend.parts.items():
        if part is None or isinstance(part, Network):
            own = learner.alone.networks(encoding_of(name, blend.own)).learner
            module = copied_with_base(network(own, part))
            parts.append(nn.Sequential(module, nn.Softmax(1)) if classifies else module)
        else:
            parts.append(_Fitted(part))
    restore(whole, state)
    return _Blended(blend, parts, classifies=classifies).eval()


def bare_network(
    learner: TorchLearner | BlendStage, model: Vector, prior_bias: str | None
) -> nn.Module:
    """Return a copy of the network with the weights of `model` [e], which takes and gives what its
    own class does. The tensor `prior_bias` takes in the learner's prior. Raises UserError."""
    whole = cast(TorchLearner, learner.whole if isinstance(learner, BlendStage) else learner)
    if prior_bias is not None:
        model = with_prior(model, whole.manifest, prior_bias, local_state(whole)[PRIOR])
    network = copied_to_cpu(whole.module(model))
    return as_handed_back(network, whole.caller, was_double=whole.was_double)


_in_unit = in_unit
"""Stored pickles of networks name their hook so."""


class _Shifted(nn.Module):
    """Adds a personal prior [classes] to the logits of `module`."""

    def __init__(self, module: nn.Module, prior: Vector) -> None:
        super().__init__()
        self.module = module
        self.prior: Tensor
        self.register_buffer("prior", torch.tensor(prior, device=next(module.parameters()).device))

    def forward(self, x: Tensor) -> Tensor:
        """Return the logits [m, classes]."""
        logits: Tensor = self.module(x) + self.prior
        return logits


class _Fitted(nn.Module):
    """Inputs [m, inputs] -> the scores [m, k] of an estimator."""

    def __init__(self, estimator: Estimator) -> None:
        super().__init__()
        self._blank = with_arrays(estimator, dict.fromkeys(estimator._asdict()))
        for name, array in estimator._asdict().items():
            # ONNX takes int64 for indices. The prefix keeps clear of a module's own attributes.
            wide = array.astype(np.int64 if array.dtype.kind == "i" else np.float32)
            self.register_buffer(f"fitted_{name}", torch.from_numpy(wide))

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Take the attributes of a pickle, which may have been stored long ago."""
        state = fitted_attributes(state, lambda blank: table_tools().with_link(blank))
        super().__setstate__(state)  # type: ignore[no-untyped-call]

    def forward(self, x: Tensor) -> Tensor:
        arrays = {name: getattr(self, f"fitted_{name}") for name in self._blank._asdict()}
        scores: Tensor = with_arrays(self._blank, arrays).scores(x, torch)
        return scores


class _Blended(nn.Module):
    """Inputs [m, ...] -> what `BlendStage.outputs` returns. `parts` give the scores of the blend's
    parts, in their order."""

    def __init__(self, blend: Blend, parts: Sequence[nn.Module], *, classifies: bool) -> None:
        super().__init__()
        self._classifies = classifies
        self._least = blend.least
        self._most = blend.most
        self._weights = [*map(blend.weights.get, blend.parts)]
        self._is_apart = [encoding_of(name, blend.own) is not None for name in blend.parts]
        self._width = None if blend.own is None else blend.own.shared_width
        self.parts = nn.ModuleList(parts)
        if blend.own is not None and (target := blend.own.own.target) is not None:
            for at in np.flatnonzero(self._is_apart).tolist():
                self.parts[at] = Unscaled(parts[at], target)

    def forward(self, x: Tensor) -> Tensor:
        """Return logits, or standardised numbers, [m, k]."""
        shared, own = (x, x) if self._width is None else (x[:, : self._width], x[:, self._width :])
        scores = [
            weight * part(own if is_apart else shared)
            for weight, part, is_apart in zip(
                self._weights, self.parts, self._is_apart, strict=True
            )
        ]
        mean = torch.stack(scores).sum(dim=0)
        mean = mean if self._least is None else mean.clamp_min(self._least)
        mean = mean if self._most is None else mean.clamp_max(self._most)
        return mean.clamp_min(LEAST_PROBABLE).log() if self._classifies else mean


class _Laid(nn.Module):
    """Cells [m, columns] -> the inputs [m, width] of a layout."""

    def __init__(self, layout: Layout) -> None:
        super().__init__()
        # The prefix keeps clear of a loaded program's own attributes, such as `code`.
        for name, array in layout._asdict().items():
            if len(array):  # exporters do not take empty tensors
                self.register_buffer(f"layout_{name}", torch.from_numpy(array))

    def forward(self, x: Tensor) -> Tensor:
        layout = Layout(*(getattr(self, f"layout_{name}", ()) for name in Layout._fields))
        inputs: Tensor = layout.apply(x, torch, torch.Tensor.float)
        return inputs


class Encoded(_Laid):
    """Cells [m, columns], as `inputs.cells_of` gives them -> the outputs of `module`. It gets the
    inputs of the federation's `encoding`, and after them those of the site's `own`."""

    def __init__(
        self, module: nn.Module, encoding: Encoding, own: OwnEncoding | None = None
    ) -> None:
        super().__init__(Layout.of(encoding))
        self.module, self.own = module, None if own is None else _Laid(own.layout)

    def forward(self, x: Tensor) -> Tensor:
        """Return the outputs [m, k]."""
        shared = super().forward(x)
        inputs = shared if self.own is None else torch.cat([shared, self.own(x)], 1)
        outputs: Tensor = self.module(inputs)
        return outputs


class Unscaled(nn.Module):
    """Gives the outputs of a regression in the label's unit, as float64 if `double`."""

    def __init__(self, module: nn.Module, target: Scale, *, double: bool = False) -> None:
        super().__init__()
        self.module = module
        self.centre: Tensor
        self.scale: Tensor
        # As tensors, because ONNX would round a plain number to float32.
        kind = torch.float64 if double else torch.float32
        self.register_buffer("centre", torch.tensor([target.centre], dtype=kind))
        self.register_buffer("scale", torch.tensor([target.scale], dtype=kind))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the predictions [m, 1]."""
        outputs: torch.Tensor = self.module(x).to(self.scale.dtype) * self.scale + self.centre
        return outputs
