"""A large model that answers with its networks loaded: see `peer.learning.blend.loaded`."""

from __future__ import annotations

from peer.data.dataset.dataset import Array
from peer.learning.blend.loaded import LoadedNetworks
from peer.learning.blend.networks import Networks
from peer.learning.blend.stage import BlendStage
from peer.learning.ending.network import Network
from peer.learning.learner import Learner, Vector
from peer.learning.personal import PartlyPersonal
from peer.learning.training.torch_learner import TorchLearner


class LoadedModel:
    """Gives the answers of a `whole` learner for a `model` [e], or those of the `blending` around
    it. The caller must hold the learner's lock."""

    def __init__(self, whole: TorchLearner, model: Vector, blending: BlendStage | None) -> None:
        self._whole = whole
        self._model = model
        self._blending = blending
        lender = Networks(whole)
        parts = {"": None} if blending is None or blending.blend is None else blending.blend.parts
        networks = {
            name: part or lender.current(model)
            for name, part in parts.items()
            if part is None or isinstance(part, Network)
        }
        self._names = [*networks]
        self._networks = LoadedNetworks(lender, [*networks.values()])

    def outputs(self, inputs: Array) -> Array:
        """Return the raw outputs [m, k] of inputs [m, *shape]. Raises ValueError for others."""
        known = dict(zip(self._names, self._networks.outputs(inputs), strict=True))
        if self._blending is None:
            return known[""]
        return self._blending.outputs(self._model, inputs, known)

    def predict(self, inputs: Array) -> Array:
        """Return the prediction [m] of each input [m, *shape]."""
        return self._whole.predictions_of(self.outputs(inputs))


def loaded_model(learner: Learner, model: Vector) -> LoadedModel | None:
    """Return that of a learner's `model` [e]; None unless all its networks are of one module."""
    if isinstance(learner, PartlyPersonal):
        model = learner.joined(model)
        learner = learner.whole
    whole = learner.whole if isinstance(learner, BlendStage) else learner
    if not isinstance(whole, TorchLearner):
        return None
    if not isinstance(learner, BlendStage) or learner.blend is None:
        return LoadedModel(whole, model, None)
    return None if learner.blend.own else LoadedModel(whole, model, learner)
