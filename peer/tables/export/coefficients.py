"""The common linear model as a table of coefficients in the units of the columns."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any, NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.encoding.layout import PERIODS, Layout
from peer.errors import UserError, pip_install
from peer.export.answers.printing import class_labels
from peer.learning.blend.blend import groups_in, within
from peer.learning.learner import MAKING, LocalState
from peer.plan.tables.data import ColumnEncoding, Encoding, Scale
from peer.tables.common.common import Common
from peer.tables.common.site.summed import linear_of
from peer.tables.encoding.inputs import inputs_of
from peer.tables.export.stored_rules import conversions
from peer.tables.files.rules import options_text
from peer.tables.models.estimators import Linear, common_linear_in

NO_WEIGHT = 1e-9
"""An input that the fit has left out has the weight 0, but for rounding."""
_CYCLES = ("year", "week", "day")
"""The names of the `PERIODS` of a date."""


class _Term(NamedTuple):
    """One row of the table. Its `coefficient` [outputs] is in the scale of the model's outputs."""

    column: str
    name: str
    coefficient: Array
    is_estimated: bool = True


def coefficients(card: ModelCard, tensors: LocalState) -> Any:
    """Return what `LearnedModel.coefficients` does, of the card of an encoded table and the
    model's local tensors. Raises UserError."""
    linear = _stored_linear(card, tensors)
    if rules := conversions(card):
        warn_once(
            "the coefficients are in the federation's units and words, as this site's table "
            "is after " + options_text(rules)
        )
    if (groups := groups_in(tensors)) and len(groups[0].groups) > 1:
        warn_once(
            "the sites form groups whose effects differ, and the common coefficients average them"
        )
    return table_of(linear, card)


def _stored_linear(card: ModelCard, tensors: LocalState) -> Linear:
    """Return the common linear model of a blend. A state has it before that. Raises UserError."""
    inputs = card.schema.shape[0]
    outputs = card.schema.classes if card.task == "classification" else 1
    if (linear := common_linear_in(tensors, inputs, outputs)) is not None:
        return linear
    if common := within(f"{MAKING}common/", tensors):
        return linear_of(Common.of(common, inputs, outputs), outputs)
    raise UserError(
        "this model holds no common linear model",
        'three or more sites fit one under the method "auto" with final.sums; if they have done '
        "so, load the state directory in place of an export",
    )


def table_of(linear: Linear, card: ModelCard) -> Any:
    """Return the data frame of a linear model of the inputs that a card's encoding makes.
    Raises UserError without pandas."""
    try:
        import pandas as pd
    except ImportError:
        raise UserError("coefficients are a data frame of pandas", pip_install("pandas")) from None
    encoding = card.encoding
    assert encoding is not None
    terms = _terms(linear, encoding)
    values = np.array([term.coefficient for term in terms])
    if card.task == "classification":
        values = values[:, 1:] - values[:, :1]
    else:
        target = encoding.log_target or encoding.target or Scale()
        values *= target.scale
        values[0] += target.centre
    outputs = values.shape[1]
    table = pd.DataFrame([term[:2] for term in terms] * outputs, columns=["column", "term"])
    table["coefficient"] = values.T.ravel()
    with np.errstate(over="ignore"):  # one unit may be far more than a column ever varies
        ratios = np.exp(values.T.ravel())
    if card.task == "classification":
        table.insert(0, "class", np.repeat(class_labels(card)[1:], len(terms)))
        table["odds_ratio"] = ratios
    elif encoding.log_target is not None:
        table["factor"] = ratios
    table["estimated"] = [term.is_estimated for term in terms] * outputs
    return table


def _terms(linear: Linear, encoding: Encoding) -> list[_Term]:
    """Return the intercept, and then the terms of each column."""
    sources = Layout.of(encoding).sources
    intercept = linear.bias.astype(np.float64)
    terms: list[_Term] = []
    for place, column in enumerate(encoding.columns):
        weight = linear.weight[sources == place].astype(np.float64)
        if column.categories:
            reference = int(_has_weight(weight[: len(column.categories)]).argmax())
            intercept += weight[reference]
            terms += _category_terms(column, weight, reference)
            continue
        intercept -= weight[0] * column.centre / column.scale
        if column.log is not None:
            intercept -= weight[-1] * column.log.centre / column.log.scale
        terms += _number_terms(column, weight)
        if column.indicator:
            terms.append(_missing_term(column, weight, encoding))
    return [_Term("", "intercept", intercept), *terms]


def _has_weight(weight: Array) -> Array:
    """Tell for each input of `weight` [inputs, outputs] whether the fit has used it."""
    return np.asarray(np.abs(weight).max(axis=1) > NO_WEIGHT)


def _category_terms(column: ColumnEncoding, weight: Array, reference: int) -> Iterator[_Term]:
    """Yield each category against the `reference`. The model has a weight for every category, and
    only their differences mean something."""
    names = [*map(repr, column.categories), *["missing"] * column.indicator]
    has_weight = _has_weight(weight).tolist()
    for code, name in enumerate(names):
        if code != reference:
            change = weight[code] - weight[reference]
            yield _Term(column.name, f"{name} against {names[reference]}", change, has_weight[code])


def _number_terms(column: ColumnEncoding, weight: Array) -> Iterator[_Term]:
    """Yield the terms of a number, an answer or a date. Its `weight` [inputs, outputs] has the
    order of a `Layout`: the number, the waves, the indicator and the logarithm."""
    has_weight = _has_weight(weight).tolist()
    step = {"number": "per unit", "yes-no": "yes against no"}.get(column.kind, "per day")
    yield _Term(column.name, step, weight[0] / column.scale, has_weight[0])
    cycles = _CYCLES[: len(PERIODS.get(column.kind, ()))]
    waves = [f"{wave} of the {cycle}" for cycle in cycles for wave in ("sine", "cosine")]
    for place, wave in enumerate(waves, 1):
        yield _Term(column.name, wave, weight[place], has_weight[place])
    if (log := column.log) is not None:
        name = f"per unit of ln(x + {log.shift:.12g})" if log.shift else "per unit of ln(x)"
        yield _Term(column.name, name, weight[-1] / log.scale, has_weight[-1])


def _missing_term(column: ColumnEncoding, weight: Array, encoding: Encoding) -> _Term:
    """Return what a missing cell changes against a usual one. That is more than its indicator's
    weight, because it also has no logarithm and no waves."""
    usual = column.centre if column.fill is None else column.fill
    text = f"{usual:.12g}"
    if column.kind == "yes-no":
        usual = 0
        text = "no"
    elif column.kind in PERIODS:
        usual = math.floor(usual)
        text = str(np.datetime64(usual, "D"))
    single = encoding.model_copy(update={"columns": (column,)})
    before, after = inputs_of(np.array([[usual], [math.nan]]), single)
    is_estimated = bool(_has_weight(weight)[-1 if column.log is None else -2])
    return _Term(column.name, f"missing against {text}", (after - before) @ weight, is_estimated)
