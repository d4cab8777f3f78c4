"""A learned model whose module only the user's code knows how to call.

Nothing here makes up an input or reads a meaning into an output.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import nn

from peer.base.files.shelf import LARGE
from peer.base.user_code import user_code_errors
from peer.learning.learner import Learner, Vector, innermost
from peer.learning.modules.untouched import moved_to_cpu
from peer.learning.opaque.learner import OpaqueLearner
from peer.learning.personal import PartlyPersonal


class OpaqueForms:
    """The forms of the `model` [e] of an opaque learner. The caller must hold the
    learner's lock. Making it raises ValueError for the attributes of another module."""

    def __init__(self, learner: Learner, model: Vector) -> None:
        whole = innermost(learner)
        assert isinstance(whole, OpaqueLearner)
        self._learner = whole
        self._model = learner.joined(model) if isinstance(learner, PartlyPersonal) else model
        self.class_name = type(whole.module(self._model)).__name__
        self._may_stay_loaded = self._model.nbytes >= LARGE
        self._loaded: nn.Module | None = None

    def network(self) -> nn.Module:
        """Return a new module on the CPU. Raises UserError when the factory fails."""
        return moved_to_cpu(self._learner.new_module(self._model))

    def outputs(self, inputs: Any, hint: str) -> Any:
        """Return what `OpaqueModel.predict` does. Raises UserError with the `hint`."""
        module = self._learner.module(self._model) if self._loaded is None else self._loaded
        if not self._may_stay_loaded:
            return self._call(module, inputs, hint)
        # Large weights stay loaded until a call shows that `forward` changes the module.
        state = partial(self._learner.state_of_module, reads_weights=self._loaded is None)
        before, self._loaded = state(), None
        outputs = self._call(module, inputs, hint)
        self._may_stay_loaded = state() == before
        self._loaded = module if self._may_stay_loaded else None
        return outputs

    def _call(self, module: nn.Module, inputs: Any, hint: str) -> Any:
        with torch.no_grad(), user_code_errors("the module does not take these inputs", hint):
            given = _as_tensors(inputs, next(module.parameters()).device)
            if isinstance(given, Mapping):
                return module(**given)
            return module(*given) if type(given) is tuple else module(given)


def _as_tensors(given: Any, device: torch.device) -> Any:
    """Return inputs with tensors on a device in place of arrays, also within plain containers."""
    if isinstance(given, np.ndarray) and given.dtype.kind in "biufc":
        return torch.from_numpy(given.copy()).to(device)
    if isinstance(given, torch.Tensor):
        return given.to(device)
    if type(given) is dict:
        return {name: _as_tensors(member, device) for name, member in given.items()}
    if type(given) in (list, tuple):
        return type(given)(_as_tensors(member, device) for member in given)
    return given
