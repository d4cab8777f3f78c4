"""A model and its predictions as text."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

import numpy as np

from peer.base.names import shown
from peer.base.user_code import HELD
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.encoding.cells import whole
from peer.export.answers.origin import without_federation
from peer.export.inputs.kind import MOST_NAMES, kind_of
from peer.learning.blend.blend import LEAST, MOST, own_encoding_in, shares_of, single_in
from peer.learning.blend.candidates import CANDIDATES, NetworkCandidate
from peer.learning.learner import LocalState
from peer.learning.training.prior import PRIOR
from peer.plan.catalog import LANGUAGE_MODEL
from peer.plan.tables.data import Scale

_DIGITS_OF_SPREAD = 5
"""[choice] The digits that show where within the label's spread a number lies."""
_FLOAT64_DIGITS = 17


def described(card: ModelCard) -> str:
    """Say in a line what a model predicts, and from what. Classes have the numbers that `predict`
    answers with."""
    task = "custom task" if card.task.startswith(HELD) else card.task
    text = task + (f" of {shown(card.labels, MOST_NAMES)}" if card.labels else "")
    if card.is_tallied:
        text += " (an array for each sample)"
    elif card.task == "classification":
        names = card.schema.class_names or ()
        if all(name == str(number) for number, name in enumerate(names)):
            text += f" ({card.schema.classes} classes)"
        else:
            numbered = [f"{number} = {name}" for number, name in enumerate(names)]
            text += f" ({shown(numbered, MOST_NAMES)})"
    threshold = "" if card.threshold is None else f"; threshold {card.threshold:g}"
    return f"<LearnedModel: {text} from {kind_of(card).in_short()}{threshold}>"


def beside_network(card: ModelCard, tensors: LocalState) -> str:
    """Name what a model of these local tensors uses beside its network; "" if nothing."""
    shares = shares_of(tensors)
    is_blend = len(shares) > 1 or own_encoding_in(tensors) is not None
    is_blend |= any(not isinstance(CANDIDATES[name], NetworkCandidate) for name in shares)
    prior = "the site's shares of the classes"
    lacks_prior = PRIOR in tensors
    if (single := single_in(tensors)) is not None:
        is_blend |= any(name != single.candidate for name in shares)
        lacks_prior &= single.prior_bias is None
        prior += " (no bias of the last layer can take them in)"
    is_in_unit = card.calling is not None and bool(card.calling.inputs)
    uses = {
        "the other models of an ensemble": is_blend,
        prior: lacks_prior,
        "an encoding of the inputs": bool(card.columns or card.statistics or card.base),
        "the scale of the label": card.label_scale is not None and not is_in_unit,
        "the bounds of the label": is_in_unit and (LEAST in tensors or MOST in tensors),
    }
    return " and ".join(name for name, is_used in uses.items() if is_used)


def network_warning(card: ModelCard, tensors: LocalState, candidate: str | None) -> str:
    """Say what a site gives up by using only the network of a model, which is the `candidate` of
    that name; "" if nothing."""
    clauses = []
    if others := beside_network(card, tensors):
        clauses.append(
            f"the network alone answers otherwise than predict, which also uses {others}"
        )
        clauses.append("module() returns the whole model")
    if origin := without_federation(candidate):
        clauses.append(origin)
    single = single_in(tensors)
    if single is not None and (others or not single.is_whole_blend):
        clauses.append(str(single.cost))
    return "; ".join(clauses)


def digits_for(target: Scale | None, least: int) -> int:
    """Return the significant digits for numbers of a label with this scale, and at `least` those.

    A label near 1.7e9 that varies by 20 spends eight digits on what all its values share.
    """
    if target is None or abs(target.centre) <= target.scale:
        return least
    shared = math.ceil(math.log10(abs(target.centre)) - math.log10(target.scale))
    return max(least, min(shared + _DIGITS_OF_SPREAD, _FLOAT64_DIGITS))


def class_labels(card: ModelCard) -> Array:
    """Return the label [classes] of each class number, in the type that pandas reads it in."""
    if (names := card.schema.class_names) is None:
        return np.arange(card.schema.classes)
    if None not in (numbers := [*map(whole, names)]):
        return np.array(numbers)
    if sorted(truths := [name.lower() for name in names]) == ["false", "true"]:
        return np.array([name == "true" for name in truths])
    return np.array(names, dtype=object)


def prediction_cells(
    predicted: Array, names: Sequence[str] | None, target: Scale | None = None
) -> list[list[str]]:
    """Return predictions [m] or [m, labels] as text. Class numbers become their `names`, and other
    numbers get the digits that a label of the scale `target` needs."""
    rows = predicted.reshape(len(predicted), math.prod(predicted.shape[1:])).tolist()
    if predicted.dtype.kind == "f":
        digits = digits_for(target, 8)
        return [[f"{value:.{digits}g}" for value in row] for row in rows]
    if predicted.dtype.kind not in "biu":
        return [list(map(str, row)) for row in rows]
    return [[str(int(c)) if names is None else names[c] for c in row] for row in rows]


def prediction_records(
    card: ModelCard, predicted: Array, scores: Array, bounds: Array | None
) -> Iterator[list[str]]:
    """Yield the `LearnedModel.records` of predictions [m, ...] and their scores [m, ...]. The
    `bounds` [m, 2] of an interval replace the scores."""
    names = card.schema.class_names

    def headings(word: str, width: int, known: Sequence[str]) -> list[str]:
        return [f"{word}_{name}" for name in (known if len(known) == width else range(width))]

    header = ["row", "prediction"]
    if predicted.ndim > 1:
        predicted = predicted.reshape(len(predicted), -1)
        header[1:] = headings("prediction", predicted.shape[1], card.labels)
    if scores.ndim != 2 or np.array_equal(scores, predicted):
        scores = np.empty((len(predicted), 0))
    word = "probability" if card.task == "classification" else "score"
    scored = headings(word, scores.shape[1], names or card.labels)
    digits = 7
    if bounds is not None:
        scored = ["lower", "upper"]
        scores = bounds
        digits = digits_for(card.label_scale, digits)
    yield header + (["perplexity"] if card.task == LANGUAGE_MODEL else scored)
    for row, cells in enumerate(prediction_cells(predicted, names, card.label_scale)):
        yield [str(row), *cells, *(f"{score:.{digits}g}" for score in scores[row])]
