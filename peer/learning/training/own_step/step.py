"""Calls a user's training step, and keeps what the step leaves on the module.

That state is stored after each call. It is loaded again after a restart, when a round is repeated,
and where one module serves several networks in turn. No batch is looked into here.
"""

from __future__ import annotations

import threading
import traceback
import weakref
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Any, Final

import torch
from torch import nn
from torch.optim.lr_scheduler import LRScheduler
from torch.optim.optimizer import Optimizer, register_optimizer_step_pre_hook

from peer.base.files.shelf import is_set_aside, set_all_aside, unload_pages
from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.user_code import first_line, user_code_errors
from peer.compute.lightning.fit import Fit, with_plain_step_as_fit
from peer.compute.seeding import generators_left, seeded
from peer.compute.steps import Step, StepStopped, only_making
from peer.compute.tensor_memory import fingerprint
from peer.errors import StepError, UserError
from peer.learning.learner import ATTRIBUTES, STEP, LocalState
from peer.learning.training.own_step.attributes import Attributes
from peer.learning.training.own_step.kept_state import give_back, kept_by, saved, state_dicts
from peer.learning.training.own_step.returned import numbers_in
from peer.plan import Plan

_WATCHED_CALLS = 2
"""Calls in which the usual mistakes are looked for; the second shows an optimiser that stays."""
_OF_TORCH: Final = {"state", "param_groups"}
_GENERATORS: Final = "/generators"
_TRAINING_ATTRIBUTES: Final = f"{STEP}training-attributes"
"""In place of `ATTRIBUTES`, a state may have attributes that only its next training gets."""


def check_plan_for_step(plan: Plan) -> None:
    """Raise UserError for what acts inside panmesh's own step, and so cannot act in a user's."""
    keys = {
        "[privacy]": plan.privacy.enabled,
        "matching.proximal" if plan.matching.proximal else f"method {plan.method}": plan.proximal,
        "training.prior": plan.training.prior,
        "task.class_weights": plan.task.class_weights,
        "[lora]": plan.adapter,
    }
    if key := next((key for key, is_on in keys.items() if is_on), None):
        raise UserError(
            f"{key} acts inside panmesh's training step, and the model has a step of its own",
            "leave out one of them; a module's training_step counts as such a step",
        )


class OwnStep:
    """Trains a `module`, which is as its factory has made it, by a `step`.

    The step was written for so many `rounds`. One that fails in a later round ends no run.

    Attributes:
        state: that of the optimisers, the attributes and the loader's generators. It is replaced,
            never changed, and the module gets it before the next call.
        attributes: those of the module.
        failure: why the last call has trained nothing; empty if it has trained.
        returned: the numbers that the last call has returned, by name.
    """

    def __init__(self, module: nn.Module, step: Step, rounds: int) -> None:
        self._module = module
        self._step = step
        self._rounds = rounds
        self._of_factory = {name: _shallow(own) for name, own in vars(module).items()}
        self._children = set(dict(module.named_children()))
        self.attributes = Attributes(module)
        self._initial = saved(self._state_dicts())
        self.state: LocalState = {}
        self._state_of_module: LocalState | None = None
        self._calls = 0
        self._keeps_state = True  # until a call has shown otherwise
        self._stepped: weakref.WeakSet[Optimizer] = weakref.WeakSet()
        self.failure = ""
        self.returned: dict[str, float | None] = {}

    def run(self, loader: Callable[[], Any], t: int, load_weights: Callable[[], None]) -> bool:
        """Train the module in round t on what `loader` returns, after `load_weights`.

        Return False if its schedule has ended, or if it fails after its `rounds`. `state` then
        stays, the module's weights are of no use, and the next call tries again. Raises UserError
        for any other failure.
        """
        self._calls += 1
        self.failure = ""
        batches = loader()
        with user_code_errors("the training step failed", kind=StepError), torch.enable_grad():
            try:
                self._train(loader, batches, t, load_weights)
            except (Exception, SystemExit) as error:  # many a loop exits at a loss of NaN
                self._state_of_module, self.returned = None, {}
                self.failure = self._passing_failure(error, t)
                if not self.failure:
                    raise
        if self.failure and t <= self._rounds:  # of later rounds, status and the verdict tell
            warn_once(f"a network stops training before its last round, since {self.failure}")
        return not self.failure

    def _train(
        self, loader: Callable[[], Any], batches: Any, t: int, load_weights: Callable[[], None]
    ) -> None:
        with generators_left(batches) as generators:
            stored = self._load(loader, t, load_weights)
            load_weights()
            for generator, state in zip(generators, stored.get(_GENERATORS, ()), strict=False):
                generator.set_state(state)
            self._state_of_module = None
            with self._watching_optimisers() if self._calls <= _WATCHED_CALLS else nullcontext():
                self._call(batches, t)
            self._save([generator.get_state() for generator in generators])

    def _call(self, batches: Any, t: int) -> None:
        self.returned = numbers_in(self._step(self._module, batches, t))

    def forget_module(self) -> None:
        """Note that somebody else has used the module, so that it must get the `state` again."""
        self._state_of_module = None

    def rest(self) -> None:
        """Free the optimisers' memory if their `state` lies on disk. They get it back as they do
        after a restart."""
        if any(map(is_set_aside, self.state.values())):
            self.forget_module()
            for kept in self._kept().values():
                if isinstance(kept, Optimizer) and kept.state_dict().keys() == _OF_TORCH:
                    kept.state.clear()

    def _passing_failure(self, error: BaseException, t: int) -> str:
        """Return the words for an error that ends no run; none for any other.

        A schedule may be a table or a formula, so after the step's rounds any of its errors may
        mean the end of one. It may as well be a fault of the data, so it is not called that.
        """
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        is_of_step = any(frame.f_code is OwnStep._call.__code__ for frame in frames)
        if isinstance(error, UserError) or not is_of_step:
            return ""
        if t > 1 and any(isinstance(own.f_locals.get("self"), LRScheduler) for own in frames):
            return f"the training step's schedule has ended ({first_line(error)})"
        return f"the training step fails ({first_line(error)})" if t > self._rounds else ""

    def _save(self, generators: list[torch.Tensor]) -> None:
        state = set_all_aside(saved(self._state_dicts() | {_GENERATORS: generators}))
        if (changes := self.attributes.changes()) is not None:
            state[ATTRIBUTES] = changes
        self.state = self._state_of_module = state
        self._keeps_state = bool(state)
        added = self._added()
        if added:
            warn_once(
                f"the training step adds {shown([*added])} to the module, which is kept for it, "
                "but is neither exchanged nor a part of network(); make it in __init__ for that"
            )
        if lost := [name for name in self.attributes.lost if name not in added]:
            warn_once(
                f"the training step changes {shown(lost)} of the module, which cannot be stored, "
                "so a restart, scores and exports lack that; numbers, texts, arrays, tensors, and "
                "lists and dicts of these can be"
            )

    def _added(self) -> dict[str, nn.Module]:
        children = self._module.named_children()
        return {name: child for name, child in children if name not in self._children}

    def _kept(self) -> dict[str, Any]:
        return kept_by(self._module) | self._added()

    def _state_dicts(self) -> dict[str, Any]:
        return {name: kept.state_dict() for name, kept in self._kept().items()}

    def _load(
        self, loader: Callable[[], Any], t: int, load_weights: Callable[[], None]
    ) -> dict[str, Any]:
        """Give the module the `state`, unless it has that, and return the `state_dicts`."""
        held = self._state_of_module
        is_held = held is not None and held.keys() == self.state.keys()
        if held and is_held and all(held[name] is self.state[name] for name in held):
            return state_dicts(self.state, only=_GENERATORS)
        module = self._module
        self.attributes.load(None)
        if not self.state:  # a new network, for which the step makes a new optimiser
            for name in {name.partition("/")[0] for name in self._kept()}:
                delattr(module, name)
                if name in self._of_factory:
                    setattr(module, name, _shallow(self._of_factory[name]))
        stored = with_plain_step_as_fit(module, state_dicts(self.state or self._initial))
        wanted = stored.keys() - {_GENERATORS}
        has_joined_late = t > 1 and not self.state and self._keeps_state
        if has_joined_late or not wanted <= self._kept().keys():
            load_weights()
            self._let_step_make(wanted, loader())
        if self.state:
            self.attributes.changes()  # so that it leaves alone what it could not set again
            self.attributes.load(self.state.get(ATTRIBUTES, self.state.get(_TRAINING_ATTRIBUTES)))
        for name, kept in self._kept().items():
            if name in stored:
                give_back(kept, stored[name])
        module.zero_grad(set_to_none=True)
        unload_pages()
        return stored

    def _let_step_make(self, wanted: Collection[str], batches: Any) -> None:
        """After a restart or a late start, begin the step of round 1. It is stopped before an
        optimiser changes a weight, once the module has all `wanted` objects."""
        thread = threading.get_ident()

        def stop(*_: object) -> None:
            if threading.get_ident() == thread and self._kept().keys() >= set(wanted):
                raise StepStopped

        with (
            suppress(StepStopped),
            only_making(),
            seeded(0),
            generators_left(batches),
            register_optimizer_step_pre_hook(stop),
        ):
            self._call(batches, 1)
        if missing := sorted(set(wanted) - self._kept().keys()):
            warn_once(
                f"the training step does not make {shown(missing)} in round 1, so its stored state "
                "is dropped; make it whenever the module lacks it"
            )

    @contextmanager
    def _watching_optimisers(self) -> Iterator[None]:
        """Notice an optimiser of another module, and one that is kept where no checkpoint is."""
        thread = threading.get_ident()
        stepped = set()

        def note(optimiser: Optimizer, *_: object) -> None:
            if threading.get_ident() == thread:
                stepped.add(optimiser)

        parameters = [own for own in self._module.parameters() if own.requires_grad]
        before = [*map(fingerprint, parameters)]
        with register_optimizer_step_pre_hook(note):
            yield
        optimised = {
            id(p) for own in stepped for group in own.param_groups for p in group["params"]
        }
        is_unchanged = before == [*map(fingerprint, parameters)]
        if is_unchanged and stepped and optimised.isdisjoint(map(id, parameters)):
            raise UserError(
                "the training step's optimiser has the parameters of another module",
                "each site has a module of its own: make the optimiser within the step, of "
                "module.parameters()",
            )
        if is_unchanged and not stepped:
            warn_once("the training step has changed no weight of the module that it was given")
        if (stepped & set(self._stepped)) - _kept_optimisers(self._module):
            warn_once(
                "the training step keeps its optimiser outside the module, where a restart loses "
                "it and the network alone shares it; keep it as module.optimiser"
            )
        self._stepped.update(stepped)


def _kept_optimisers(module: nn.Module) -> set[Any]:
    """Return all that a module keeps, and the optimisers within: a Trainer's, and those that
    accelerate or Opacus has wrapped."""
    kept = [*kept_by(module).values()]
    of_trainers = [own for fit in kept if isinstance(fit, Fit) for own in fit.optimisers]
    fields = [field for own in kept if isinstance(own, Optimizer) for field in vars(own).values()]
    wrapped = [field for field in fields if isinstance(field, Optimizer)]
    return {*kept, *of_trainers, *wrapped}


def _shallow(value: Any) -> Any:
    """Return a copy of a list or a dict, into which a step may put its optimiser."""
    return value.copy() if type(value) in (list, dict) else value
