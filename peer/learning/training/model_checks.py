"""Checks that a torch module and a loss can be trained, kept and built again."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from peer.base.logs import warn_once
from peer.base.rng import GLOBAL_RNG, Purpose, integer_seed
from peer.base.user_code import user_code_errors
from peer.compute.seeding import seed_torch, seeded, torch_generators_kept
from peer.errors import ModuleFailsError, UserError
from peer.learning.learner import Vector
from peer.learning.modules.calling import Caller, Given, first_tensor
from peer.learning.modules.flat import IN_PLACE, FlatWeights, Layout
from peer.learning.modules.untouched import kept_buffers, untouched
from peer.learning.modules.weights import not_finite_at_start
from peer.learning.training.loader_inputs import LoaderInputs
from peer.learning.training.optimisation import Loss
from peer.learning.training.privacy import UNTRAINABLE, PrivateSgd
from peer.learning.training.schedule import batches
from peer.learning.training.streamed import Inputs
from peer.learning.trial import MADE_ANEW, not_finite
from peer.plan import Plan


@dataclass(frozen=True)
class ModelTrial:
    """A learner's parts on trial: w_0 [e], its training inputs and labels, and k (`width`)."""

    module: nn.Module
    flat: FlatWeights
    initial: Vector
    train: tuple[Inputs, torch.Tensor]
    plan: Plan
    loss: Loss
    width: int
    private: PrivateSgd | None
    caller: Caller
    blank: Given
    at_once: int | None = None
    """The most inputs of a forward pass, where a batch is trained in parts."""

    def run(self, order: npt.NDArray[np.int64], others: Iterable[int]) -> None:
        """Try batches of the samples `order`, as `TorchLearner.try_step` says. The caller seeds
        torch, and restores weights and local state. Raises UserError."""
        self.check_start()
        sizes, device = self._batch_sizes(others), self.train[0].device
        with untouched(self.module):
            for size in sizes:
                rows = np.resize(order, min(size, self.at_once or size))
                with self.flat.momentum():
                    self._try_batch(torch.from_numpy(rows).to(device))
            outputs = [self._output_of_one(), self._output_of_one()]
            trained = self.flat.local_state()
        self.flat.restore(trained)
        self._check_kept(*outputs)

    @property
    def _fewest(self) -> int:
        """A user's `collate_fn` may never have been given a single sample."""
        return 2 if isinstance(self.train[0], LoaderInputs) else 1

    def _output_of_one(self) -> torch.Tensor:
        """Return the logits of one input in evaluation. Raises UserError."""
        self.module.eval()
        seed_torch(0)
        with torch.inference_mode(), user_code_errors("the model failed in evaluation"):
            x = self.train[0][: self._fewest].clone()
            output = self.caller(self.module, x)
        _check_logits(output, len(x), self.width, self.caller)
        return output.clone()  # type: ignore[no-any-return]

    def _check_kept(self, output: torch.Tensor, again: torch.Tensor) -> None:
        """Raise UserError when training changed state beyond parameters and buffers that the logits
        depend on: it would be lost with the process.

        `output`, `again`: logits before that state was restored; if they differ, nothing is known.
        """
        with untouched(self.module):
            bare = self._output_of_one()
        if _close(output, again) and not _close(output, bare):
            raise UserError(
                "training changes attributes of the model that its outputs depend on, and they are "
                "no part of it when it is kept",
                "make them buffers: self.register_buffer(name, tensor)",
            )

    def check_same(self, module: nn.Module) -> None:
        """Raise UserError when `module`, from the same factory, computes something else."""
        with GLOBAL_RNG, torch_generators_kept(), untouched(self.module):
            seed_torch(integer_seed(self.plan.seed, Purpose.INITIAL_WEIGHTS))
            with torch.no_grad(), user_code_errors("the model failed in evaluation"):
                self.caller(module.eval(), self.blank.clone())
            outputs = []
            for each in (self.module, self.module, module):
                seed_torch(0)
                with torch.no_grad(), user_code_errors("the model failed in evaluation"):
                    outputs.append(self.caller(each.eval(), self.train[0][:2].clone()))
        if _close(outputs[0], outputs[1]) and not _close(outputs[0], outputs[2]):
            raise UserError(
                "the model factory makes another model every time: it computes other outputs",
                MADE_ANEW,
            )

    def _batch_sizes(self, others: Iterable[int]) -> list[int]:
        """Return the first and the smallest number of samples of the batches of a round."""
        size = self.plan.training.batch
        if self.private is not None:
            return [min(size, len(self.train[1])), 1]
        first, smallest, fewest = 0, size, fewest_in_batch(self.module)
        for samples in (len(self.train[1]), *others):
            check_batch(self.plan, samples, fewest)
            trained = np.arange(samples - self.plan.held_out(samples))
            if self.plan.training.steps is not None:
                trained = trained[:size]
            *_, last = parts = batches(trained, size, fewest=fewest)
            first, smallest = first or len(parts[0]), min(smallest, len(last))
        return [first] if smallest == first else [first, smallest]

    def _try_batch(self, batch: torch.Tensor) -> None:
        """Train on one batch, without a change of the weights."""
        x = self.train[0][batch]
        y = self.train[1][batch][: len(x)]
        private, before = self.private, self.flat.layout()
        what, hint = "the model cannot be trained", ""
        if private is not None:
            what, hint = UNTRAINABLE
            private.clear()
        elif self.at_once is None and len(y) < min(self.plan.training.batch, len(self.train[1])):
            hint = f"the smallest batch of a round is of {len(y)}: change training.batch"
        self.module.train()
        # A hint points to the plan, and not to the module.
        with user_code_errors(what, hint, UserError if hint else ModuleFailsError):
            logits = self.caller(self.module, x.clone())
        _check_logits(logits, len(y), self.width, self.caller, " in training")
        if not logits.requires_grad:
            raise UserError(
                "the output of the model has no gradient: it would learn nothing",
                "forward must neither run under torch.no_grad() nor detach what it computes",
            )
        if self.plan.task.kind == "custom":
            self._check_loss(logits, y)
        elif type(logits.grad_fn).__name__.startswith(("Sigmoid", "Softmax")):
            warn_once(
                "the model ends in a sigmoid or softmax, which distorts its predictions; leave "
                "that out, since its outputs count as logits, or as a standardised number"
            )
        with user_code_errors(what, hint):
            loss = self.loss(logits, y, "mean" if private is None else "sum")
            if not math.isfinite(float(loss.detach())):
                raise not_finite("the loss of the first batch", first_tensor(x))
            loss.backward()  # type: ignore[no-untyped-call]
        self.flat.gather()
        self._check_layout(before)
        if private is not None:
            self._check_statistics()
            with user_code_errors(what, hint):
                private.check_gradients(x, y)
        else:
            self._check_gradients(first_tensor(x))

    def check_start(self) -> None:
        """Raise UserError when the module starts with values that are not finite."""
        arrays = self.flat.manifest.unflatten(self.initial)
        for entry in self.flat.manifest.entries:
            if np.isfinite(arrays[entry.name]).all():
                continue
            if not entry.trainable:
                raise not_finite_at_start(entry.name)
            raise UserError(
                f"the model starts with values in {entry.name} that are not finite",
                "its factory must give every parameter a value",
            )

    def _check_layout(self, before: Layout) -> None:
        """Raise UserError when training has changed which tensors there are, or their shapes."""
        after = self.flat.layout()
        for name in before.keys() | after.keys():
            if before.get(name) != after.get(name):
                raise UserError(
                    f"the model makes or changes its tensor {name} in training", IN_PLACE
                )

    def _check_gradients(self, x: torch.Tensor) -> None:
        """Raise UserError when a gradient is not finite, or is not where it is looked for."""
        start = 0
        parameters = dict(self.module.named_parameters())
        for entry in self.flat.manifest.entries[: len(parameters)]:
            if not entry.trainable:
                break
            gradient = parameters[entry.name].grad
            own = self.flat.velocity[start : start + entry.size]
            if gradient is None or gradient.data_ptr() != own.data_ptr():
                raise UserError(
                    f"the model replaces the gradient of its parameter {entry.name}",
                    "leave zero_grad() and .grad to the training",
                )
            if not bool(torch.isfinite(own).all()):
                raise not_finite(f"the gradient of {entry.name} in the first batch", x)
            start += entry.size

    def _check_statistics(self) -> None:
        """Raise UserError when training changes buffers that would be sent without noise."""
        manifest = self.flat.manifest
        before = manifest.unflatten(self.initial)
        now = manifest.unflatten(self.flat.flat.cpu().numpy())
        for entry in manifest.entries:
            if not entry.trainable and not np.array_equal(now[entry.name], before[entry.name]):
                raise UserError(
                    f"privacy: the model changes its buffer {entry.name} in training, and DP-SGD "
                    "adds no noise to it",
                    "leave statistics of the inputs out of the model",
                )

    def _check_loss(self, outputs: torch.Tensor, y: torch.Tensor) -> None:
        """Raise UserError unless a task of one's own gives each sample a loss to train by."""
        with user_code_errors("the task's loss failed"):
            each: object = self.loss.task.loss(outputs.clone(), y.clone())
        if not isinstance(each, torch.Tensor) or each.shape != (len(y),):
            given = tuple(each.shape) if isinstance(each, torch.Tensor) else type(each).__name__
            raise UserError(
                f"the task's loss gives {given}, not a tensor of shape {(len(y),)}",
                'return one value per sample: reduction="none", then the mean over the labels',
            )
        if bool((each < 0).any()):
            raise UserError(
                "the task's loss is negative, and peers compare ratios of losses", "add a constant"
            )


class Conduct(NamedTuple):
    """Whether a module alters its inputs or its buffers in evaluation."""

    alters_inputs: bool
    alters_state: bool


def check_output(module: nn.Module, x: Given, width: int, seed: int, caller: Caller) -> Conduct:
    """Run two inputs through; this also creates the parameters of torch's lazy layers.

    The buffers that there are stay as they were. Raises UserError unless the outputs are [2,
    width].
    """
    module.eval()
    put_back = kept_buffers(module)
    first = first_tensor(x)
    version = first._version
    with (
        seeded(integer_seed(seed, Purpose.INITIAL_WEIGHTS)),
        torch.no_grad(),
        user_code_errors(
            f"the model cannot take inputs of shape {tuple(first.shape[1:])}", kind=ModuleFailsError
        ),
    ):
        output = caller(module, x)
    _check_logits(output, len(x), width, caller)
    return Conduct(first._version != version, put_back())


def _check_logits(output: Any, inputs: int, width: int, caller: Caller, when: str = "") -> None:
    """Raise UserError unless `output` are the logits of so many inputs."""
    if caller.calling.label_kind != "single":  # its outputs may have any shape
        return
    is_tensor = isinstance(output, torch.Tensor)
    given = (is_tensor and tuple(output.shape)) or type(output).__name__
    wanted = (inputs, width)
    if given != wanted:
        few = {1: "one input", 2: "two inputs"}
        raise UserError(
            f"the model gives {given} for {few.get(inputs, f'{inputs} inputs')}{when}, not "
            f"logits of shape {wanted}",
            "return a tensor, a tuple that begins with it, or a dict with the key logits"
            if not is_tensor
            else "squeeze() and the like must keep the axis of the samples"
            if inputs == 1
            else "its last layer must have 1 output, whose axis stays"
            if width == 1
            else f"its last layer must have {width} outputs, one a class, and no sigmoid",
        )
    if not output.is_floating_point():
        raise UserError(f"the model gives {output.dtype}{when}, not logits of float32")


def check_batch(plan: Plan, samples: int, fewest: int) -> None:
    """Raise UserError when so many training samples make no batch for the module."""
    if min(samples, plan.training.batch) < fewest:
        raise UserError("a model with BatchNorm needs 2 training samples and a batch of 2")


def fewest_in_batch(module: nn.Module) -> int:
    """Return 2 for a module with BatchNorm, which cannot be trained on one sample, else 1."""
    norm = nn.modules.batchnorm._BatchNorm
    normalises = any(
        isinstance(part, norm) or getattr(part, "original_name", "").startswith("BatchNorm")
        for part in module.modules()  # a scripted module has its kind by name alone
    )
    return 2 if normalises else 1


def _close(output: torch.Tensor, other: torch.Tensor) -> bool:
    """Tell whether logits are the same but for rounding."""
    return torch.allclose(output, other, rtol=1e-4, atol=1e-6, equal_nan=True)
