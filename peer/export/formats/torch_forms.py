"""A learned model as torch has it: a module, a network, an adapter, or a program to trace."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

from peer.data.dataset.card import ModelCard
from peer.errors import UserError
from peer.export.formats import programs
from peer.export.formats.endings import FORMATS
from peer.learning.blend.stage import BlendStage
from peer.learning.learner import Learner, Vector
from peer.learning.personal import PartlyPersonal

if TYPE_CHECKING:
    from torch import nn

    from peer.learning.modules.lora import Adapted
    from peer.learning.training.torch_learner import TorchLearner


@dataclass(frozen=True)
class TorchForms:
    """The forms of the `model` [e] of a learner and its card.

    Each method loads weights into the learner's own module, so the caller must hold the learner's
    lock. It raises UserError for a model that has no such form.
    """

    learner: Learner
    card: ModelCard
    model: Vector

    @property
    def has_adapter(self) -> bool:
        """Whether it is a pretrained model with a LoRA adapter."""
        return self.card.base is not None and self.card.base.lora is not None

    def module(self) -> nn.Module:
        """Return what `LearnedModel.module` does."""
        from peer.learning.modules.untouched import copied

        self._check_no_adapter()
        return copied(programs.traceable(self._final(), self.card).module)

    def network(self, prior_bias: str | None) -> nn.Module:
        """Return what `LearnedModel.network` does. The tensor `prior_bias` takes in the prior."""
        from peer.export.modules import bare_network

        self._check_no_adapter()
        return bare_network(*self._torch_model(), prior_bias)

    def adapted(self) -> Adapted:
        """Return the pretrained model with its adapter."""
        if not self.has_adapter:
            raise UserError(
                "the model is no LoRA adapter, which alone is exported as a folder",
                f"name a file that ends in {', '.join(FORMATS)}",
            )
        return cast("Adapted", self._final())

    def traceable(self) -> programs.Traceable:
        """Return what an exporter traces."""
        self._check_no_adapter()
        calling = self.card.calling
        if calling is not None and not calling.is_batch_first:
            raise UserError(
                "a model is exported as a program only if axis 0 of its inputs counts the samples",
                "export it as safetensors, or give network() to torch.export",
            )
        if len(self.card.fields) > 1 and calling is None:
            raise UserError(
                "a model with several inputs is not exported as a program",
                "export it as safetensors, and use load_state_dict",
            )
        model = programs.traceable(self._final(), self.card)
        if model.named is None:
            return model
        from peer.export.own_inputs import ByKeyword

        return model._replace(module=ByKeyword(model.module, [*model.named]).eval())

    def tied_names(self) -> dict[str, str]:
        """Return the further names of tied weights, all of which `load_state_dict` asks for."""
        if self.card.factory is None or self.card.is_opaque:  # its tensors have all their names
            return {}
        learner: Any = self._torch_model()[0]
        return dict(getattr(learner, "whole", learner).tied_names())

    def _final(self) -> Any:
        """Return a torch module with the weights."""
        from peer.export.modules import final_module

        learner, model = self._torch_model()
        classifies = self.card.task == "classification"
        # An adapter is never traced, and its base is too large for a copy.
        return final_module(learner, model, classifies=classifies, on_cpu=not self.has_adapter)

    def _torch_model(self) -> tuple[TorchLearner | BlendStage, Vector]:
        """Return the learner of the whole network, and its vector [e]."""
        from peer.learning.training.torch_learner import TorchLearner

        learner, model = self.learner, self.model
        if isinstance(learner, PartlyPersonal):
            model = learner.joined(model)
            learner = learner.whole
        whole = learner.whole if isinstance(learner, BlendStage) else learner
        if not isinstance(whole, TorchLearner):
            raise UserError(f"{self.card.model} is not a torch model", "export it as safetensors")
        return (learner if isinstance(learner, BlendStage) else whole), model

    def _check_no_adapter(self) -> None:
        if self.has_adapter:
            raise UserError(
                "an adapter is not exported as a program",
                "export it to a folder, in the format peft",
            )
