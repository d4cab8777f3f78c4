"""A model whose module only the user's code knows how to call.

Nothing here makes up an input or reads a meaning into an output.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NoReturn

import numpy as np
import torch
from torch import nn

from peer.base.user_code import user_code_errors
from peer.compute.surroundings import plain_torch
from peer.data.dataset.card import ModelCard
from peer.errors import UserError
from peer.export.learned import LearnedModel
from peer.export.python_terms import in_python_terms
from peer.learning.learner import Learner, Vector, innermost
from peer.learning.measured.build import module_on
from peer.learning.opaque.learner import OpaqueLearner
from peer.learning.personal import PartlyPersonal
from peer.storage.checkpoint import Checkpoint

_UNKNOWN: Final = "only your own code knows what this module takes and gives"
_HOW_TO_CALL: Final = (
    "forward gets exactly what you give: a tensor or an array, a tuple of arguments, or a dict of "
    "them by name"
)


class OpaqueModel(LearnedModel):
    """The model of a module that the user's step has trained and the user's `evaluate` has scored.

    Making it raises ValueError for the attributes of another module.
    """

    def __init__(
        self, learner: Learner, card: ModelCard, checkpoint: Checkpoint, device: str = "cpu"
    ) -> None:
        super().__init__(learner, card, checkpoint, device)
        self._has_probe = False
        self._opaque.module(self._vector)

    def __repr__(self) -> str:
        return f"<LearnedModel: your own {self._opaque.class_name}; network() returns it>"

    @property
    def _opaque(self) -> OpaqueLearner:
        learner = innermost(self._learner)
        assert isinstance(learner, OpaqueLearner)
        return learner

    @property
    def _vector(self) -> Vector:
        """The vector [e] of the whole module, with its personal tensors."""
        learner = self._learner
        exported = self.checkpoint.exported
        return learner.joined(exported) if isinstance(learner, PartlyPersonal) else exported

    def network(self) -> nn.Module:
        """Return a new module of the factory with the trained weights and attributes, in its own
        types, on the CPU and in evaluation mode. Raises UserError when the factory fails."""
        with self._lock, plain_torch(), in_python_terms():
            return self._opaque.put_on(module_on("cpu", self.card), self._vector)

    def module(self) -> nn.Module:
        """Return the `network`, which is the whole model."""
        return self.network()

    def predict(self, inputs: Any) -> Any:
        """Return what the module returns for exactly these inputs, without gradients.

        A tuple has the arguments of `forward` in order, and a dict has them by name. Anything else
        is the only argument. Arrays become tensors of the same type. Raises UserError when
        `forward` fails.
        """
        with in_python_terms():
            return self.call(inputs, _HOW_TO_CALL)

    def call(self, inputs: Any, hint: str) -> Any:
        """Do what `predict` does, with this `hint` for an error."""
        with self._lock, plain_torch(), torch.no_grad():
            module = self._opaque.module(self._vector)
            with user_code_errors("the module does not take these inputs", hint):
                given = _as_tensors(inputs, next(module.parameters()).device)
                if isinstance(given, Mapping):
                    return module(**given)
                return module(*given) if type(given) is tuple else module(given)

    def with_threshold(self, threshold: float | None) -> LearnedModel:
        """Return this model if there is no threshold. Raises UserError for any."""
        if threshold is not None:
            raise UserError(f"a threshold needs two classes, and {_UNKNOWN}", "leave it out")
        return self

    def _write_program(self, *_: Any) -> NoReturn:
        raise UserError(
            f"a program is traced with example inputs, and {_UNKNOWN}",
            "export it as safetensors, or give panmesh.load_model(STATE).network() and a batch of "
            "yours to torch.export.export or torch.onnx.export",
        )

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        with in_python_terms():
            raise UserError(
                f"this needs a known kind of data and task, and {_UNKNOWN}",
                "call network(), or predict for the outputs of its forward",
            )

    # Each of these reads inputs or outputs by the card's schema, which is empty.
    _read = classes_of = outputs_of = labels = around = cells = _refuse
    estimator = coefficients = inputs_text = _refuse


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
