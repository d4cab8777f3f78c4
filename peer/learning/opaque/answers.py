"""What a model keeps of a module's code where only the user's functions know how to call it.

`evaluate` shows the shapes and types with which the module, or some parts of it, are called. A new
module with made-up weights then answers made-up inputs of that form, on the CPU. So no sample
enters the record, and an edit that changes no answer leaves it as it is.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Annotated, Any, Final

import numpy as np
import torch
from pydantic import BaseModel, Field, TypeAdapter
from torch import nn

from peer.base.code_probe import MOST_VALUES, Answer
from peer.compute.seeding import seeded
from peer.data.sources.own_module.batches import tensors_in
from peer.learning.learner import ANSWERS, LocalState
from peer.learning.modules.made_up import jiggled, made_up_tensor
from peer.learning.training.code_probes import answer_of

_MOST_CALLS: Final = 4
_ROWS: Final = 4
"""[choice] A batch is cut to so many samples if the module takes that, which saves time."""
_LOWEST: Final = (0.0, -2.0)
"""The floats of each batch lie from one of these to 1. Code may check that none is negative."""


class _Form(BaseModel):
    """An argument: a tensor's `shape` and `dtype`, `members`, `named` ones, or a `value`."""

    shape: list[Annotated[int, Field(ge=0)]] | None = None
    dtype: str = ""
    members: list[_Form] | None = None
    named: dict[str, _Form] | None = None
    value: bool | int | float | None = None

    def tensors(self) -> Iterator[list[int]]:
        """Yield the shapes of all tensors in it."""
        if self.shape is not None:
            yield self.shape
        for member in self.members or (self.named or {}).values():
            yield from member.tensors()


class Call(BaseModel):
    """A call of the `part` of that name, and its `answers`; None where it has raised an error."""

    part: str
    arguments: _Form
    answers: list[Answer | None] = []


_CALLS: Final = TypeAdapter(Annotated[list[Call], Field(max_length=_MOST_CALLS)])


@contextmanager
def noting_calls(module: nn.Module) -> Iterator[list[Call]]:
    """Yield a list that gets the first call of the module in a block, or else those of its
    outermost parts that have weights, and that take nothing but tensors and numbers."""
    calls: list[Call] = []

    def note(name: str, _part: nn.Module, ordered: Any, named: Any) -> None:
        is_known = any(f"{name}.".startswith(f"{call.part}.") or not call.part for call in calls)
        if not is_known and len(calls) < _MOST_CALLS:
            with suppress(TypeError):
                calls.append(Call(part=name, arguments=_form_of([ordered, named])))
        if calls and not calls[-1].part:
            hooks.close()  # some layers take a slower way while they have a hook

    with ExitStack() as hooks:
        for name, part in module.named_modules():
            has_weights = next(part.parameters(), None) is not None
            if has_weights and not isinstance(part, torch.jit.ScriptModule):
                hook = part.register_forward_pre_hook(partial(note, name), with_kwargs=True)
                hooks.enter_context(hook)
        yield calls


def _form_of(argument: Any) -> _Form:
    """Raises TypeError for what cannot be made up."""
    if isinstance(argument, torch.Tensor) and argument.layout == torch.strided:
        return _Form(shape=[*argument.shape], dtype=str(argument.dtype).removeprefix("torch."))
    if type(argument) in (list, tuple):
        return _Form(members=[*map(_form_of, argument)])
    if type(argument) is dict and all(isinstance(name, str) for name in argument):
        return _Form(named={name: _form_of(member) for name, member in argument.items()})
    if argument is None or type(argument) in (bool, int, float):
        return _Form(value=argument)
    raise TypeError(type(argument).__name__)


def record_of(calls: list[Call], make: Callable[[], nn.Module]) -> LocalState:
    """Return the part of a local state that has the answers of the factory `make` to some calls."""
    shorter = [call.model_copy(update={"arguments": _shortened(call.arguments)}) for call in calls]
    answered = _answered(shorter, make)
    if not all(any(call.answers) for call in answered):
        answered = [call for call in _answered(calls, make) if any(call.answers)]
    content = _CALLS.dump_json(answered, exclude_defaults=True)
    return {ANSWERS: np.frombuffer(content, np.uint8)} if answered else {}


def has_other_answers(state: LocalState, make: Callable[[], nn.Module]) -> bool:
    """Tell whether a factory's module differs from that of a state's `record_of`, if it has one.
    A batch that only one of them refuses does not count. Raises ValueError for a damaged record."""
    stored = _CALLS.validate_json(state[ANSWERS].tobytes()) if ANSWERS in state else []
    for before, now in zip(stored, _answered(stored, make), strict=True):
        pairs = zip(before.answers, now.answers, strict=False)
        verdicts = [old.is_like(new) for old, new in pairs if old and new]
        if not (verdicts and all(verdicts)):
            return True
    return False


def _shortened(form: _Form) -> _Form:
    shorter = form.model_copy(deep=True)
    shapes = [shape for shape in shorter.tensors() if shape]
    if len({shape[0] for shape in shapes}) == 1:
        for shape in shapes:
            shape[0] = min(shape[0], _ROWS)
    return shorter


@torch.no_grad()
def _answered(calls: list[Call], make: Callable[[], nn.Module]) -> list[Call]:
    if not calls:
        return []
    module = make().eval()
    outputs = []
    for change in (np.asarray, jiggled):
        for name, weights in module.named_parameters():
            if weights.requires_grad and weights.is_floating_point():
                weights.copy_(torch.tensor(change(made_up_tensor(name, tuple(weights.shape)))))
        outputs.append([[_outputs(module, call, low) for low in _LOWEST] for call in calls])
    return [
        call.model_copy(update={"answers": [*map(answer_of, exact, nearby)]})
        for call, exact, nearby in zip(calls, *outputs, strict=True)
    ]


def _outputs(module: nn.Module, call: Call, lowest: float) -> torch.Tensor | None:
    """Return all outputs [n] of a call; None if it is too large, or if the module fails."""
    if sum(map(math.prod, call.arguments.tensors())) > MOST_VALUES:
        return None
    with seeded(0), suppress(Exception):  # the user's module raises what it likes
        ordered, named = _made_up(call.arguments, lowest, np.random.RandomState(0))
        output = module.get_submodule(call.part)(*ordered, **named)
        return torch.cat([tensor.flatten() for tensor in tensors_in(output)])
    return None


def _made_up(form: _Form, lowest: float, draws: np.random.RandomState) -> Any:
    """Whole numbers are 0 or 1, which pass for tokens, masks and edges. Lengths are 1."""
    if form.members is not None:
        return [_made_up(member, lowest, draws) for member in form.members]
    if form.named is not None:
        return {name: _made_up(member, lowest, draws) for name, member in form.named.items()}
    if form.shape is None:
        return form.value
    dtype = getattr(torch, form.dtype)
    values = torch.tensor(draws.uniform(lowest, 1, form.shape))
    if dtype.is_floating_point or dtype.is_complex:
        return values.to(dtype)
    return (values > (-0.5 if len(form.shape) > 1 else -math.inf)).to(dtype)
