"""A model and its predictions as text."""

from __future__ import annotations

import math
from collections.abc import Sequence

from peer.base.names import shown
from peer.base.user_code import HELD
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.learning.blend.blend import LEAST, MOST, own_encoding_in, shares_of, single_in
from peer.learning.blend.candidates import CANDIDATES, NETWORK, NetworkCandidate
from peer.learning.learner import LocalState
from peer.learning.training.prior import PRIOR
from peer.plan.tables.data import Scale
from peer.tables.export.columns import table_columns

_DIGITS_OF_SPREAD = 5
"""[choice] The digits that show where within the label's spread a number lies."""
_FLOAT64_DIGITS = 17
_MOST_NAMES = 4
"""[choice] The classes and the columns that the description of a model lists."""


def described(card: ModelCard) -> str:
    """Say in a line what a model predicts, and from what. Classes have the numbers that `predict`
    answers with."""
    task = "custom task" if card.task.startswith(HELD) else card.task
    text = task + (f" of {shown(card.labels, _MOST_NAMES)}" if card.labels else "")
    if card.is_tallied:
        text += " (an array for each sample)"
    elif card.task == "classification":
        names = card.schema.class_names or ()
        if all(name == str(number) for number, name in enumerate(names)):
            text += f" ({card.schema.classes} classes)"
        else:
            numbered = [f"{number} = {name}" for number, name in enumerate(names)]
            text += f" ({shown(numbered, _MOST_NAMES)})"
    if card.base is not None:
        inputs = f"{card.base.reads}, by {card.base.title}"
    elif card.columns:
        inputs = shown(table_columns(card), _MOST_NAMES)
    elif len(card.fields) > 1:
        inputs = f"the inputs {shown([field.name for field in card.fields], _MOST_NAMES)}"
    else:
        inputs = f"inputs [{', '.join(map(str, ('rows', *card.schema.shape)))}]"
    threshold = "" if card.threshold is None else f"; threshold {card.threshold:g}"
    return f"<LearnedModel: {text} from {inputs}{threshold}>"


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
        "the other models of a blend": is_blend,
        prior: lacks_prior,
        "an encoding of the inputs": bool(card.columns or card.statistics or card.base),
        "the scale of the label": card.label_scale is not None and not is_in_unit,
        "the bounds of the label": is_in_unit and (LEAST in tensors or MOST in tensors),
    }
    return " and ".join(name for name, is_used in uses.items() if is_used)


def network_warning(card: ModelCard, tensors: LocalState) -> str:
    """Say what a site gives up by using only the network of a model; "" if nothing."""
    clauses = []
    if others := beside_network(card, tensors):
        clauses.append(
            f"the network alone answers otherwise than predict, which also uses {others}"
        )
        clauses.append("module() returns the whole model")
    single = single_in(tensors)
    if single is not None and (others or not single.is_whole_blend):
        if single.candidate == NETWORK:
            clauses.append("the network is the one that this site trained without the federation")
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
