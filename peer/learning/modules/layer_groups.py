"""The layers of a torch module that a plan can name by one word: its head, and normalisation."""

from __future__ import annotations

import re
from collections import deque
from typing import Any

import torch
from torch import nn

from peer.base.rng import GLOBAL_RNG
from peer.base.user_code import user_code_errors
from peer.learning.modules.calling import Caller, Given
from peer.learning.modules.untouched import traceless
from peer.plan.catalog import HEAD, NORMALISATION

_NORM = re.compile("(Batch|Instance|Layer|Group|RMS)Norm")
"""By the names of classes: libraries of models bring their own, such as LlamaRMSNorm."""


def layer_groups(module: nn.Module, blank: Given, caller: Caller) -> dict[str, list[str]]:
    """Return the names of each group's tensors, by its word. `blank`: inputs [2, *shape]."""
    return _groups(module, _layer_of(_nearest_to_output(module, blank, caller)))


def evident_groups(module: nn.Module) -> dict[str, list[str]]:
    """Return the `layer_groups` that need no call. Only a Sequential shows its head that way."""
    path, part = [], module
    while type(part).forward is nn.Sequential.forward:
        name, part = [own for own in part.named_children() if [*own[1].parameters()]][-1]
        path.append(name)
    return _groups(module, ".".join(path) if path and not [*part.children()] else None)


def _groups(module: nn.Module, head: str | None) -> dict[str, list[str]]:
    names = [name for name, _ in (*module.named_parameters(), *module.named_buffers())]
    norms = {name for name, part in module.named_modules() if normalises(part)}
    groups = {NORMALISATION: [name for name in names if _layer_of(name) in norms]}
    if head is None:
        return groups
    return {HEAD: [n for n in names if _layer_of(n) == head or n.startswith(f"{head}.")], **groups}


def _layer_of(tensor: str) -> str:
    return tensor.rpartition(".")[0].partition(".parametrizations")[0]


def normalises(part: nn.Module) -> bool:
    """Tell whether a layer is one of normalisation."""
    kinds = [getattr(part, "original_name", ""), *(kind.__name__ for kind in type(part).__mro__)]
    return any(map(_NORM.search, kinds))


def _nearest_to_output(module: nn.Module, blank: Given, caller: Caller) -> str:
    """Return the name of the trained parameter that the outputs depend on most directly.

    By autograd's graph: the order in which a module makes its layers need not be that of their use.
    """
    names = {id(tensor): name for name, tensor in module.named_parameters()}
    with GLOBAL_RNG, traceless(module), torch.enable_grad(), user_code_errors("the model failed"):
        outputs = caller(module.eval(), blank.clone())
    waiting, seen = deque[Any]([outputs.grad_fn]), set[Any]()
    while waiting:
        if (node := waiting.popleft()) is None or node in seen:
            continue
        seen.add(node)
        if (leaf := id(getattr(node, "variable", None))) in names:
            return names[leaf]
        # Backwards: a layer's weights come after its input, which leads to earlier layers.
        waiting.extend(earlier for earlier, _ in reversed(node.next_functions))
    return [*names.values()][-1]
