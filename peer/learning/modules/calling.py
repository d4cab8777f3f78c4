"""The one place where a torch module gets its inputs, and where its outputs become a task's."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

import torch
from torch import Tensor, nn

from peer.compute.dry_step import Seen, dry_step
from peer.compute.steps import Step
from peer.data.dataset.calling import Calling
from peer.data.dataset.fields import Field
from peer.data.sources.own_module import batches
from peer.data.sources.own_module.label_unit import scale_of
from peer.plan.tables.data import Scale


class InParts(nn.Module):
    """A module that treats samples apart, and takes at most `at_once` of them in a forward pass.
    The gradient of a larger batch is summed over its parts. If it `has_sizes`, `at_once` holds for
    the largest samples, and it takes more of smaller ones."""

    at_once: int
    has_sizes = False

    def parts_of(self, x: Tensor, /) -> Sequence[Tensor]:
        """Return the places of some samples [m, ...] that each forward pass takes, in any order."""
        return torch.split(torch.arange(len(x)), self.at_once)


@dataclass(frozen=True)
class Batch:
    """A batch of a user's loader, on the module's device.

    Attributes:
        inputs: by name, as the module takes them.
        size: the number of samples; 0 if only the outputs can tell.
        label: as the loader gives it; None for a prediction.
        whole: the batch as a training step gets it; None for a prediction.
        order: where each sample that was asked for is, if `collate_fn` has sorted them.
        step: the user's, if its loss scores the batch.
    """

    inputs: Mapping[str, Any]
    size: int
    label: Any = None
    whole: Any = None
    order: Sequence[int] | None = None
    step: Step | None = None

    def __len__(self) -> int:
        return self.size if self.order is None else len(self.order)

    def clone(self) -> Batch:
        """Return a batch whose inputs the module may change."""
        inputs = {
            name: x.clone() if isinstance(x, Tensor) else x for name, x in self.inputs.items()
        }
        return replace(self, inputs=inputs)

    def __getitem__(self, rows: slice) -> Batch:
        """Return the first samples of a batch that torch has collated."""
        if rows.stop >= len(self):
            return self
        inputs, label = batches.mapped(lambda part: part[rows], [self.inputs, self.label])
        return Batch(inputs, rows.stop, label)


Given = Tensor | Batch
"""What a module is called with. A tensor [m, ...] holds several inputs packed."""


def first_tensor(x: Given) -> Tensor:
    """Return the first input that is a tensor, for a message on its range."""
    return x if isinstance(x, Tensor) else [*batches.tensors_in(x.inputs), torch.zeros(1)][0]


class Tallying(Protocol):
    """See `peer.learning.training.tallied_tasks`."""

    def tally(self, outputs: Tensor, labels: Tensor) -> Tensor: ...
    def answers(self, outputs: Tensor) -> Tensor: ...


@dataclass(frozen=True)
class Caller:
    """Calls modules as their card says. The default gives a tensor, and finds the logits.

    Attributes:
        calling: see `Calling`.
        fields: the inputs that a tensor is packed of; none if it is the only input itself.
        target: the scale by which a regression's labels were standardised.
        is_of_two_classes: whether a single output is the logit of the second class.
        task: the task, if its labels are arrays.
    """

    calling: Calling = dataclasses.field(default_factory=Calling)
    fields: tuple[Field, ...] = ()
    target: Scale | None = None
    is_of_two_classes: bool = False
    task: Tallying | None = None

    def __call__(self, module: nn.Module, x: Given) -> Any:
        """Return the outputs that the task takes: logits [m, classes], standardised numbers [m, 1],
        or tallies. What is no tensor is returned as it is, for the trial to name."""
        return self.with_losses(module, x)[0]

    def with_losses(self, module: nn.Module, x: Given) -> tuple[Any, list[Tensor]]:
        """Return those outputs, and the losses that the module has returned beside them."""
        batch = x if isinstance(x, Batch) else Batch({}, 0)
        is_scored = batch.whole is not None or batch.label is not None
        if self.task is not None and is_scored and self.calling.label_kind == "loss":
            loss = self._own_loss(module, batch)
            return self.task.tally(loss.expand(len(batch), 1), loss), [loss]
        output = self._forward(module, x, labelled=module.training)
        outputs = self._adapted(output, batch.size or len(x))
        if self.task is not None and is_scored:
            outputs = self.task.tally(outputs, batch.label)
        elif self.task is not None:
            outputs = self.task.answers(outputs)
        if batch.order is not None:
            outputs = outputs[list(batch.order)]
        return outputs, batches.losses_of(output)

    def logits(self, module: nn.Module, x: Given) -> Any:
        """Return the outputs of inputs before any tally, in a way that an exporter can trace."""
        size = x.size if isinstance(x, Batch) else x.shape[0]
        return self._adapted(self._forward(module, x, labelled=False), size)

    def raw(self, module: nn.Module, x: Given) -> Any:
        """Return that part of what `forward` gives which the answers are made of, as it is."""
        return batches.logits_of(self._forward(module, x, labelled=False), self.calling.output)

    def _forward(self, module: nn.Module, x: Given, *, labelled: bool) -> Any:
        calling = self.calling
        if isinstance(x, Tensor) and not self.fields:
            return batches.network_in(module)(x)
        inputs = x.inputs if isinstance(x, Batch) else unpacked(x, self.fields)
        passing = calling.passing if calling.inputs else batches.usual_passing(module, [*inputs])
        label = {}
        if labelled and calling.returns_loss and isinstance(x, Batch) and x.label is not None:
            label = {str(batches.label_keyword(module, calling)): x.label}
        return batches.call(module, inputs, passing, **label)

    def _own_loss(self, module: nn.Module, batch: Batch) -> Tensor:
        if self.calling.returns_loss:
            return batches.losses_of(self._forward(module, batch, labelled=True))[0]
        dry_step(module, batch.step, batch.whole, seen := Seen())
        if seen.loss is None:
            raise ValueError("the training step has computed no loss")
        return seen.loss.mean()

    def _adapted(self, output: Any, samples: int) -> Any:
        calling = self.calling
        outputs = batches.logits_of(output, calling.output)
        if not isinstance(outputs, Tensor) or not outputs.is_floating_point():
            return outputs
        if calling.inputs:
            outputs = batches.with_sample_axis(outputs, samples).float()
            if outputs.ndim == 1 or (outputs.ndim > 2 and calling.label_kind == "single"):
                outputs = outputs.reshape(outputs.shape[0], -1)
        if calling.gives_probabilities:
            outputs = torch.logit(outputs, eps=1e-7)
        if self.is_of_two_classes and math.prod(outputs.shape[1:]) == 1:
            # The cross-entropy of the logits (0, z) is the binary one of z.
            outputs = nn.functional.pad(outputs.reshape(-1, 1), (1, 0))
        if self.target is not None and calling.unit != "standardised":
            in_unit = outputs * scale_of(calling.unit, self.target).scale
            outputs = (in_unit - self.target.centre) / self.target.scale
        return outputs


PLAIN = Caller()


def unpacked(x: Tensor, fields: Sequence[Field]) -> dict[str, Tensor]:
    """Return the inputs by name, and in their own types, of packed samples x [m, ...]."""
    parts = torch.split(x.flatten(1), [math.prod(field.shape) for field in fields], dim=1)
    return {
        field.name: part.reshape(-1, *field.shape).to(getattr(torch, field.dtype)).contiguous()
        for field, part in zip(fields, parts, strict=True)
    }


class Logits(nn.Module):
    """A module that returns nothing but the logits of another: exports and blends need that."""

    def __init__(self, module: nn.Module, caller: Caller) -> None:
        super().__init__()
        self.module = module
        self._caller = caller

    def forward(self, x: Given) -> Tensor:
        """Return the logits [m, k]."""
        logits: Tensor = self._caller.logits(self.module, x)
        return logits
