"""Reads the replies of a ClientApp, of the Message API and of `NumPyClient` alike."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from peer.base.names import printable
from peer.errors import UserError
from peer.learning.flower.arrays import NEEDS_WEIGHTS
from peer.learning.learner import LocalState

WEIGHT = "num-examples"
MOST_METRICS = 32
"""[choice] Of each reply. They go into every row, and to every observer."""
_LOSSES = (r"\w*loss", "mse|rmse|mae|nll|perplexity|error")
_PLAIN_WORDS = {"eval", "evaluate", "evaluation", "test", "val", "valid", "validation", "total"}
_TRAINING = {"train", "training", "fit"}


def arrays_in(record: Mapping[str, Any]) -> LocalState:
    """Return the values of an ArrayRecord. Raises UserError for bytes that are no numpy arrays."""
    try:
        return {name: array.numpy() for name, array in record.items()}
    except (TypeError, ValueError, EOFError):
        raise UserError(
            "the app's model is no list of numeric arrays, as with trees or a format of its own",
            NEEDS_WEIGHTS,
        ) from None


def weights_in(content: Any) -> LocalState:
    """Return the arrays in the content of a reply. Raises UserError unless it has one record."""
    records = [*content.array_records.values()]
    if len(records) != 1:
        raise UserError(
            f"the app's ClientApp returns {len(records)} records of arrays, not one", NEEDS_WEIGHTS
        )
    return arrays_in(records[0])


def refusal_in(content: Any) -> str | None:
    """Return why a `NumPyClient` has not done its task, or None if it has."""
    for key, record in content.config_records.items():
        if key.endswith("res.status") and record["code"]:
            return str(record["message"])
    return None


def metrics_in(content: Any, weight_key: str) -> tuple[dict[str, float], float | None]:
    """Return the numbers of a reply by name, those of lists as name[0], and its weight, if any."""
    legacy = [own for key, own in content.config_records.items() if key.endswith("res.metrics")]
    found: dict[str, float] = {}
    listed: dict[str, float] = {}
    for record in (*legacy, *content.metric_records.values()):
        for name, value in record.items():
            if isinstance(value, int | float):
                found[name] = float(value)
            elif isinstance(value, list):
                listed |= {f"{name}[{at}]": own for at, own in enumerate(value[:MOST_METRICS])}
    found |= listed
    weights = [found.pop(key) for key in (weight_key, WEIGHT, "num_examples") if key in found]
    # The loss and the accuracy must outlast the limit.
    names = dict.fromkeys(filter(None, (accuracy_name(found), loss_name(found), *found)))
    kept = {printable(name, 64): found[name] for name in [*names][:MOST_METRICS]}
    return kept, weights[0] if weights else None


def loss_name(names: Iterable[str]) -> str | None:
    """Return which of an evaluation's metrics is its loss: loss, eval_loss, test_logloss, mse."""
    return _plainest(names, _LOSSES[0]) or _plainest(names, _LOSSES[1])


def accuracy_name(names: Iterable[str]) -> str | None:
    """Return which of an evaluation's metrics is its accuracy: accuracy, eval_acc, val/acc."""
    return _plainest(names, "acc|accuracy")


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
    return set(re.findall("[a-z]+", re.sub("([a-z])([A-Z])", r"\1 \2", name).lower()))
