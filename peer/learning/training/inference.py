"""Applies models to samples without training them: their outputs, losses and scores."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from peer.base.user_code import user_code_errors
from peer.learning.learner import Scores, Vector
from peer.learning.modules.calling import Caller, Given, InParts
from peer.learning.modules.flat import FlatWeights
from peer.learning.modules.statistics import learning_norms, measuring
from peer.learning.training.loader_inputs import LoaderInputs
from peer.learning.training.optimisation import Loss
from peer.learning.training.scoring import Scorer
from peer.learning.training.streamed import Inputs
from peer.learning.training.tasks import loss_units

_SIZED_TOGETHER = 64
"""[choice] Samples that a module with sizes divides among its forward passes."""


class Inference(NamedTuple):
    """A `TorchLearner`'s module in evaluation. Each model [e] that it is given is loaded into it.

    Attributes:
        initial: w_0 [e].
        prior: what is added to the logits [k], if anything.
        resting: the parts that the user has left in evaluation mode.
        chunk: the most samples of one forward pass.
        alters_inputs, alters_state: whether a forward pass changes these.
        has_modes: whether the module's parts may be in another mode than itself.
    """

    module: nn.Module
    flat: FlatWeights
    initial: Vector
    caller: Caller
    loss: Loss
    prior: torch.Tensor | None
    resting: Sequence[nn.Module]
    chunk: int
    alters_inputs: bool
    alters_state: bool
    has_modes: bool

    def outputs(self, x: Inputs) -> Iterator[torch.Tensor]:
        """Yield the loaded model's outputs of parts of inputs, which are left as they are; so is
        local state."""
        if self.module.training or self.has_modes:
            self.module.eval()
        before = self.flat.local_state() if self.alters_state else None
        for part in self._parts(x):
            with torch.inference_mode(), user_code_errors("the model failed in evaluation"):
                logits = self._answers(part.clone() if self.alters_inputs else part)
                logits = shifted(logits, self.prior)
            yield logits
        if before is not None:
            self.flat.restore(before)

    def _parts(self, x: Inputs) -> Iterator[Given]:
        module = self.module
        if isinstance(x, LoaderInputs):
            yield from x.parts(self.chunk)
        else:
            has_sizes = isinstance(module, InParts) and module.has_sizes
            size = _SIZED_TOGETHER if has_sizes else self.chunk
            yield from (x[at : at + size] for at in range(0, len(x), size))

    def _answers(self, x: Given) -> Any:
        module = self.module
        if not (isinstance(module, InParts) and module.has_sizes and isinstance(x, torch.Tensor)):
            return self.caller(module, x)
        parts = module.parts_of(x)
        outputs = torch.cat([self.caller(module, x[places]) for places in parts])
        return outputs[torch.cat([*parts]).argsort()]

    def side_by_side(
        self, modules: Sequence[nn.Module], x: Inputs, between: Callable[[], None]
    ) -> list[npt.NDArray[Any]]:
        """Return the outputs [m, k] of each of some other modules, which take turns with each part
        of the inputs. `between` is called after each part."""
        others = (self._replace(module=own, alters_state=False, has_modes=False) for own in modules)
        parts = []
        try:
            for outputs in zip(*(other.outputs(x) for other in others), strict=True):
                parts.append([*map(as_array, outputs)])
                between()
        finally:
            between()
        return [*map(np.concatenate, zip(*parts, strict=True))]

    def scores(self, model: Vector, x: Inputs, y: torch.Tensor, scorer: Scorer) -> Scores:
        """Return the scores of a model on m samples, with a loss that weighs all classes alike."""
        self.flat.load(model)
        unweighted, total, parts = Loss(self.loss.task), 0.0, []
        for outputs, labels in self._with_labels(x, y):
            total += unweighted.summed(outputs, labels)
            parts.append(scorer.reduce(as_array(outputs)))
        loss = total / loss_units(self.loss.task, y)
        return scorer.scores(y.cpu().numpy(), np.concatenate(parts), loss)

    def mean_loss(self, model: Vector, x: Inputs, y: torch.Tensor) -> float:
        """Return the loss of a model on m samples, as training weighs them."""
        self.flat.load(model)
        total = 0.0
        for outputs, labels in self._with_labels(x, y):
            total += self.loss.summed(outputs, labels)
        return total / self.units(y)

    def units(self, y: torch.Tensor) -> float:
        """Return what the summed loss of labels [m, ...] is divided by."""
        weights = self.loss.weights
        return loss_units(self.loss.task, y) if weights is None else float(weights[y].sum())

    def judged(
        self, models: list[Vector], x: Inputs, y: torch.Tensor, score: Callable[..., Any]
    ) -> list[list[Any]]:
        """Return by model the `score` of each batch's outputs and labels, for which BatchNorm takes
        that batch's statistics."""
        scores = []
        for model in models:
            self.flat.load(model)
            with measuring(self.norms(model)):
                scores.append([score(*batch) for batch in self._with_labels(x, y)])
        return scores

    def with_own_statistics(self, model: Vector, x: Inputs, y: torch.Tensor) -> Vector:
        """Return a model with BatchNorm's statistics of m samples, if that lowers their loss."""
        with measuring(self.norms(model)):
            self.mean_loss(model, x, y)
        own = self.flat.vector()
        return own if self.mean_loss(own, x, y) < self.mean_loss(model, x, y) else model

    def norms(self, model: Vector) -> list[Any]:
        """Return the layers of BatchNorm whose statistics a model has learned."""
        norms = learning_norms(self.module, self.flat.manifest, self.initial, model)
        return [norm for norm in norms if norm not in self.resting]

    def _with_labels(
        self, x: Inputs, y: torch.Tensor
    ) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        done = 0
        for outputs in self.outputs(x):
            yield outputs, y[done : done + len(outputs)]
            done += len(outputs)


def shifted(logits: torch.Tensor, prior: torch.Tensor | None) -> torch.Tensor:
    """Return logits [m, k] with the prior [k]."""
    return logits if prior is None else logits + prior


def as_array(outputs: torch.Tensor) -> npt.NDArray[Any]:
    """Return outputs for numpy, which has no bfloat16."""
    return (outputs.float() if outputs.itemsize < 4 else outputs).numpy(force=True)
