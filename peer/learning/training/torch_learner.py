"""Local training of one torch module by momentum SGD, AdamW or Muon, or by a step of the user's.

The module's parameters are views of one flat tensor, so a model enters and leaves in one copy and
an optimiser step is a few operations, however many layers there are.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Literal, Self

import numpy as np
import numpy.typing as npt
import torch
import xxhash
from torch import nn
from torch.nn.parameter import is_lazy

from peer.base.contrast import Contrast
from peer.base.files.shelf import set_aside
from peer.base.logs import warn_once
from peer.base.profile import Profile, profile_of
from peer.base.progress import counted_training
from peer.base.recipe import DAMPED
from peer.base.rng import GLOBAL_RNG, Purpose, generator, integer_seed
from peer.base.user_code import user_code_errors
from peer.compute.device import find_device
from peer.compute.seeding import seed_torch, seeded, torch_generators_kept
from peer.compute.steps import has_training_step
from peer.data.dataset.calling import Calling, is_uncertain
from peer.data.dataset.dataset import is_text
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import LabelledSamples, PeerData
from peer.data.sources.own_module.batches import has_forward
from peer.learning.learner import UNTESTED, LocalState, Manifest, Scores, Vector
from peer.learning.modules.buffers import tell_of_buffers
from peer.learning.modules.calling import Given, InParts, first_tensor
from peer.learning.modules.flat import FlatWeights, to_device
from peer.learning.modules.frozen import frozen_names
from peer.learning.modules.layer_groups import layer_groups
from peer.learning.modules.modes import in_training, resting_parts
from peer.learning.modules.reads import noting_reads
from peer.learning.modules.statistics import buffers_of_body
from peer.learning.modules.untouched import traceless, untouched
from peer.learning.modules.weights import manifest_of
from peer.learning.task_check import check_metric
from peer.learning.training.budget import Budget
from peer.learning.training.feed import STEPS, Feed
from peer.learning.training.inference import Inference, as_array, shifted
from peer.learning.training.model_checks import (
    ModelTrial,
    check_batch,
    check_output,
    fewest_in_batch,
)
from peer.learning.training.muon import Muon, hidden_matrices, is_cheap
from peer.learning.training.optimisation import (
    AdamW,
    LastLosses,
    Loss,
    MlpGradient,
    Sgd,
    optimiser_for,
)
from peer.learning.training.own_module import caller_for, own_step_for, warn_of_privacy
from peer.learning.training.own_step.beside_vector import BesideVector
from peer.learning.training.own_step.step import OwnStep
from peer.learning.training.prior import PRIOR, log_prior, loss_saved
from peer.learning.training.privacy import PrivateSgd, Sampling
from peer.learning.training.profiling import MOST_SAMPLES, bands_of, inputs_of_layers
from peer.learning.training.recipe import RECIPE, SiteRecipe, calibrated_brier
from peer.learning.training.schedule import (
    damping_of,
    epoch_orders,
    judging,
    learning_rate,
    loss_sample,
    samples_per_round,
    with_eps,
)
from peer.learning.training.scoring import Scorer, class_weights
from peer.learning.training.streamed import Inputs, on_device
from peer.learning.training.tailoring import (
    Sizes,
    needs_prior,
    tailored,
    warn_of_idle_adjustments,
    with_loaders_batch,
    without_choices,
)
from peer.learning.training.tallied_tasks import task_of_labels
from peer.learning.training.tasks import (
    CLASSIFICATION,
    REGRESSION,
    Task,
    loss_units,
    output_count,
    task_for,
)
from peer.learning.training.validation_samples import validation_samples
from peer.learning.watching import LastTraining
from peer.plan import Plan
from peer.plan.adjustment import with_values
from peer.plan.catalog import CUSTOM, HEAD
from peer.plan.recipes import leaves_rate_open

_CHUNK, _CHUNK_VALUES = 200, 1 << 22
"""Samples, and their values, of a forward pass when nothing is trained: they bound the memory of
activations."""


def _after_backward(loss: torch.Tensor) -> torch.Tensor:
    loss.backward()  # type: ignore[no-untyped-call]
    return loss.detach()


class TorchLearner:
    """A `peer.learning.learner.Learner` of any `nn.Module` that maps [m, *shape] to [m, k].

    Which of the module's tensors are in the vector and which are its local state, `manifest_of`
    says. Takes the module over: it is moved to `device`, and its weights are those of whatever
    vector was used last.
    """

    last_training = LastTraining()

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
        recipe: SiteRecipe | None = None,
    ) -> None:
        """Where the plan asks for privacy, `budget` is what may still be spent: all if not given.
        `task` is the plan's built-in one if not given. A site's learners share their `recipe`.

        Raises UserError when `device` is not there or the module does not fit the data or the
        plan's privacy.
        """
        self._data = data
        data = data.without_validation()
        self._device = find_device(device)
        self.was_double = any(own.dtype == torch.float64 for own in module.parameters())
        self._module = to_device(module, self._device, data.calling)
        self._calling = data.calling
        self._resting = [] if data.calling is None else resting_parts(module)
        self.index, self.ties = index, data.ties
        self.recipe = recipe or SiteRecipe()
        self._damping = damping_of(plan, data)
        self._founding_damping = damping_of(plan.founding, data) if plan.adjusted_keys else None
        in_parts = module if isinstance(module, InParts) else None
        self._at_once = None if in_parts is None else in_parts.at_once
        self._chunk = self._at_once or max(1, min(_CHUNK, _CHUNK_VALUES // math.prod(data.shape)))
        task = task_of_labels(task or task_for(plan), data.calling)
        calling = data.calling or Calling()
        has_step = step is not None or (data.calling is not None and has_training_step(module))
        self.caller = caller_for(plan, data, task, has_step=has_step)
        self._width = output_count(task, data.classes)
        self._scorer = Scorer(plan, task, data.classes, data.target, is_text(data.train_x))
        weights = class_weights(plan, data)
        self._loss = Loss(
            task, None if weights is None else torch.tensor(weights, device=self._device)
        )
        self._prior = self._prior_for(plan, data, has_step=has_step)
        self._train = self._tensors(data.train_x, data.train_y)
        self._blank = self._two_inputs(data.shape)
        self._alters_inputs = self._alters_state = True
        # A user's module gets made-up inputs only where its lazy layers need some.
        if not (data.is_blank and calling.inputs) or any(map(is_lazy, module.parameters())):
            self._alters_inputs, self._alters_state = check_output(
                self._module, self._blank.clone(), self._width, plan.seed, self.caller
            )
        self._test = self._tensors(data.test_x, data.test_y)
        self._fewest = fewest_in_batch(self._module)
        check_batch(with_loaders_batch(plan, data.batch_size), self.samples, self._fewest)
        self._draws = True  # whether training draws from torch's generator; known after a round
        self._written_out = MlpGradient.applies(self._module, self._loss, plan)
        self._bind_by(plan, tells=not data.is_blank)
        self._sizes = Sizes(self.samples, data.batch_size, has_step)
        self._given_plan, self._plan = plan, self._tailored(plan)
        warn_of_idle_adjustments(plan, self._sizes)
        self._feed = Feed(self._train, self._data, index, fewest=self._fewest, in_parts=in_parts)
        self._step = own_step_for(plan, self._module, step, self._resting) if has_step else None
        self._beside = BesideVector(self._module, self._step)
        # The round of the last `fit`, and the local state that it began with.
        self._began: tuple[int, LocalState] | None = None
        self._private: PrivateSgd | None = None
        if plan.privacy.enabled:
            self._budget = budget or Budget(plan.privacy)
            self._budget.check(*Sampling.of(plan, self.samples))
            self._private = PrivateSgd(
                self._module, plan, index, self.samples, self._loss, caller=self.caller
            )

    def _prior_for(self, plan: Plan, data: PeerData, *, has_step: bool) -> torch.Tensor | None:
        """A method's own prior acts inside our loss, and so only where that is what trains."""
        calling = data.calling or Calling()
        has_own_loss = has_step or (calling.returns_loss and not plan.training.prior)
        if has_own_loss or calling.is_tallied or not needs_prior(plan, data.train_y, data.classes):
            return None
        shift = log_prior(data.train_y, data.classes, class_weights(plan, data))
        return torch.from_numpy(shift).to(self._device)

    def _two_inputs(self, shape: tuple[int, ...]) -> Given:
        """Return inputs to try the module on: real ones for a user's module, and else zeros."""
        x = self._train[0]
        if self.caller.calling.inputs:
            return x[torch.tensor([0, len(x) - 1], device=self._device)]
        return torch.zeros(2, *shape, dtype=x.dtype, device=self._device)

    def _bind_by(self, plan: Plan, *, tells: bool) -> None:
        """A built-in or pretrained model keeps no samples in its buffers, so they all travel."""
        frozen = frozen_names(self._module, self._blank, self.caller, self._device)
        self._bind(frozen, plan.training.buffers if plan.model == CUSTOM else ("*",))
        if plan.model == CUSTOM and tells:
            tell_of_buffers(self._module, self.manifest.local, plan.training.buffers)

    def _bind(self, frozen: Collection[str], buffers: Sequence[str]) -> None:
        manifest = manifest_of(self._module, frozen, buffers)
        self._flat = FlatWeights(self._module, manifest, self._device)
        local = self._flat.local_state()
        self.first_local = {name: local[name] for name in manifest.local}
        self._initial = set_aside(self._flat.vector())
        self._initial.flags.writeable = False
        self._compared: dict[tuple[bytes, bytes], npt.NDArray[Any]] = {}  # since the last `fit`

    def start_from(self, model: Vector) -> None:
        """Make `model` [e] this learner's w_0. Call before the learner is used."""
        self._initial = set_aside(model)
        self._initial.flags.writeable = False

    def share_frozen(self) -> None:
        """Make the frozen tensors part of the vector, see `checkpoint.follow_layout`. Call before
        the learner is used."""
        self._bind((), ("*",))

    def frozen_tensors(self) -> LocalState:
        """Return the values of the frozen tensors by name; nobody may change them."""
        return self._flat.frozen_tensors({})

    def is_called_plainly(self) -> bool:
        """Tell whether the module maps one tensor of inputs to the task's outputs, with nothing
        between them."""
        caller = self.caller
        is_adapted = caller.calling.unit != "standardised" or caller.calling.is_tallied
        is_adapted = is_adapted or bool(caller.fields) or not has_forward(self._module)
        if self._at_once is not None:  # an adapter is ours, and costly to try
            return True
        if is_adapted or not isinstance(self._blank, torch.Tensor):
            return False
        with GLOBAL_RNG, traceless(self._module), torch.no_grad():
            output = self._module.eval()(self._blank.clone())
        return isinstance(output, torch.Tensor) and output.shape == (2, self._width)

    def read_by_forward(self, names: Collection[str]) -> set[str]:
        """Return those of the module's attributes and buffers that a prediction reads; all of them
        if it fails."""
        with GLOBAL_RNG, traceless(self._module), torch.no_grad(), suppress(Exception):
            with noting_reads(self._module, names) as read:
                self.caller(self._module.eval(), self._blank.clone())
            return read
        return set(names)

    def tied_names(self) -> dict[str, str]:
        """Return the further names that `state_dict` has for some tensors, with their first."""
        return self._flat.tied_names()

    def groups(self) -> dict[str, list[str]]:
        """Return the tensors that each word of training.personal stands for."""
        return layer_groups(self._module, self._blank, self.caller)

    @property
    def manifest(self) -> Manifest:
        """The layout of the vector."""
        return self._flat.manifest

    @property
    def samples(self) -> int:
        """Number of training samples."""
        return len(self._train[1])

    @property
    def has_own_step(self) -> bool:
        """Whether the user's code trains the module."""
        return self._step is not None

    @property
    def step_failure(self) -> str:
        """Why the user's step has trained nothing in its last call; empty if it has trained."""
        return "" if self._step is None else self._step.failure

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
        with counted_training(self.index):
            return self._fit(model, t, None)

    def plan_in_use(self, plan: Plan) -> Plan:
        """Return a plan with the training that it means for this module and these data."""
        return self.recipe.applied_to(self._tailored(plan))

    def _tailored(self, plan: Plan) -> Plan:
        plan = tailored(with_eps(plan, self._calling), self._sizes)
        return without_choices(plan) if is_uncertain(self._calling) else plan

    @property
    def open_plan(self) -> Plan | None:
        """The plan that leaves this learner's rate to a race; None if there is none to choose.
        The model alone goes by the founding values, so they count after an adjustment, too."""
        plans = () if self.has_own_step else (self._given_plan, self._given_plan.founding)
        return next(filter(leaves_rate_open, plans), None)

    def suits_muon(self) -> bool:
        """Tell whether the module has hidden matrices, and Muon `is_cheap` for them."""
        batch = self._plan.training.batch
        return is_cheap(self._module, self._hidden_matrices(), self._blank, self.caller, batch)

    def _hidden_matrices(self) -> list[str]:
        if self.recipe.matrices is None:
            self.recipe.matrices = hidden_matrices(self._module, self.groups()[HEAD])
        return self.recipe.matrices

    def following(self, plan: Plan) -> Self:
        """Return a learner of the same module and data that trains by another plan's schedule.
        If that has the founding values, nothing of an adjustment remains."""
        other = copy.copy(self)
        other._plan = self._tailored(plan)
        other._began = None
        if self._founding_damping is not None and not plan.adjusted_keys:
            other._damping = self._founding_damping
            if other._plan.training.batch < self._fewest:  # only the edit has made it trainable
                batch = {"training.batch": self._plan.training.batch}
                other._plan = self._tailored(with_values(plan, batch))
        return other

    def at_rate(self, factor: float) -> Self:
        """Return a learner of the same module and data whose rate is so many times as high."""
        other = copy.copy(self)
        other._damping = factor * self._damping
        return other

    def holding_out(self) -> Self:
        """Return a learner of the same module that leaves a plan's validation samples out, although
        this one gives a user's step the whole loader."""
        other = copy.copy(self)
        other._feed = self._feed.holding_out()
        return other

    def fit_near(self, model: Vector, anchor: Vector, t: int) -> Vector:
        """Return what `fit` does with the plan's proximal term towards `anchor` [e]."""
        near = torch.tensor(anchor[: self.manifest.trainable], device=self._device)
        return self._fit(model, t, near)

    def _fit(self, model: Vector, t: int, anchor: torch.Tensor | None) -> Vector:
        if self._private is not None and not self._private.begin(t, self._budget):
            return model.copy()
        self._begin(t)
        if self._step is not None:
            with self.watching_base():
                trained = self._fit_by_step(self._step, model, t)
            self._note(LastTraining(t, returned=self._step.returned))
            return trained
        plan = self.recipe.applied_to(self._plan)
        matrices = self._hidden_matrices() if plan.training.optimiser == "muon" else []
        self._flat.load(model)
        in_training(self._module, self._resting)
        losses = LastLosses()
        with self._seeded(t), self._flat.momentum():
            optimiser = self._optimiser(plan, t, matrices)
            written_out = self._written_out and MlpGradient(self._module, self._loss, self._prior)
            for draw, rows in enumerate(self._batches(t), t * STEPS):
                parts = self._feed.parts(rows, draw, is_private=self._private is not None)
                optimiser.prepare()
                if written_out:
                    written_out(first_tensor(parts[0][0]), parts[0][1])
                else:
                    losses.add(self._add_gradient(parts))
                optimiser.step(anchor)
            if anchor is None:  # the other one is a personal model
                self._note(LastTraining(t, written_out.mean_loss if written_out else losses.mean))
        # After round T, a resting device would have to write it in every round, for years.
        self._beside.optimiser = optimiser.kept() if t < self._plan.rounds else {}
        del optimiser  # its memory is needed for the vector
        self._flat.check_frozen()
        return self._flat.vector()

    def _note(self, training: LastTraining) -> None:
        is_tuning = self._plan.training.fine_tune and training.t > self._plan.last
        if not is_tuning:
            self.last_training = training

    def validation_samples(self, t: int) -> LabelledSamples | None:
        """See `peer.learning.training.validation_samples`."""
        return validation_samples(self._data, self._plan, self.index, t)

    def _optimiser(self, plan: Plan, t: int, matrices: list[str]) -> Sgd | AdamW:
        lr = learning_rate(plan, t) * self._damping
        optimiser: Sgd | AdamW
        if plan.training.optimiser == "muon":
            optimiser = Muon(self._flat, plan, lr, matrices)
        else:
            optimiser = optimiser_for(self._flat, plan, lr)
        if isinstance(optimiser, AdamW) and plan.training.optimiser in DAMPED:
            steps = samples_per_round(plan, self.samples) / min(plan.training.batch, self.samples)
            optimiser.share_squares(self._flat.gradients(), steps)
        optimiser.go_on(self._beside.optimiser)
        return optimiser

    def watching_base(self) -> AbstractContextManager[None]:
        """Return a block after which UserError is raised if a user's step has changed a frozen
        tensor. It may hold several calls of `fit`."""
        return nullcontext() if self._step is None else self._flat.watching_frozen()

    def _fit_by_step(self, step: OwnStep, model: Vector, t: int) -> Vector:
        before = step.state
        local = self._flat.local_state()

        def load_weights() -> None:
            self._flat.load(model)
            self._beside.restore_tensors(self._flat, local)

        with self._seeded(t):
            has_trained = step.run(lambda: self._feed.for_step(self._plan, t), t, load_weights)
        step.rest()
        step.forget_module()  # it is scored, too
        self._beside.renew_attributes()
        self._module.zero_grad(set_to_none=True)
        if not has_trained:
            load_weights()
        if next(self._module.parameters()).device != self._flat.flat.device:
            self._module.to(self._device)  # the step has moved it, also what is not in the vector
        self._flat.gather()
        trained = self._flat.vector()
        if not np.isfinite(trained).all():  # the peer goes back, and so must its optimiser
            step.state = before
            self._beside.renew_attributes()
        return trained

    def local_state(self) -> LocalState:
        """Return the module's tensors that are no part of the vector, the personal prior, the
        recipe, and the optimisers and attributes of a step, by name. Training changes none of these
        arrays."""
        prior = {} if self._prior is None else {PRIOR: as_array(self._prior).copy()}
        return self._flat.local_state() | prior | self.recipe.tensors() | self._beside.of_step

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        if (prior := state.get(PRIOR)) is not None:
            if prior.shape != (self._width,) or prior.dtype != np.float32:
                raise ValueError(f"a prior of shape {prior.shape} for {self._width} classes")
            self._prior = torch.tensor(prior, device=self._device)
        self.recipe.restore(state)
        restored = (PRIOR, RECIPE)
        others = {name: tensor for name, tensor in state.items() if not name.startswith(restored)}
        self._beside.restore(self._flat, others)
        self._compared.clear()
        self._began = None

    def _begin(self, t: int) -> None:
        """Begin round t, from the same local state where it is trained once more."""
        if self._began is not None and self._began[0] == t:
            self.restore(self._began[1])
        self._began = t, self.local_state()
        self._compared.clear()

    def _batches(self, t: int) -> Iterator[npt.NDArray[np.int64]]:
        return self._feed.rows(self._plan, t) if self._private is None else self._private.batches()

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return each model's mean loss on round t's draw of training samples.

        A loss that is not finite comes as infinity: such a model resembles nobody's.
        """
        return self._losses(models, loss_sample(self._plan, self.index, t, self.samples))

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return each model's mean loss on the samples held out; infinity as above."""
        if is_uncertain(self._calling):
            return self.train_losses(models, 1)
        return self._losses(models, self._held())

    def _held(self) -> npt.NDArray[np.int64]:
        held = judging(self._plan, self.index, self.samples, self.ties)
        if not len(held):
            raise ValueError("no samples are held out")
        return held

    def contrast(self, model: Vector, rival: Vector, t: int, *, held: bool) -> Contrast:
        """Compare two models [e] sample by sample; see `peer.learning.learner.contrast_of`."""
        if is_uncertain(self._calling):
            return Contrast(0.0, 0.0)
        samples = self._held() if held else loss_sample(self._plan, self.index, t, self.samples)
        compared = model, rival, self._initial
        losses = [self._losses_of_samples(weights, samples) for weights in compared]
        contrast = Contrast.of_losses(np.array(losses))
        if self._prior is None:
            return contrast
        # Where the prior leaves little to learn, any slip would be much, and a site would leave
        # the others for its class shares alone.
        return contrast._replace(scale=max(contrast.scale, loss_saved(as_array(self._prior))))

    def _losses_of_samples(self, model: Vector, samples: npt.NDArray[np.int64]) -> npt.NDArray[Any]:
        """Return the losses [m] of a `model` [e]. A search compares the same few many times."""
        key = xxhash.xxh3_128_digest(np.ascontiguousarray(model).data), samples.tobytes()
        if key not in self._compared:
            x, y = self._feed.scored(samples)
            (parts,) = self._inference().judged([model], x, y, self._loss.of_samples)
            self._compared[key] = np.concatenate(parts)
        return self._compared[key]

    def _losses(self, models: list[Vector], samples: npt.NDArray[np.int64]) -> list[float]:
        if is_uncertain(self._calling):
            return [1.0] * len(models)
        x, y = self._feed.scored(samples)
        inference = self._inference()
        if self._plan.groups_by_gain:  # its search also contrasts the same models
            sums = (self._losses_of_samples(model, samples).sum() for model in models)
            losses = [float(total) / inference.units(y) for total in sums]
        else:
            losses = [inference.mean_loss(model, x, y) for model in models]
        return [loss if math.isfinite(loss) else math.inf for loss in losses]

    @property
    def classifies(self) -> bool:
        """Whether each sample has one class as its label."""
        return self._loss.task is CLASSIFICATION and self._train[1].ndim == 1

    @property
    def classes(self) -> int:
        """The number of classes if it `classifies`, and else 0."""
        return self._width if self.classifies and not is_uncertain(self._calling) else 0

    def profile(self) -> Profile | None:
        """Return the profile of the training samples on w_0. None unless each of them has one class
        or one number as its label, or if `profile_of` gives none."""
        is_number = self._loss.task is REGRESSION and self._train[1][0].numel() == 1
        if is_uncertain(self._calling) or not (self.classifies or is_number):
            return None
        seed = self._plan.seed
        order = generator(seed, Purpose.LOSS_SAMPLES, index=self.index).permutation(self.samples)
        rows = np.sort(order[:MOST_SAMPLES])
        x, y = self._feed.scored(rows)
        run = partial(self._inference().judged, [self._initial], x, y, lambda *_: None)
        layers = inputs_of_layers(self._module, self.groups()[HEAD], run, len(rows), seed)
        labels = as_array(y) if self.classifies else bands_of(as_array(y))
        subjects = None if self.ties.unit is None else self.ties.unit[rows]
        return profile_of(layers, labels, seed, subjects)

    def validation_error(self, model: Vector, samples: npt.NDArray[np.int64]) -> float:
        """Return the mean error of `model` [e] on some training or validation samples [m]: the
        `calibrated_brier` if it `classifies`, and else the task's loss. It may not be finite."""
        x, y = self._feed.scored(samples)
        inference = self._inference()
        if not self.classifies:
            (sums,) = inference.judged([model], x, y, self._loss.summed)
            return float(sum(sums) / inference.units(y))
        (logits,) = inference.judged([model], x, y, lambda outputs, _: as_array(outputs))
        weights = None if self._loss.weights is None else as_array(self._loss.weights)
        return calibrated_brier(np.concatenate(logits), as_array(y), weights)

    def with_own_statistics(self, model: Vector, samples: npt.NDArray[np.int64]) -> Vector:
        """Return `model` [e] with BatchNorm's statistics of some training samples [m], if that
        lowers their loss. No label is fitted, so the same samples can judge."""
        inference = self._inference()
        if not inference.norms(model):
            return model
        return inference.with_own_statistics(model, *self._feed.scored(samples))

    def predictions_of(self, outputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return what `predict` makes of raw outputs [m, k]."""
        return self._scorer.predict(outputs)

    def body_statistics(self) -> list[str]:
        """Return the buffers of the frozen layers that come before every trained one."""
        return buffers_of_body(self._module, self.manifest, self._blank, self.caller)

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` [e] on the peer's own test set."""
        return self._scores(model, *self._test)

    def evaluate_on(self, model: Vector, x: npt.NDArray[Any], y: npt.NDArray[Any]) -> Scores:
        """Return the scores of `model` [e] on inputs [m, *shape] with labels [m, ...]."""
        return self._scores(model, *self._tensors(x, y))

    def _scores(self, model: Vector, x: Inputs, y: torch.Tensor) -> Scores:
        # The step's own loss is a fact, whether or not a lower one means a better model.
        is_unknown = is_uncertain(self._calling) and self.caller.calling.label_kind != "loss"
        if is_unknown or not len(y):
            return UNTESTED
        return self._inference().scores(model, x, y, self._scorer)

    def predict(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the task's prediction of each input: classes [m], or numbers [m] in the label's
        unit. Inputs and errors are those of `outputs`."""
        return np.concatenate([self._scorer.predict(part) for part in self._apply(model, inputs)])

    def outputs(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the raw outputs [m, k] of inputs [m, *shape], scaled as the training inputs are.

        Raises ValueError when the inputs have another shape.
        """
        return np.concatenate([*self._apply(model, inputs)])

    def outputs_of(
        self, modules: list[nn.Module], inputs: npt.NDArray[Any], between: Callable[[], None]
    ) -> list[npt.NDArray[Any]]:
        """Return the `outputs` of some copies of its `module`, which leave their buffers alone.
        They take turns with each batch, and `between` is called after it."""
        return self._inference().side_by_side(modules, self._inputs(inputs), between)

    def _inputs(self, inputs: npt.NDArray[Any]) -> Inputs:
        shape = tuple(self._train[0].shape[1:])
        if inputs.shape[1:] != shape:
            raise ValueError(f"inputs have shape {inputs.shape[1:]}, not {shape}")
        if unread(inputs):
            return on_device(inputs, self._device, self.caller.calling)
        return torch.tensor(inputs, dtype=self._train[0].dtype, device=self._device)

    def _apply(self, model: Vector, inputs: npt.NDArray[Any]) -> Iterable[npt.NDArray[Any]]:
        x = self._inputs(inputs)
        self._flat.load(model)
        if not len(x):
            return [np.empty((0, self._width), np.float32)]
        return map(as_array, self._inference().outputs(x))

    def module(self, model: Vector) -> nn.Module:
        """Return the learner's own module, in evaluation mode, with the weights of `model` [e].

        For export; the next call of another method changes its weights.
        """
        self._flat.load(model)
        self._flat.part()
        return self._module.eval()

    def _add_gradient(self, parts: list[tuple[Given, torch.Tensor]]) -> torch.Tensor | None:
        """Add the gradient of a batch, which comes in parts, to the velocity. Return its mean loss,
        unless the step is private."""
        loss = None
        with user_code_errors("the model failed in training"):
            if self._private is not None:
                self._flat.velocity.add_(self._private.gradient_of(parts))
            elif len(parts) == 1 and self._at_once is None:
                loss = _after_backward(self._loss_of(*parts[0], "mean"))
            else:
                units = sum(loss_units(self._loss.task, y) for _, y in parts)
                shares = [_after_backward(self._loss_of(x, y, "sum") / units) for x, y in parts]
                loss = torch.stack(shares).sum()
        self._flat.gather()
        return loss

    def _loss_of(
        self, x: Given, y: torch.Tensor, reduction: Literal["mean", "sum"]
    ) -> torch.Tensor:
        """Return the task's loss, with what the module itself returns as a loss."""
        outputs, losses = self.caller.with_losses(self._module, x)
        losses = [loss for loss in losses if loss.requires_grad and self._calling is not None]
        times = 1 if reduction == "mean" else len(y)
        if self.caller.calling.returns_loss:
            if losses and self._prior is None and self._loss.weights is None:
                return losses[0] * times
        elif losses:
            warn_once("the loss that the model returns beside its outputs is added to the task's")
            return self._loss(shifted(outputs, self._prior), y, reduction) + sum(losses) * times
        return self._loss(shifted(outputs, self._prior), y, reduction)

    @contextmanager
    def _seeded(self, t: int) -> Iterator[None]:
        """Seed torch for round t (dropout), leaving its global state as it was.

        A module that drew nothing in its first round trains without the lock afterwards, side by
        side with other learners of this process. On a GPU it always takes it.
        """
        if not self._draws:
            yield
            return
        if self._step is not None or self._feed.loader is not None:  # they may use any generator
            with seeded(integer_seed(self._plan.seed, Purpose.DROPOUT, index=self.index, t=t)):
                yield
            return
        is_on_gpu = self._device.type != "cpu"
        with GLOBAL_RNG, torch_generators_kept():
            seed_torch(integer_seed(self._plan.seed, Purpose.DROPOUT, index=self.index, t=t))
            before = torch.get_rng_state()
            yield
            self._draws = is_on_gpu or not torch.equal(before, torch.get_rng_state())

    def _inference(self) -> Inference:
        return Inference(
            self._module, self._flat, self._initial, self.caller, self._loss, self._prior,
            self._resting, self._chunk, self._alters_inputs, self._alters_state,
            has_modes=not self._written_out,
        )  # fmt: skip

    def _tensors(self, x: npt.NDArray[Any], y: npt.NDArray[Any]) -> tuple[Inputs, torch.Tensor]:
        return on_device(x, self._device, self.caller.calling), torch.from_numpy(y).to(self._device)

    # Whether the module can be trained

    def try_step(self, others: Iterable[int] = ()) -> None:
        """Train on one batch, then restore everything: weights, buffers, generators, budget.

        Also tries the smallest batch of a round, and one input in evaluation. `others`: numbers of
        training samples of the peers that this learner stands for. Raises UserError.
        """
        state, draws = self._flat.local_state(), self._draws
        order = next(epoch_orders(self._plan, self.index, 1, self.samples, self.ties))
        with self._seeded(0):
            if self._step is None:
                self._trial().run(order, others)
                if self._private is not None and self._feed.loader is not None:
                    warn_of_privacy(self._feed.loader.scan, self.caller.calling)
            else:  # it is called once a round, and may count on that
                self._trial().check_start()
            if self._plan.task.kind == "custom":
                x, y = self._test if len(self._test[1]) else self._train
                with untouched(self._module):
                    outputs = as_array(torch.cat([*self._inference().outputs(x)]))
                check_metric(self._plan, self._scorer.metrics(y.cpu().numpy(), outputs))
        self._draws = draws
        self._flat.load(self._initial)
        self._flat.restore(state)

    def check_same(self, module: nn.Module) -> None:
        """Raise UserError when `module`, from the same factory, computes something else: the kept
        model could not be built again. Call before the learner is used."""
        self._trial().check_same(to_device(module, self._device, self._calling))

    def _trial(self) -> ModelTrial:
        return ModelTrial(
            self._module, self._flat, self._initial, self._train, self._plan, self._loss,
            self._width, self._private, self.caller, self._blank,
            self._feed.at_once(is_private=self._private is not None),
        )  # fmt: skip
