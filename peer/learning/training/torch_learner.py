"""Local training of one torch module by momentum SGD.

The module's parameters are views of one flat tensor, so a model enters and leaves in one copy and
an optimiser step is two or three operations, however many layers there are.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from peer.errors import UserError
from peer.learning.budget import Budget
from peer.learning.learner import LocalState, Manifest, Scores, Vector, own_figures
from peer.learning.partition import PeerData
from peer.learning.privacy import UNTRAINABLE, PrivateSgd, Sampling
from peer.learning.training.flat import IN_PLACE, FlatModule, Layout, kept_buffers, to_device
from peer.learning.training.models import GLOBAL_RNG
from peer.learning.training.schedule import (
    batches,
    epoch_orders,
    held_out,
    learning_rate,
    loss_sample,
)
from peer.learning.training.untouched import untouched
from peer.learning.trial import MADE_ANEW, not_finite
from peer.learning.user_code import user_code_errors
from peer.plan import Plan
from peer.rng import Purpose, integer_seed

_CHUNK = 200
"""Samples a forward pass when nothing is trained: bounds the memory of activations."""


class TorchLearner:
    """A `peer.learning.learner.Learner` of any `nn.Module` that maps [m, *shape] to logits.

    Which of the module's tensors are in the vector and which are its local state, `FlatModule`
    says. Takes the module over: it is moved to `device`, and its weights are those of whatever
    vector was used last.
    """

    def __init__(
        self,
        module: nn.Module,
        data: PeerData,
        plan: Plan,
        index: int,
        *,
        device: str = "cpu",
        budget: Budget | None = None,
    ) -> None:
        """Where the plan asks for privacy, `budget` is what may still be spent: all if not given.

        Raises UserError when `device` is not there or the module does not fit the data or the
        plan's privacy.
        """
        self._device = find_device(device)
        self._module = to_device(module, self._device)
        self._plan = plan
        self._index = index
        self._classes = data.classes
        self._train = self._tensors(data.train_x, data.train_y)
        self._alters_inputs = self._alters_state = False
        self._check_output(data.shape)
        self._test = self._tensors(data.test_x, data.test_y)
        self._fewest = self._fewest_in_batch()
        self._check_batch(self.samples)
        self._draws = True  # whether training draws from torch's generator; known after a round
        self._flat = FlatModule(self._module, self._device)
        self._initial = self._flat.vector()
        self._initial.flags.writeable = False
        # The round of the last `fit`, and the local state that it began with.
        self._began: tuple[int, LocalState] | None = None
        self._private: PrivateSgd | None = None
        if plan.privacy.enabled:
            self._budget = budget or Budget(plan.privacy)
            self._budget.check(*Sampling.of(plan, self.samples))
            self._private = PrivateSgd(self._module, plan, index, self.samples)

    @property
    def manifest(self) -> Manifest:
        """The layout of the vector."""
        return self._flat.manifest

    @property
    def samples(self) -> int:
        """Number of training samples."""
        return len(self._train[1])

    @property
    def epsilon(self) -> float | None:
        """What is spent of epsilon, None without privacy."""
        return None if self._private is None else self._budget.epsilon

    def initial(self) -> Vector:
        """Return w_0 [e], which nobody can write to: a large one is in memory once."""
        return self._initial

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after E local epochs of round t; as it is when that would cost more
        epsilon than is left.

        [choice] Momentum starts at zero every round: what was averaged in has no velocity.
        """
        return self._fit(model, t, None)

    def fit_near(self, model: Vector, anchor: Vector, t: int) -> Vector:
        """Return what `fit` does with the plan's proximal term towards `anchor` [e]."""
        near = torch.tensor(anchor[: self.manifest.trainable], device=self._device)
        return self._fit(model, t, near)

    def _fit(self, model: Vector, t: int, anchor: torch.Tensor | None) -> Vector:
        if self._private is not None and not self._private.begin(t, self._budget):
            return model.copy()
        self._begin(t)
        self._flat.load(model)
        self._module.train()
        lr = learning_rate(self._plan, t)
        with self._seeded(t), self._flat.momentum():
            for batch in self._batches(t):
                self._step(torch.from_numpy(batch).to(self._device), lr, anchor)
        return self._flat.vector()

    def local_state(self) -> LocalState:
        """Return a copy of the module's tensors that are no part of the vector, by name."""
        return self._flat.local_state()

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        self._flat.restore(state)
        self._began = None

    def _begin(self, t: int) -> None:
        """Begin round t, from the same local state where it is trained once more."""
        if self._began is not None and self._began[0] == t:
            self._flat.restore(self._began[1])
        self._began = t, self._flat.local_state()

    def _batches(self, t: int) -> Iterator[npt.NDArray[np.int64]]:
        if self._private is not None:
            yield from self._private.batches()
            return
        for order in epoch_orders(self._plan, self._index, t, self.samples):
            yield from batches(order, self._plan.training.batch, fewest=self._fewest)

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return each model's mean cross-entropy on round t's draw of training samples.

        A loss that is not finite comes as infinity: such a model resembles nobody's.
        """
        return self._losses(models, loss_sample(self._plan, self._index, t, self.samples))

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return each model's mean cross-entropy on the samples held out; infinity as above."""
        held = held_out(self._plan, self._index, self.samples)
        if not len(held):
            raise ValueError("no samples are held out")
        return self._losses(models, held)

    def _losses(self, models: list[Vector], samples: npt.NDArray[np.int64]) -> list[float]:
        chosen = torch.from_numpy(samples).to(self._device)
        x, y = self._train[0][chosen], self._train[1][chosen]
        losses = [self._scores(model, x, y).loss for model in models]
        return [loss if math.isfinite(loss) else math.inf for loss in losses]

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the peer's own test set."""
        return self._scores(model, *self._test)

    def predict(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[np.int64]:
        """Return the class [m] of each input [m, *shape], scaled as the training inputs are.

        Raises ValueError when the inputs have another shape.
        """
        shape = tuple(self._train[0].shape[1:])
        if inputs.shape[1:] != shape:
            raise ValueError(f"inputs have shape {inputs.shape[1:]}, not {shape}")
        x = torch.tensor(inputs, dtype=self._train[0].dtype, device=self._device)
        self._flat.load(model)
        classes = [logits.argmax(dim=1) for logits in self._logits(x)]
        return torch.cat(classes).cpu().numpy() if classes else np.empty(0, dtype=np.int64)

    def module(self, model: Vector) -> nn.Module:
        """Return the learner's own module, in evaluation mode, with the weights of `model` [e].

        For export; the next call of another method changes its weights.
        """
        self._flat.load(model)
        return self._module.eval()

    def _step(self, batch: torch.Tensor, lr: float, anchor: torch.Tensor | None) -> None:
        """One step of torch.optim.SGD: v <- mu v + (g + lambda w); w <- w - lr v.

        The parameters' gradients *are* views of v: the backward pass adds g to mu v by itself.
        """
        training, flat = self._plan.training, self._flat
        x, y = self._train[0][batch], self._train[1][batch]
        flat.velocity.mul_(training.momentum)
        if self._private is not None:
            with user_code_errors("the model failed in training"):
                flat.velocity.add_(self._private.gradient(x, y))
        else:
            with user_code_errors("the model failed in training"):
                nn.functional.cross_entropy(self._module(x), y).backward()  # type: ignore[no-untyped-call]
        flat.gather()
        with torch.no_grad():
            if training.weight_decay:
                flat.velocity.add_(flat.trained, alpha=training.weight_decay)
            if anchor is not None:
                flat.velocity.add_(flat.trained - anchor, alpha=self._plan.proximal)
            flat.trained.add_(flat.velocity, alpha=-lr)

    @contextmanager
    def _seeded(self, t: int) -> Iterator[None]:
        """Seed torch for round t (dropout), leaving its global state as it was.

        A module that drew nothing in its first round trains without the lock afterwards, side by
        side with other learners of this process. On a GPU it always takes it.
        """
        if not self._draws:
            yield
            return
        cuda = self._device.type == "cuda"
        with GLOBAL_RNG, torch.random.fork_rng(devices=[self._device] if cuda else []):
            seed = integer_seed(self._plan.seed, Purpose.DROPOUT, index=self._index, t=t)
            torch.manual_seed(seed)
            before = torch.get_rng_state()
            yield
            self._draws = cuda or not torch.equal(before, torch.get_rng_state())

    def _logits(self, x: torch.Tensor) -> Iterator[torch.Tensor]:
        """Yield the logits of parts of inputs, which are left as they are; so is local state."""
        self._module.eval()
        before = self._flat.local_state() if self._alters_state else None
        for part in torch.split(x, _CHUNK):
            with torch.inference_mode(), user_code_errors("the model failed in evaluation"):
                logits = self._module(part.clone() if self._alters_inputs else part)
            yield logits
        if before is not None:
            self._flat.restore(before)

    def _scores(self, model: Vector, x: torch.Tensor, y: torch.Tensor) -> Scores:
        self._flat.load(model)
        right, loss, predicted = 0.0, 0.0, []
        for logits, labels in zip(self._logits(x), torch.split(y, _CHUNK), strict=True):
            predicted.append(logits.argmax(dim=1))
            right += float((predicted[-1] == labels).sum())
            loss += float(nn.functional.cross_entropy(logits, labels, reduction="sum"))
        classes = torch.cat(predicted).cpu().numpy()
        return Scores(right / len(y), loss / len(y), own_figures(y.cpu().numpy(), classes))

    def _tensors(
        self, x: npt.NDArray[Any], y: npt.NDArray[np.int64]
    ) -> tuple[torch.Tensor, torch.Tensor]:
        return torch.from_numpy(x).to(self._device), torch.from_numpy(y).to(self._device)

    # Whether the module can be trained

    def try_step(self, others: Iterable[int] = ()) -> None:
        """Train on one batch, then restore everything: weights, buffers, generators, budget.

        Also tries the smallest batch of a round, and one input in evaluation. `others`: numbers of
        training samples of the peers that this learner stands for. Raises UserError.
        """
        self._check_start()
        state, draws, sizes = self._flat.local_state(), self._draws, self._batch_sizes(others)
        order = next(epoch_orders(self._plan, self._index, 1, self.samples))
        with self._seeded(0):
            with untouched(self._module):
                for size in sizes:
                    with self._flat.momentum():
                        self._try_batch(torch.from_numpy(np.resize(order, size)).to(self._device))
                outputs = [self._output_of_one(), self._output_of_one()]
                trained = self._flat.local_state()
            self._flat.restore(trained)
            self._check_kept(*outputs)
        self._draws = draws
        self._flat.load(self._initial)
        self._flat.restore(state)

    def _output_of_one(self) -> torch.Tensor:
        """Return the logits of one input in evaluation. Raises UserError."""
        self._module.eval()
        torch.manual_seed(0)
        with torch.inference_mode(), user_code_errors("the model failed in evaluation"):
            output = self._module(self._train[0][:1].clone())
        self._check_logits(output, 1)
        return output.clone()  # type: ignore[no-any-return]

    def _check_kept(self, output: torch.Tensor, again: torch.Tensor) -> None:
        """Raise UserError when training changed state beyond parameters and buffers that the logits
        depend on: it would be lost with the process.

        `output`, `again`: logits before that state was restored; if they differ, nothing is known.
        """
        with untouched(self._module):
            bare = self._output_of_one()
        if _close(output, again) and not _close(output, bare):
            raise UserError(
                "training changes attributes of the model that its outputs depend on, and they are "
                "no part of it when it is kept",
                "make them buffers: self.register_buffer(name, tensor)",
            )

    def check_same(self, module: nn.Module) -> None:
        """Raise UserError when `module`, from the same factory, computes something else: the kept
        model could not be built again. Call before the learner is used."""
        module = to_device(module, self._device)
        with GLOBAL_RNG, torch.random.fork_rng(devices=[]), untouched(self._module):
            torch.manual_seed(integer_seed(self._plan.seed, Purpose.INITIAL_WEIGHTS))
            with torch.no_grad(), user_code_errors("the model failed in evaluation"):
                module.eval()(self._train[0].new_zeros(2, *self._train[0].shape[1:]))
            outputs = []
            for each in (self._module, self._module, module):
                torch.manual_seed(0)
                with torch.no_grad(), user_code_errors("the model failed in evaluation"):
                    outputs.append(each.eval()(self._train[0][:2].clone()))
        if _close(outputs[0], outputs[1]) and not _close(outputs[0], outputs[2]):
            raise UserError(
                "the model factory makes another model every time: it computes other outputs",
                MADE_ANEW,
            )

    def _batch_sizes(self, others: Iterable[int]) -> list[int]:
        """Return the first and the smallest number of samples of the batches of a round."""
        size = self._plan.training.batch
        if self._private is not None:
            return [min(size, self.samples), 1]
        first, smallest = 0, size
        for samples in (self.samples, *others):
            self._check_batch(samples)
            trained = np.arange(samples - self._plan.held_out(samples))
            *_, last = parts = batches(trained, size, fewest=self._fewest)
            first, smallest = first or len(parts[0]), min(smallest, len(last))
        return [first] if smallest == first else [first, smallest]

    def _try_batch(self, batch: torch.Tensor) -> None:
        """Train on one batch, without a change of the weights."""
        x, y = self._train[0][batch], self._train[1][batch]
        private, before = self._private, self._flat.layout()
        what, hint = "the model cannot be trained", ""
        if private is not None:
            what, hint = UNTRAINABLE
        elif len(y) < min(self._plan.training.batch, self.samples):
            hint = f"the smallest batch of a round is of {len(y)}: change training.batch"
        if private is not None:
            private.clear()
        self._module.train()
        with user_code_errors(what, hint):
            logits = self._module(x.clone())
        self._check_logits(logits, len(y), " in training")
        if not logits.requires_grad:
            raise UserError(
                "the output of the model has no gradient: it would learn nothing",
                "forward must neither run under torch.no_grad() nor detach what it computes",
            )
        reduction = "mean" if private is None else "sum"
        with user_code_errors(what, hint):
            loss = nn.functional.cross_entropy(logits, y, reduction=reduction)
            if not math.isfinite(float(loss.detach())):
                raise not_finite("the loss of the first batch", x)
            loss.backward()  # type: ignore[no-untyped-call]
        self._flat.gather()
        self._check_layout(before)
        if private is not None:
            self._check_statistics()
            with user_code_errors(what, hint):
                private.check_gradients(x, y)
        else:
            self._check_gradients(x)

    def _check_start(self) -> None:
        """Raise UserError when the module starts with values that are not finite."""
        arrays = self.manifest.unflatten(self._initial)
        for entry in self.manifest.entries:
            if np.isfinite(arrays[entry.name]).all():
                continue
            raise UserError(
                f"the model starts with values in {entry.name} that are not finite",
                "its factory must give every parameter a value"
                if entry.trainable
                else "what is no number to exchange, such as a mask, is a buffer of bool, or one "
                "with persistent=False",
            )

    def _check_layout(self, before: Layout) -> None:
        """Raise UserError when training has changed which tensors there are, or their shapes."""
        after = self._flat.layout()
        for name in before.keys() | after.keys():
            if before.get(name) != after.get(name):
                raise UserError(
                    f"the model makes or changes its tensor {name} in training", IN_PLACE
                )

    def _check_gradients(self, x: torch.Tensor) -> None:
        """Raise UserError when a gradient is not finite, or is not where it is looked for."""
        start = 0
        parameters = dict(self._module.named_parameters())
        for entry in self.manifest.entries[: len(parameters)]:
            if not entry.trainable:
                break
            gradient = parameters[entry.name].grad
            own = self._flat.velocity[start : start + entry.size]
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
        start = self.manifest.trainable
        for entry in self.manifest.entries:
            if entry.trainable:
                continue
            own = self._flat.flat[start : start + entry.size].cpu().numpy()
            if not np.array_equal(own, self._initial[start : start + entry.size]):
                raise UserError(
                    f"privacy: the model changes its buffer {entry.name} in training, and DP-SGD "
                    "adds no noise to it",
                    "leave statistics of the inputs out of the model",
                )
            start += entry.size

    def _check_output(self, shape: tuple[int, ...]) -> None:
        """Run two inputs through; this also creates the parameters of torch's lazy layers.

        The buffers that there are stay as they were.
        """
        self._module.eval()
        put_back = kept_buffers(self._module)
        x = self._train[0].new_zeros(2, *shape)
        version = x._version
        with GLOBAL_RNG, torch.random.fork_rng(devices=[]), torch.no_grad():
            torch.manual_seed(integer_seed(self._plan.seed, Purpose.INITIAL_WEIGHTS))
            with user_code_errors(f"the model cannot take inputs of shape {shape}"):
                output = self._module(x)
        self._check_logits(output, 2)
        self._alters_inputs = x._version != version
        self._alters_state = put_back()

    def _check_logits(self, output: Any, inputs: int, when: str = "") -> None:
        """Raise UserError unless `output` are the logits of so many inputs."""
        is_tensor = isinstance(output, torch.Tensor)
        given = (is_tensor and tuple(output.shape)) or type(output).__name__
        wanted = (inputs, self._classes)
        if given != wanted:
            few = {1: "one input", 2: "two inputs"}
            raise UserError(
                f"the model gives {given} for {few.get(inputs, f'{inputs} inputs')}{when}, not "
                f"logits of shape {wanted}",
                "squeeze() and the like must keep the axis of the samples"
                if inputs == 1
                else f"its last layer must have {self._classes} outputs, one a class",
            )
        if not output.is_floating_point():
            raise UserError(f"the model gives {output.dtype}{when}, not logits of float32")

    def _check_batch(self, samples: int) -> None:
        """Raise UserError when so many training samples make no batch for the module."""
        if min(samples, self._plan.training.batch) < self._fewest:
            raise UserError("a model with BatchNorm needs 2 training samples and a batch of 2")

    def _fewest_in_batch(self) -> int:
        """Return 2 for a module with BatchNorm, which cannot be trained on one sample, else 1."""
        norm = nn.modules.batchnorm._BatchNorm
        normalises = any(
            isinstance(part, norm) or getattr(part, "original_name", "").startswith("BatchNorm")
            for part in self._module.modules()  # a scripted module has its kind by name alone
        )
        return 2 if normalises else 1


def _close(output: torch.Tensor, other: torch.Tensor) -> bool:
    """Tell whether logits are the same but for rounding."""
    return torch.allclose(output, other, rtol=1e-4, atol=1e-6, equal_nan=True)


def find_device(name: str) -> torch.device:
    """Return the device of a name, cpu or cuda, ready for products in float32.

    TF32, which torch lets cuDNN's convolutions take by default, is switched off in this process:
    of an operand it keeps ten bits, and no GPU would agree with a CPU any more. Raises UserError
    when there is no such device.
    """
    try:
        device = torch.device(name)
    except RuntimeError:
        raise UserError(f"there is no device {name!r}", "use cpu or cuda") from None
    if device.type not in ("cpu", "cuda"):
        raise UserError(f"the device {name!r} is not supported", "use cpu or cuda")
    if device.type == "cuda" and (device.index or 0) >= torch.cuda.device_count():
        raise UserError(f"the device {name} is not there: torch finds no such GPU", "use cpu")
    if device.type == "cuda":
        torch.backends.cuda.matmul.allow_tf32 = False
        torch.backends.cudnn.allow_tf32 = False
    return device
