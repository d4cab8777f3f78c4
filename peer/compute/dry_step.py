"""Runs a user's step on one batch up to its first `backward`, to see what it computes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Final

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from peer.compute.lightning_step import lightning_step
from peer.compute.seeding import seeded
from peer.compute.steps import Batches, Step, StepStopped, training_loss, without_trainer

_OF_CLASSES: Final = ("cross_entropy", "nll_loss", "log_softmax", "softmax", "multi_margin_loss")
_DISTANCES: Final = ("mse_loss", "l1_loss", "smooth_l1_loss", "huber_loss")
_WITH_LINK: Final = ("binary_cross_entropy_with_logits", "poisson_nll_loss")


@dataclass
class Seen:
    """What a step has done before it would have changed a weight.

    Attributes:
        inputs: the arguments with which it first called the module, or a part of it.
        loss: what it wanted the gradient of.
        ignored: by the number of values that it has treated as logits, the `ignore_index` there.
        compared: the tensors of which it has taken a distance, such as the squared error.
        has_link: whether it has used a loss that takes logits, or logarithms of rates.
    """

    inputs: list[Any] = field(default_factory=list)
    loss: Tensor | None = None
    ignored: dict[int, int | None] = field(default_factory=dict)
    compared: list[Tensor] = field(default_factory=list)
    has_link: bool = False


class _UntilBackward(TorchFunctionMode):
    def __init__(self, seen: Seen) -> None:
        super().__init__()
        self._seen = seen

    def __torch_function__(
        self, function: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        name = getattr(function, "__name__", "")
        keywords = kwargs or {}
        if name == "backward":
            self._seen.loss = args[0] if isinstance(args[0], Tensor) else args[0][0]
            raise StepStopped
        if name in _OF_CLASSES and args:
            self._seen.ignored[args[0].numel()] = keywords.get("ignore_index")
        if name in _DISTANCES:
            self._seen.compared += args[:2]
        self._seen.has_link |= name in _WITH_LINK and keywords.get("log_input", True)
        return function(*args, **keywords)


def dry_step(module: nn.Module, step: Step | None, batch: Any, seen: Seen) -> None:
    """Fill `seen`. Without a `step`, the module's `training_step` runs. Raises whatever it raises.

    The module stays in its mode, and keeps its weights, attributes and optimisers.
    """

    def note(_part: nn.Module, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> None:
        given = [*arguments, *keywords.values()]
        seen.inputs = seen.inputs or [x.clone() if isinstance(x, Tensor) else x for x in given]

    batches = Batches(lambda: [batch], 1, [batch], 1)
    with ExitStack() as stack, suppress(StepStopped), seeded(0), _left_as_it_is(module):
        for part in (module, *module.children()):
            if not isinstance(part, torch.jit.ScriptModule):
                stack.enter_context(part.register_forward_pre_hook(note, with_kwargs=True))
        with torch.inference_mode(False), torch.enable_grad(), _UntilBackward(seen):
            if step is not None:
                step(module, batches, 1)
            elif getattr(module, "automatic_optimization", True):
                with without_trainer(module):
                    seen.loss = training_loss(module, batch, 0)
            else:
                lightning_step(module, batches, 1, rounds=2)


@contextmanager
def _left_as_it_is(module: nn.Module) -> Iterator[None]:
    attributes = dict(vars(module))
    children = dict(module._modules)
    flags = {weights: weights.requires_grad for weights in module.parameters()}
    vars(module)["train"] = lambda *_, **__: module
    try:
        yield
    finally:
        for now, before in ((vars(module), attributes), (module._modules, children)):
            if isinstance(now, dict):  # the parts of a scripted module cannot change
                now.clear()
                now.update(before)
        for weights, flag in flags.items():
            weights.requires_grad_(flag)
