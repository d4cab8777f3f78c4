"""The learner of one module, which the user's step trains as in a plain loop."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, NoReturn

import numpy as np
import torch
from torch import nn

from peer.base.files.shelf import set_aside
from peer.base.progress import counted_training
from peer.base.rng import Purpose, integer_seed
from peer.compute.device import CPU
from peer.compute.frozen_base import placed
from peer.compute.seeding import seeded
from peer.compute.steps import Step
from peer.compute.tensor_memory import fingerprint, traces_of_writes
from peer.errors import UserError
from peer.learning.learner import ATTRIBUTES, STEP, THAWED, UNTESTED, LocalState, Scores, Vector
from peer.learning.modules.buffers import tell_of_buffers
from peer.learning.modules.layer_groups import evident_groups
from peer.learning.modules.weights import UNROUNDED, Weights, manifest_of, not_finite_at_start
from peer.learning.opaque.counting import counting, samples_given, stream_in
from peer.learning.opaque.loaders import length_of
from peer.learning.training.own_step.attributes import Attributes
from peer.learning.training.own_step.step import OwnStep
from peer.learning.watching import LastTraining
from peer.plan import Plan

_MODES: Final = f"{STEP}modes"
"""Whether each part of the module is in training mode, if the step has changed that."""


class OpaqueLearner:
    """Trains the module that `make` returns on a `device`, by a `step` on a `loader`, at peer
    `index`. The loader may hold the site's `validation` loader, which is not trained on.

    No other network uses this module, and nothing scores it: see `peer.learning.measured`. So all
    that the step leaves on it is there in the next round, whether it can be stored or not. Making
    the learner raises UserError for a module that has no vector.
    """

    has_own_step = True
    last_training = LastTraining()

    def __init__(
        self,
        make: Callable[[], nn.Module],
        step: Step,
        loader: Any,
        plan: Plan,
        index: int,
        *,
        device: torch.device = CPU,
        validation: Any = None,
    ) -> None:
        self._make = make
        self._device = device
        self._module = placed(make(), device)
        self._loader = loader
        self._seed = plan.seed
        self._last_round = plan.last
        self._index = index
        self._parts = [*self._module.modules()]
        self._first_modes = self._modes()
        self._step = OwnStep(self._module, step, plan.rounds)
        self._bind(None, plan.training.buffers)
        if loader is not None:
            tell_of_buffers(self._module, self.manifest.local, plan.training.buffers)
        samples = samples_given(loader, without=validation)
        self.samples = samples or length_of(loader) or 1
        self._stream = None if samples else stream_in(loader)  # it is counted in its first round

    def _bind(self, frozen_names: Collection[str] | None, buffers: Sequence[str]) -> None:
        self.manifest = manifest_of(self._module, frozen_names, buffers)
        self._weights = Weights(self._module, self.manifest, self._make)
        self.first_local = self._weights.local_state()
        self._state = self.first_local | self._weights.unrounded()
        self._before_round = 0, self._state
        self.start_from(self._weights.vector())

    def share_frozen(self) -> None:
        """Make the frozen tensors part of the vector. Call before the learner is used."""
        self._bind((), ("*",))

    def start_from(self, model: Vector) -> None:
        """Make `model` [e] this learner's w_0. Call before the learner is used."""
        self._initial = set_aside(model)
        self._initial.flags.writeable = False

    def initial(self) -> Vector:
        """Return w_0 [e]."""
        return self._initial

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the step of round t; as it is once the step's schedule has
        ended. Raises UserError when the step fails."""
        if self._before_round[0] != t:
            self._before_round = t, self._state
        state = self._state = self._before_round[1]
        self._step.state = _of_step(state)

        def load_weights() -> None:
            self._weights.load(model)
            self._weights.restore(state)
            self._weights.undo_rounding(state)
            for part, mode in zip(self._parts, state.get(_MODES, self._first_modes), strict=False):
                part.training = bool(mode)

        seed = integer_seed(self._seed, Purpose.DROPOUT, index=self._index, t=t)
        with (
            counted_training(self._index),
            seeded(seed),
            self._weights.watching_frozen(),
            counting(self._stream) as passes,
        ):
            has_trained = self._step.run(lambda: self._loader, t, load_weights)
        if t <= self._last_round:  # later rounds only tune
            self.last_training = LastTraining(t, returned=self._step.returned)
        if any(passes):
            self.samples, self._stream = max(passes), None
        local = self._weights.local_state()
        if not has_trained:
            return model.copy()
        trained = self._weights.vector()
        if not np.isfinite(trained).all():  # the peer goes back, and so must its optimiser
            self._check_constants(trained)
            return trained
        self._state = local | self._weights.unrounded() | self._step.state
        if self._modes() != self._first_modes:
            self._state[_MODES] = np.array(self._modes())
        return trained

    def _check_constants(self, trained: Vector) -> None:
        """Raise UserError if it is a constant that keeps the `trained` model from being finite."""
        before = self.manifest.unflatten(self._initial)
        for name, values in self.manifest.unflatten(trained).items():
            if np.isinf(values).all() and values.size and np.array_equal(values, before[name]):
                raise not_finite_at_start(name)

    def groups(self) -> dict[str, list[str]]:
        """Return the tensors that each word of training.personal stands for."""
        return evident_groups(self._module)

    def rest(self) -> None:
        """Give back the memory of a large module's weights and optimisers, until the next `fit`."""
        self._step.rest()
        self._weights.rest()

    def _modes(self) -> list[bool]:
        return [part.training for part in self._parts]

    @property
    def step_failure(self) -> str:
        """Why the last round has trained nothing; empty if it has trained."""
        return self._step.failure

    @property
    def lost(self) -> list[str]:
        """The attributes that the step has set, and that no file can hold."""
        return self._step.attributes.lost

    def with_trained_module(self, use: Callable[[nn.Module], Any]) -> Any:
        """Return what a function makes of the very module that the last `fit` has trained."""
        self._step.forget_module()
        return use(self._module.eval())

    def module(self, model: Vector) -> nn.Module:
        """Return the learner's own module, in evaluation mode, with the weights of `model` [e] and
        the attributes of its state. For export; the next call of `fit` changes it."""
        self._step.forget_module()
        self._weights.load(model)
        self._weights.restore(self._state)
        self._step.attributes.load(self._state.get(ATTRIBUTES))
        return self._module.eval()

    def state_of_module(self, *, reads_weights: bool) -> list[object]:
        """Return what differs once anything has changed its module's tensors or attributes. Unless
        it `reads_weights`, a write to these through `.data` does not show."""
        changes = self._step.attributes.changes()
        values = [*map(fingerprint, self._module.parameters())] if reads_weights else []
        traces = traces_of_writes(self._module)
        return [*values, *traces, None if changes is None else changes.tobytes()]

    def new_module(self, model: Vector) -> nn.Module:
        """Return what `module` does, as a new module of the factory, since many a module cannot be
        copied. Raises UserError when the factory fails."""
        module = placed(self._make(), self._device)
        attributes = Attributes(module)
        weights = Weights(module, self.manifest, self._make)
        weights.load(model)
        weights.restore(self._state)
        attributes.load(self._state.get(ATTRIBUTES))
        return module.eval()

    def for_state_dict(self, tensors: LocalState) -> LocalState:
        """Return a model's tensors as the module's `load_state_dict` takes them."""
        return self._weights.for_state_dict(tensors)

    def frozen_tensors(self) -> LocalState:
        """Return the values of the frozen tensors by name; nobody may change them."""
        return self._weights.frozen_tensors(self._state)

    def local_state(self) -> LocalState:
        """Return all that the step has left beside the vector. Nothing changes these arrays."""
        return dict(self._state)

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another model."""
        for name in self.manifest.local:
            first = self.first_local[name]
            # A buffer of one value or none may get its size in the first call.
            if name not in state or (first.size > 1 and state[name].shape != first.shape):
                raise ValueError("the local state is that of another model")
        local = self.manifest.local
        self._state = {n: own for n, own in state.items() if n in local or n.startswith(STEP)}
        self._before_round = 0, self._state

    def evaluate(self, _model: Vector, /) -> Scores:
        """Return no scores: only the user's `evaluate` has any."""
        return UNTESTED

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise UserError("only your own code knows how to call this module", "take its network()")

    predict = train_losses = held_losses = _refuse


def _of_step(state: LocalState) -> LocalState:
    """Return the part of a state that `OwnStep` has made."""
    return {
        name: value
        for name, value in state.items()
        if name.startswith(STEP) and name != _MODES and not name.startswith((THAWED, UNROUNDED))
    }
