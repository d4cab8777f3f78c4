"""The tables of models and data sets that a plan can name, to be read without importing any."""

from __future__ import annotations

from typing import Literal, NamedTuple


class ModelTraits(NamedTuple):
    """A model that a plan can name: who trains it, and whether it takes token ids or numbers."""

    library: Literal["torch", "sklearn"]
    text: bool = False

    @property
    def private(self) -> bool:
        """Whether DP-SGD can train it."""
        return self.library == "torch" and not self.text


MODELS = {
    "mlp": ModelTraits("torch"),
    "lenet": ModelTraits("torch"),
    "cnn": ModelTraits("torch"),
    "lstm": ModelTraits("torch", text=True),
    "sklearn-sgd": ModelTraits("sklearn"),
    "sklearn-mlp": ModelTraits("sklearn"),
}
"""The models by name. `sklearn-sgd`: one-against-rest logistic regression, steps of one sample, no
momentum. `sklearn-mlp`: as mlp, momentum SGD in the plan's batches; biases do not decay."""
ESTIMATORS = tuple(name for name, own in MODELS.items() if own.library == "sklearn")
CUSTOM = "custom"
"""The model of a plan whose peers name a factory themselves."""
FLOWER = "flower"
"""The model of a plan whose peers run a Flower app."""
HUB = "hf:"
"""Comes before the name of a pretrained model on Hugging Face's hub, or in --model its folder."""
HUB_NAME = r"(?:[A-Za-z0-9][A-Za-z0-9._-]{0,95}/)?[A-Za-z0-9_][A-Za-z0-9._-]{0,95}"
LANGUAGE_MODEL = "language-model"
"""The task of predicting every token of a text from those before it."""
HEAD, NORMALISATION = "head", "normalisation"
"""The words of training.personal that stand for groups of layers."""


class DataSet(NamedTuple):
    """A plan's data set: reader MODULE:FUNCTION of `peer.data.sources`, training samples."""

    reader: str
    training_samples: int


DATA_SETS = {
    "digits": DataSet("standard:read_digits", 1297),
    "fashion-mnist": DataSet("standard:read_fashion_mnist", 60_000),
    "mnist": DataSet("standard:read_mnist", 60_000),
    "cifar10": DataSet("standard:read_cifar10", 50_000),
}
"""The data sets by name. One more is a function that reads it, and a line here."""
OWN = "own"
"""The data of a plan whose peers name theirs themselves."""


def model_of(name: str) -> ModelTraits:
    """Return what the named model is; a custom one is torch's, and takes numbers."""
    return MODELS.get(name, ModelTraits("torch"))
