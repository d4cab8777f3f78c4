"""Keeps the large networks of a final model loaded, and runs their frozen body once for them all.

Each network has a module of its own, and all share the frozen weights. Nothing is assumed of the
user's code: a part's answer is reused only for equal inputs, and the first call checks the whole.
Once any call has changed a module, the networks are loaded for each call again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_flatten, tree_unflatten

from peer.compute.frozen_base import with_same_base
from peer.compute.tensor_memory import fingerprint, traces_of_writes
from peer.data.dataset.dataset import Array
from peer.data.sources.own_module.batches import has_forward
from peer.errors import UserError
from peer.learning.blend.networks import Networks
from peer.learning.ending.network import Network
from peer.learning.learner import ATTRIBUTES
from peer.learning.training.own_step.attributes import names_in
from peer.learning.training.torch_learner import TorchLearner

_CHECKED_SAMPLES: Final = 2
_COUNT: Final = "num_batches_tracked"
_PLAIN: Final = (str, int, float, bool, type(None))


class _Answers:
    """What the frozen parts have answered for the present batch, by a part's name and buffers."""

    def __init__(self) -> None:
        self._known: defaultdict[object, list[tuple[Any, Any]]] = defaultdict(list)
        self._is_within = False  # a part's own parts need not be kept
        self.reused: set[object] = set()

    def clear(self) -> None:
        """Begin the next batch."""
        self._known.clear()

    def of(self, key: object, forward: Callable[..., Any], /, *given: Any, **named: Any) -> Any:
        """Return what `forward` does. It runs unless the part `key` has had these arguments."""
        leaves, layout = tree_flatten((given, named))
        if self._is_within or not _are_plain(leaves):
            return forward(*given, **named)
        for (other_leaves, other_layout), (answer, answer_layout) in self._known[key]:
            if other_layout == layout and all(map(_is_equal, leaves, other_leaves)):
                self.reused.add(key)
                return tree_unflatten(_copies(answer), answer_layout)
        arguments = _copies(leaves)
        self._is_within = True
        try:
            found = forward(*given, **named)
        finally:
            self._is_within = False
        answer, answer_layout = tree_flatten(found)
        # A part that has changed its arguments must do so for every network.
        if _are_plain(answer) and all(map(_is_equal, leaves, arguments)):
            self._known[key].append(((arguments, layout), (_copies(answer), answer_layout)))
        return found


def _are_plain(leaves: Sequence[Any]) -> bool:
    others = (own for own in leaves if not isinstance(own, _PLAIN))
    return all(type(own) is Tensor and own.layout == torch.strided for own in others)


def _copies(leaves: Sequence[Any]) -> list[Any]:
    """The layers that follow may work in place."""
    return [own.clone() if isinstance(own, Tensor) else own for own in leaves]


def _is_equal(one: Any, other: Any) -> bool:
    if isinstance(one, Tensor) and isinstance(other, Tensor):
        return one.dtype == other.dtype and one.device == other.device and torch.equal(one, other)
    return type(one) is type(other) and bool(one == other)


class LoadedNetworks:
    """Answers with some `networks`, which never change, of the learner that `lender` has."""

    def __init__(self, lender: Networks, networks: Sequence[Network]) -> None:
        assert isinstance(lender.learner, TorchLearner)
        self._learner = lender.learner
        self._lender = lender
        self._networks = networks
        self._answers = _Answers()
        self._modules: list[nn.Module] | None = None  # it is empty if they have failed the check

    def outputs(self, x: Array) -> list[Array]:
        """Return each network's raw outputs [m, k] of inputs x [m, ...]."""
        if self._modules is None and len(x):
            self._modules = self._checked_modules(x[:_CHECKED_SAMPLES])
        if not (self._modules and len(x)):
            return self._in_turn(x)
        modules, self._modules = self._modules, None  # a call that fails may change them, too
        before = [*map(traces_of_writes, modules)]
        found = self._learner.outputs_of(modules, x, self._answers.clear)
        is_unchanged = before == [*map(traces_of_writes, modules)]
        self._modules = modules if is_unchanged else []
        return found if is_unchanged else self._in_turn(x)

    def _in_turn(self, x: Array) -> list[Array]:
        return [self._lender.outputs(network, x) for network in self._networks]

    def _checked_modules(self, x: Array) -> list[nn.Module]:
        """Return a module for each network; none unless they answer x as the learner does, and are
        afterwards as they were."""
        wanted = self._in_turn(x)
        modules, shared = [], []
        for network in self._networks:
            if (module := self._lender.with_module_of(network, with_same_base)) is None:
                return []
            modules.append(module)
            shared += self._share_frozen_parts(module, names_in(network.local.get(ATTRIBUTES)))
        before = [*map(_state_of, modules)]
        try:
            found = self._learner.outputs_of(modules, x, self._answers.clear)
        except UserError:
            return []
        for key, part in shared:
            if key not in self._answers.reused:  # it comes after a trained layer
                del vars(part)["forward"]
        agree = all(map(partial(np.allclose, rtol=1e-4, atol=1e-5), found, wanted))
        return modules if agree and before == [*map(_state_of, modules)] else []

    def _share_frozen_parts(
        self, module: nn.Module, attributes: Sequence[str]
    ) -> list[tuple[object, nn.Module]]:
        """Let the parts that neither learn nor have `attributes` of a step reuse their answers."""
        frozen = {entry.name for entry in self._learner.manifest.frozen}
        frozen_ids = {id(own) for name, own in module.named_parameters() if name in frozen}
        shared: list[tuple[object, nn.Module]] = []
        for name, part in module.named_modules():
            weights = {*map(id, part.parameters())}
            is_usual = has_forward(part) and "forward" not in vars(part)
            is_usual = is_usual and not isinstance(part, torch.jit.ScriptModule)
            is_set_on = any(path.startswith(name) for path in attributes)
            if weights and weights <= frozen_ids and is_usual and not is_set_on:
                # Tuning counts further batches in BatchNorm, which only training reads.
                read = (own for at, own in part.named_buffers() if not at.endswith(_COUNT))
                key = name, *map(fingerprint, read)
                vars(part)["forward"] = partial(self._answers.of, key, part.forward)
                shared.append((key, part))
        return shared


def _state_of(module: nn.Module) -> list[str]:
    return [*map(fingerprint, (*module.parameters(), *module.buffers()))]
