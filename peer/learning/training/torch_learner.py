"""Local training of one torch module by momentum SGD or AdamW.

The module's parameters are views of one flat tensor, so a model enters and leaves in one copy and
an optimiser step is a few operations, however many layers there are.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Self

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from peer.base.rng import GLOBAL_RNG, Purpose, integer_seed
from peer.base.user_code import user_code_errors
from peer.compute.device import find_device
from peer.data.dataset.dataset import is_text
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import PeerData
from peer.learning.learner import UNTESTED, LocalState, Manifest, Scores, Vector
from peer.learning.modules.calling import InParts, Logits, logits_of
from peer.learning.modules.flat import FlatModule, to_device
from peer.learning.modules.frozen import FrozenTensors
from peer.learning.modules.layer_groups import layer_groups
from peer.learning.modules.untouched import untouched
from peer.learning.task_check import check_metric
from peer.learning.training.budget import Budget
from peer.learning.training.model_checks import (
    ModelTrial,
    check_batch,
    check_output,
    fewest_in_batch,
)
from peer.learning.training.optimisation import OPTIMISERS, Loss, MlpGradient
from peer.learning.training.prior import PRIOR, log_prior
from peer.learning.training.privacy import PrivateSgd, Sampling
from peer.learning.training.schedule import (
    batches,
    damping_of,
    epoch_orders,
    judging,
    learning_rate,
    loss_sample,
)
from peer.learning.training.scoring import Scorer, class_weights
from peer.learning.training.small_mlp import SmallMlp
from peer.learning.training.streamed import Inputs, Streamed, on_device
from peer.learning.training.tasks import Task, loss_units, output_count, task_for
from peer.plan import Plan

_CHUNK, _CHUNK_VALUES = 200, 1 << 22
"""Samples, and their values, of a forward pass when nothing is trained: they bound the memory of
activations."""
_STEPS = 1 << 24
"""More than the steps of any round."""


class TorchLearner:
    """A `peer.learning.learner.Learner` of any `nn.Module` that maps [m, *shape] to [m, k].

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
        task: Task | None = None,
        step: Callable[..., object] | None = None,
    ) -> None:
        """Where the plan asks for privacy, `budget` is what may still be spent: all if not given.
        `task` is the plan's built-in one if not given.

        Raises UserError when `device` is not there or the module does not fit the data or the
        plan's privacy.
        """
        self._device = find_device(device)
        self._module = to_device(module, self._device)
        self._plan = plan
        self._step = step
        self._index = index
        self._ties = data.ties
        self._damping = damping_of(plan, data)
        self._at_once = module.at_once if isinstance(module, InParts) else None
        self._chunk = self._at_once or max(1, min(_CHUNK, _CHUNK_VALUES // math.prod(data.shape)))
        task = task or task_for(plan)
        self._width = output_count(task, data.classes)
        self._scorer = Scorer(plan, task, data.classes, data.target, is_text(data.train_x))
        weights = class_weights(plan, data)
        self._loss = Loss(
            task, None if weights is None else torch.tensor(weights, device=self._device)
        )
        self._prior: torch.Tensor | None = None
        if plan.prior:
            shift = log_prior(data.train_y, data.classes, weights)
            self._prior = torch.from_numpy(shift).to(self._device)
        self._train = self._tensors(data.train_x, data.train_y)
        self._alters_inputs, self._alters_state, self._wraps_logits = check_output(
            self._module, self._train[0].new_zeros(2, *data.shape), self._width, plan.seed
        )
        self._test = self._tensors(data.test_x, data.test_y)
        self._fewest = fewest_in_batch(self._module)
        check_batch(plan, self.samples, self._fewest)
        self._draws = True  # whether training draws from torch's generator; known after a round
        self._written_out = MlpGradient.applies(self._module, self._loss, plan)
        self._blank = self._train[0].new_zeros(2, *data.shape)
        self._bind(FrozenTensors(self._module, self._blank))
        # The round of the last `fit`, and the local state that it began with.
        self._began: tuple[int, LocalState] | None = None
        self._private: PrivateSgd | None = None
        if plan.privacy.enabled:
            self._budget = budget or Budget(plan.privacy)
            self._budget.check(*Sampling.of(plan, self.samples))
            self._private = PrivateSgd(self._module, plan, index, self.samples, self._loss)

    def _bind(self, frozen: FrozenTensors | None) -> None:
        self._frozen = frozen
        self._flat = FlatModule(self._module, self._device, frozen)
        self._initial = self._flat.vector()
        self._initial.flags.writeable = False

    def start_from(self, model: Vector) -> None:
        """Make `model` [e] this learner's w_0. Call before the learner is used."""
        self._initial = model
        self._initial.flags.writeable = False

    def share_frozen(self) -> None:
        """Make the frozen tensors part of the vector, see `checkpoint.follow_layout`. Call before
        the learner is used."""
        self._flat.release()
        self._bind(None)

    def frozen_tensors(self) -> LocalState:
        """Return the values of the frozen tensors by name; nobody may change them."""
        return {} if self._frozen is None else self._frozen.arrays()

    def groups(self) -> dict[str, list[str]]:
        """Return the tensors that each word of training.personal stands for."""
        return layer_groups(self._module, self._blank)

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
        """Return `model` [e] after the training of round t; as it is when that would cost more
        epsilon than is left.

        [choice] Momentum starts at zero every round: what was averaged in has no velocity.
        """
        return self._fit(model, t, None)

    def following(self, plan: Plan) -> Self:
        """Return a learner of the same module and data that trains by another plan's schedule."""
        other = copy.copy(self)
        other._plan, other._began = plan, None
        return other

    def fit_near(self, model: Vector, anchor: Vector, t: int) -> Vector:
        """Return what `fit` does with the plan's proximal term towards `anchor` [e]."""
        near = torch.tensor(anchor[: self.manifest.trainable], device=self._device)
        return self._fit(model, t, near)

    def _fit(self, model: Vector, t: int, anchor: torch.Tensor | None) -> Vector:
        if self._private is not None and not self._private.begin(t, self._budget):
            return model.copy()
        self._begin(t)
        lr = learning_rate(self._plan, t) * self._damping
        x, y = self._train
        is_plain = self._written_out and anchor is None
        if (
            is_plain
            and isinstance(x, torch.Tensor)
            and SmallMlp.applies(self._plan, x, self._width)
        ):
            small = SmallMlp(self._module, model, self._plan, self._loss, self._prior)
            return small.trained(x.numpy(), y.numpy(), self._batches(t), lr)
        self._flat.load(model)
        self._module.train()
        optimiser = OPTIMISERS[self._plan.training.optimiser](self._flat, self._plan, lr)
        with self._seeded(t), self._flat.momentum():
            add: Callable[[torch.Tensor, torch.Tensor], None] = self._add_gradient
            if self._written_out:
                add = MlpGradient(self._module, self._loss, self._prior)
            for draw, batch in enumerate(self._batches(t), t * _STEPS):
                rows = torch.from_numpy(batch).to(self._device)
                optimiser.prepare()
                add(
                    x.read(rows, draw) if isinstance(x, Streamed) else _rows(x, rows),
                    _rows(y, rows),
                )
                optimiser.step(anchor)
        if self._frozen is not None:
            self._frozen.check()
        return self._flat.vector()

    def local_state(self) -> LocalState:
        """Return a copy of the module's tensors that are no part of the vector, and of the
        personal prior, by name."""
        prior = {} if self._prior is None else {PRIOR: _array(self._prior).copy()}
        return self._flat.local_state() | prior

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        if (prior := state.get(PRIOR)) is not None:
            if prior.shape != (self._width,) or prior.dtype != np.float32:
                raise ValueError(f"a prior of shape {prior.shape} for {self._width} classes")
            self._prior = torch.tensor(prior, device=self._device)
        self._flat.restore({name: value for name, value in state.items() if name != PRIOR})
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
        for order in epoch_orders(self._plan, self._index, t, self.samples, self._ties):
            yield from batches(order, self._plan.training.batch, fewest=self._fewest)

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return each model's mean loss on round t's draw of training samples.

        A loss that is not finite comes as infinity: such a model resembles nobody's.
        """
        return self._losses(models, loss_sample(self._plan, self._index, t, self.samples))

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return each model's mean loss on the samples held out; infinity as above."""
        held = judging(self._plan, self._index, self.samples, self._ties)
        if not len(held):
            raise ValueError("no samples are held out")
        return self._losses(models, held)

    def _losses(self, models: list[Vector], samples: npt.NDArray[np.int64]) -> list[float]:
        chosen = torch.from_numpy(samples).to(self._device)
        x, y = self._train[0], self._train[1][chosen]
        x = x.subset(chosen) if isinstance(x, Streamed) else x[chosen]
        losses = [self._mean_loss(model, x, y) for model in models]
        return [loss if math.isfinite(loss) else math.inf for loss in losses]

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the peer's own test set."""
        x, y = self._test
        if not len(y):
            return UNTESTED
        self._flat.load(model)
        unweighted, total, parts = Loss(self._loss.task), 0.0, []
        for outputs, labels in zip(self._outputs(x), torch.split(y, self._chunk), strict=True):
            total += _summed(unweighted, outputs, labels)
            parts.append(self._scorer.reduce(_array(outputs)))
        loss = total / loss_units(self._loss.task, y)
        return self._scorer.scores(y.cpu().numpy(), np.concatenate(parts), loss)

    def predict(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the task's prediction of each input: classes [m], or numbers [m] in the label's
        unit. Inputs and errors are those of `outputs`."""
        return np.concatenate([self._scorer.predict(part) for part in self._apply(model, inputs)])

    def outputs(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the raw outputs [m, k] of inputs [m, *shape], scaled as the training inputs are.

        Raises ValueError when the inputs have another shape.
        """
        return np.concatenate([*self._apply(model, inputs)])

    def _apply(self, model: Vector, inputs: npt.NDArray[Any]) -> Iterable[npt.NDArray[Any]]:
        shape = tuple(self._train[0].shape[1:])
        if inputs.shape[1:] != shape:
            raise ValueError(f"inputs have shape {inputs.shape[1:]}, not {shape}")
        x: Inputs
        if rows := unread(inputs):
            x = Streamed(rows, self._device)
        else:
            x = torch.tensor(inputs, dtype=self._train[0].dtype, device=self._device)
        self._flat.load(model)
        return map(_array, self._outputs(x)) if len(x) else [np.empty((0, self._width), np.float32)]

    def module(self, model: Vector) -> nn.Module:
        """Return the learner's own module, in evaluation mode, with the weights of `model` [e].

        For export; the next call of another method changes its weights.
        """
        self._flat.load(model)
        self._flat.part()
        return (Logits(self._module) if self._wraps_logits else self._module).eval()

    def _add_gradient(self, x: torch.Tensor, y: torch.Tensor) -> None:
        """Add the gradient of a batch to the velocity."""
        with user_code_errors("the model failed in training"):
            if self._private is not None:
                self._flat.velocity.add_(self._private.gradient(x, y))
            elif self._at_once is None:
                loss = self._loss(self._shifted(self._module(x)), y)
                loss.backward()  # type: ignore[no-untyped-call]
            else:
                units = loss_units(self._loss.task, y)
                for part, labels in zip(
                    torch.split(x, self._at_once), torch.split(y, self._at_once), strict=True
                ):
                    loss = self._loss(self._shifted(self._module(part)), labels, "sum") / units
                    loss.backward()  # type: ignore[no-untyped-call]
        self._flat.gather()

    def _shifted(self, output: Any) -> torch.Tensor:
        """Return the logits in a module's output, with the prior."""
        logits: torch.Tensor = logits_of(output)
        return logits if self._prior is None else logits + self._prior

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
            # Seeding every kind of device takes longer than a small round's training.
            (torch.manual_seed if cuda else torch.default_generator.manual_seed)(seed)
            before = torch.get_rng_state()
            yield
            self._draws = cuda or not torch.equal(before, torch.get_rng_state())

    def _outputs(self, x: Inputs) -> Iterator[torch.Tensor]:
        """Yield the outputs of parts of inputs, which are left as they are; so is local state."""
        if self._module.training or not self._written_out:
            self._module.eval()
        before = self._flat.local_state() if self._alters_state else None
        for start in range(0, len(x), self._chunk):
            part = x[start : start + self._chunk]
            with torch.inference_mode(), user_code_errors("the model failed in evaluation"):
                logits = self._module(part.clone() if self._alters_inputs else part)
                logits = self._shifted(logits)
            yield logits
        if before is not None:
            self._flat.restore(before)

    def _mean_loss(self, model: Vector, x: Inputs, y: torch.Tensor) -> float:
        self._flat.load(model)
        total, weights = 0.0, self._loss.weights
        for outputs, labels in zip(self._outputs(x), torch.split(y, self._chunk), strict=True):
            total += _summed(self._loss, outputs, labels)
        return total / (
            loss_units(self._loss.task, y) if weights is None else float(weights[y].sum())
        )

    def _tensors(self, x: npt.NDArray[Any], y: npt.NDArray[Any]) -> tuple[Inputs, torch.Tensor]:
        return on_device(x, self._device), torch.from_numpy(y).to(self._device)

    # Whether the module can be trained

    def try_step(self, others: Iterable[int] = ()) -> None:
        """Train on one batch, then restore everything: weights, buffers, generators, budget.

        Also tries the smallest batch of a round, and one input in evaluation. `others`: numbers of
        training samples of the peers that this learner stands for. Raises UserError.
        """
        state, draws = self._flat.local_state(), self._draws
        order = next(epoch_orders(self._plan, self._index, 1, self.samples, self._ties))
        with self._seeded(0):
            self._trial().run(order, others)
            if self._plan.task.kind == "custom":
                x, y = self._test if len(self._test[1]) else self._train
                with untouched(self._module):
                    outputs = _array(torch.cat([*self._outputs(x)]))
                check_metric(self._plan, self._scorer.metrics(y.cpu().numpy(), outputs))
        self._draws = draws
        self._flat.load(self._initial)
        self._flat.restore(state)

    def check_same(self, module: nn.Module) -> None:
        """Raise UserError when `module`, from the same factory, computes something else: the kept
        model could not be built again. Call before the learner is used."""
        self._trial().check_same(to_device(module, self._device))

    def _trial(self) -> ModelTrial:
        return ModelTrial(
            self._module, self._flat, self._initial, self._train, self._plan, self._loss,
            self._width, self._private, self._at_once,
        )  # fmt: skip


def _rows(values: torch.Tensor, rows: torch.Tensor) -> torch.Tensor:
    """Return values[rows]. index_select is faster, but would change other memory layouts."""
    return (
        values.index_select(0, rows)
        if values.ndim <= 2 and values.is_contiguous()
        else values[rows]
    )


def _summed(loss: Loss, outputs: torch.Tensor, labels: torch.Tensor) -> float:
    with torch.inference_mode(), user_code_errors("the task's loss failed"):
        return float(loss(outputs, labels, "sum"))


def _array(outputs: torch.Tensor) -> npt.NDArray[Any]:
    """Return outputs for numpy, which has no bfloat16."""
    return (outputs.float() if outputs.itemsize < 4 else outputs).numpy(force=True)
