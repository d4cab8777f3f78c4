"""Tells by its name what a metric of a Flower app is. Flower has no rule for these names."""

from __future__ import annotations

import re
from collections.abc import Iterable

_LOSSES = (r"\w*loss", "mse|rmse|mae|nll|perplexity|error|wer|cer")
_PLAIN_WORDS = {
    "eval",
    "evaluate",
    "evaluation",
    "test",
    "val",
    "valid",
    "validation",
    "total",
    "overall",
    "top1",
}
_TRAINING = {"train", "training", "fit"}


def loss_name(names: Iterable[str]) -> str | None:
    """Return which of an evaluation's metrics is its loss: loss, eval_loss, test_logloss, mse."""
    return _plainest(names, _LOSSES[0]) or _plainest(names, _LOSSES[1])


def accuracy_name(names: Iterable[str]) -> str | None:
    """Return which of an evaluation's metrics is its accuracy: accuracy, eval_acc, val/acc."""
    return _plainest(names, "acc1?|accuracy")


def is_an_error(name: str) -> bool:
    """Tell whether a metric's name says that less is better."""
    return any(re.fullmatch("|".join(_LOSSES), word) for word in _words(name))


def is_of_training(name: str) -> bool:
    """Tell whether a metric's name says that it is measured on the training data."""
    return not _TRAINING.isdisjoint(_words(name))


def _plainest(names: Iterable[str], pattern: str) -> str | None:
    """Return the name with such a word and the fewest others, so val_loss and not kl_loss."""
    fitting = [
        name
        for name in names
        if not (is_of_training(name) or name.endswith("]"))
        and any(re.fullmatch(pattern, word) for word in _words(name))
    ]
    return min(fitting, key=lambda name: len(_words(name) - _PLAIN_WORDS), default=None)


def _words(name: str) -> set[str]:
    return set(re.findall("[a-z]+[0-9]*|[0-9]+", re.sub("([a-z])([A-Z])", r"\1 \2", name).lower()))
