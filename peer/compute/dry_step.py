"""Runs a user's step on one batch up to its first `backward`, to see what it computes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from peer.compute.lightning.trainers import for_one_batch
from peer.compute.module_step import is_by_module
from peer.compute.seeding import next_draws, reseed, seeded
from peer.compute.step_copy import with_own_variables
from peer.compute.steps import Batches, Step, StepStopped, training_loss

OF_CLASSES: Final = ("cross_entropy", "nll_loss", "multi_margin_loss")
DISTANCES: Final = ("mse_loss", "l1_loss", "smooth_l1_loss", "huber_loss")
OF_PROBABILITIES: Final = ("binary_cross_entropy",)
WITH_LINK: Final = ("binary_cross_entropy_with_logits", "poisson_nll_loss")
"""The loss functions of torch that take outputs, and then their target."""
_OF_LOGITS: Final = (*OF_CLASSES, "log_softmax", "softmax")


class KnownLoss(NamedTuple):
    """A call of one of torch's loss functions."""

    name: str
    outputs: Tensor
    target: Tensor
    result: Tensor


@dataclass
class Seen:
    """What a step has done before it would have changed a weight.

    Attributes:
        inputs: the arguments with which it first called the module, or a part of it.
        calls: the arguments of each call of the module itself.
        loss: what it wanted the gradient of.
        ignored: by the number of values that it has treated as logits, the `ignore_index` there.
        known_losses: its calls of torch's loss functions.
        has_drawn: whether it, or the module, has drawn a random number.
    """

    inputs: list[Any] = field(default_factory=list)
    calls: list[list[Any]] = field(default_factory=list)
    loss: Tensor | None = None
    ignored: dict[int, int | None] = field(default_factory=dict)
    known_losses: list[KnownLoss] = field(default_factory=list)
    has_drawn: bool = False


class _UntilBackward(TorchFunctionMode):
    def __init__(self, seen: Seen, on_use: Callable[[Tensor], None] | None) -> None:
        super().__init__()
        self._seen = seen
        self._on_use = on_use

    def __torch_function__(
        self, function: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        name = getattr(function, "__name__", "")
        keywords = kwargs or {}
        if self._on_use is not None:
            for argument in args:
                for member in argument if isinstance(argument, list | tuple) else [argument]:
                    if isinstance(member, Tensor) and member.grad_fn is not None:
                        self._on_use(member)
        if name == "backward":
            self._seen.loss = args[0] if isinstance(args[0], Tensor) else args[0][0]
            raise StepStopped
        if name in _OF_LOGITS and args:
            self._seen.ignored[args[0].numel()] = keywords.get("ignore_index")
        result = function(*args, **keywords)
        if name in (*OF_CLASSES, *DISTANCES, *OF_PROBABILITIES, *WITH_LINK) and len(args) > 1:
            self._seen.known_losses.append(KnownLoss(name, args[0], args[1], result))
        return result


def dry_step(module: nn.Module, step: Step | None, batch: Any, seen: Seen) -> None:
    """Fill `seen`. Without a `step`, the module's `training_step` runs. Raises whatever it raises.

    The module stays in its mode, and keeps its weights, attributes and optimisers.
    """
    with left_as_it_is(module):
        begin_step(module, step, Batches(lambda: [batch], 1, [batch], 1), seen)


def begin_step(
    module: nn.Module,
    step: Step | None,
    loader: Any,
    seen: Seen,
    *,
    trains: bool = False,
    on_use: Callable[[Tensor], None] | None = None,
    seed: int = 0,
    first_input: Tensor | None = None,
) -> None:
    """Do what `dry_step` does with a loader, and leave on the module what the step has set.

    If it `trains`, the module is in training mode, but for layers such as dropout and BatchNorm.
    `on_use` gets each computed tensor before a function of torch takes it. A `first_input`
    replaces the first argument of the module, or of the part that the step calls in its place.
    """
    called: list[nn.Module] = []

    def note(part: nn.Module, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Any:
        called.append(part)
        if first_input is not None and part is called[0] and arguments:
            arguments = (first_input.clone(), *arguments[1:])
        given = [*arguments, *keywords.values()]
        given = [x.detach().clone() if isinstance(x, Tensor) else x for x in given]
        seen.inputs = seen.inputs or given
        if part is module:
            seen.calls.append(given)
        return arguments, keywords

    def note_draws() -> None:
        drawn = next_draws()
        reseed(seed)
        seen.has_drawn = drawn != next_draws()

    with ExitStack() as stack, suppress(StepStopped):
        stack.enter_context(seeded(seed))
        stack.callback(note_draws)
        stack.enter_context(_with_fixed_layers(module, trains=trains))
        for part in (module, *module.children()):
            if not isinstance(part, torch.jit.ScriptModule):
                stack.enter_context(part.register_forward_pre_hook(note, with_kwargs=True))
        with torch.inference_mode(False), torch.enable_grad(), _UntilBackward(seen, on_use):
            if step is not None and not is_by_module(step):
                with_own_variables(step)(module, loader, 1)
            else:
                with for_one_batch(module, loader):
                    seen.loss = training_loss(module, next(iter(loader)), 0)


@contextmanager
def _with_fixed_layers(module: nn.Module, *, trains: bool) -> Iterator[None]:
    """Keep the layers in their mode, so that they add no noise and learn no statistics. Unless it
    `trains`, keep the module and its blocks so, too. All have their modes back after the block."""
    modes = {part: part.training for part in module.modules()}
    fixed = [part for part in modes if not trains or (part is not module and _is_layer(part))]
    for part in fixed:
        vars(part)["train"] = lambda *_, part=part, **__: part
    try:
        module.train()
        yield
    finally:
        for part in fixed:
            del vars(part)["train"]
        for part, mode in modes.items():
            part.training = mode


def _is_layer(part: nn.Module) -> bool:
    return isinstance(part, nn.MultiheadAttention) or not any(True for _ in part.children())


@contextmanager
def left_as_it_is(module: nn.Module) -> Iterator[None]:
    """Give a module its attributes, parts and `requires_grad` back after a block."""
    attributes = dict(vars(module))
    children = dict(module._modules)
    flags = {weights: weights.requires_grad for weights in module.parameters()}
    try:
        yield
    finally:
        for now, before in ((vars(module), attributes), (module._modules, children)):
            if isinstance(now, dict):  # the parts of a scripted module cannot change
                now.clear()
                now.update(before)
        for weights, flag in flags.items():
            weights.requires_grad_(flag)
