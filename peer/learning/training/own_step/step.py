"""Calls a user's training step, and keeps its optimiser's state apart for each network.

One module serves several networks in turn: the federated one, the one that is trained alone, and
the candidates of a blend. So the state is loaded before each call, and saved after it.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, NoReturn

import torch
from torch import nn
from torch.optim.optimizer import Optimizer, register_optimizer_step_pre_hook

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.user_code import user_code_errors
from peer.compute.seeding import seeded
from peer.compute.steps import Batches, Step, StepStopped
from peer.data.sources.own_module.batches import are_among, network_in, tensors_in
from peer.errors import UserError
from peer.learning.learner import LocalState
from peer.learning.training.own_step.kept_state import Settings, kept_by, saved, state_dicts
from peer.plan import Plan

_WATCHED_CALLS = 2
"""Calls in which the usual mistakes are looked for; the second shows an optimiser that stays."""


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
    """Trains a `module` by a `step`. `state` is that of the optimisers which the module keeps, and
    is replaced, never changed. If it `compares_inputs`, a step that changes them gets a note."""

    def __init__(self, module: nn.Module, step: Step, *, compares_inputs: bool) -> None:
        self._module = module
        self._step = step
        self._compares_inputs = compares_inputs
        self._attributes = dict(vars(module))
        self._children = set(dict(module.named_children()))
        self._settings = Settings(module)
        self._initial = saved(self._kept())
        self.state: LocalState = {}
        self._calls = 0
        self._keeps_state = False
        self._stepped: weakref.WeakSet[Optimizer] = weakref.WeakSet()

    def run(self, batches: Batches, t: int) -> None:
        """Train the module in round t. Raises UserError."""
        module = self._module
        self._calls += 1
        with (
            user_code_errors("the training step failed"),
            torch.enable_grad(),
            ExitStack() as stack,
        ):
            self._load(batches, t)
            if self._calls <= _WATCHED_CALLS:
                stack.enter_context(self._watching_optimisers())
            if self._calls == 1 and self._compares_inputs:
                batches = self._watching_inputs(batches, stack)
            self._step(module.train(), batches, t)
            self.state = saved(self._kept())
        self._keeps_state = bool(self.state)
        module.zero_grad(set_to_none=True)
        if added := self._added():
            warn_once(
                f"the training step adds {shown([*added])} to the module, which is kept for it, "
                "but is neither exchanged nor a part of network(); make it in __init__ for that"
            )

    def _added(self) -> dict[str, nn.Module]:
        children = self._module.named_children()
        return {name: child for name, child in children if name not in self._children}

    def _kept(self) -> dict[str, Any]:
        return kept_by(self._module) | self._added() | {"/settings": self._settings}

    def _load(self, batches: Batches, t: int) -> None:
        module = self._module
        self._settings.load_state_dict({})
        if not self.state:  # a new network, for which the step makes a new optimiser
            for name in {name.partition("/")[0] for name in kept_by(module) | self._added()}:
                delattr(module, name)
                if name in self._attributes:
                    setattr(module, name, self._attributes[name])
        stored = state_dicts(self.state or self._initial)
        has_joined_late = t > 1 and not self.state and (self._calls == 1 or self._keeps_state)
        if has_joined_late or not stored.keys() <= self._kept().keys():
            self._let_step_make_optimisers(batches)
        if self.state:
            stored.setdefault("/settings", {})
        for name, kept in self._kept().items():
            if name in stored:
                kept.load_state_dict(stored[name])

    def _let_step_make_optimisers(self, batches: Batches) -> None:
        """After a restart or a late start, run the step of round 1 up to its first batch."""

        def stop() -> NoReturn:
            raise StepStopped

        with suppress(StepStopped), seeded(0):
            self._step(
                self._module, Batches(stop, len(batches), batches.dataset, batches.batch_size), 1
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
        sums = [float(own.detach().double().sum()) for own in parameters]
        with register_optimizer_step_pre_hook(note):
            yield
        optimised = {
            id(p) for own in stepped for group in own.param_groups for p in group["params"]
        }
        is_unchanged = sums == [float(own.detach().double().sum()) for own in parameters]
        if is_unchanged and stepped and optimised.isdisjoint(map(id, parameters)):
            raise UserError(
                "the training step's optimiser has the parameters of another module",
                "each site has a module of its own: make the optimiser within the step, of "
                "module.parameters()",
            )
        if is_unchanged and not stepped:
            warn_once("the training step has changed no weight of the module that it was given")
        if (stepped & set(self._stepped)) - set(kept_by(self._module).values()):
            warn_once(
                "the training step keeps its optimiser outside the module, where a restart loses "
                "it and the network alone shares it; keep it as module.optimiser"
            )
        self._stepped.update(stepped)

    def _watching_inputs(self, batches: Batches, stack: ExitStack) -> Batches:
        """Return batches whose first is compared with what `forward` then gets."""
        first: list[torch.Tensor] = []

        def draw() -> Iterator[Any]:
            for batch in batches:
                if not first:
                    first.extend(own.detach().clone() for own in tensors_in(batch))
                yield batch

        def compare(_module: nn.Module, arguments: Any, keywords: Any) -> None:
            hook.remove()
            if first and not are_among(
                [arguments, keywords], [*first, *(x.float() for x in first)]
            ):
                warn_once(
                    "the training step changes the inputs before it calls the model, and scores "
                    "are of the loader's own; unless that is augmentation, move it into forward"
                )

        if not isinstance(network := network_in(self._module), torch.jit.ScriptModule):
            hook = stack.enter_context(network.register_forward_pre_hook(compare, with_kwargs=True))
        return Batches(draw, len(batches), batches.dataset, batches.batch_size)
