"""The effects of the common linear model, found by passing changed cells through its encoding."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.encoding.layout import with_optional
from peer.export.answers.printing import class_labels
from peer.export.handing_on import stored_fit
from peer.export.model import LearnedModel
from peer.plan import Plan
from peer.plan.tables.data import Encoding
from peer.tables.common.common import can_fit
from peer.tables.encoding.inputs import cells_of, inputs_of
from peer.tables.export.coefficients import NO_WEIGHT
from peer.tables.export.common import common_linear
from peer.tables.sources.sites import Site
from peer.views.report.tables.contrasts import OwnColumn, contrasts, own_columns

MOST_EFFECTS = 40
"""[choice] Effects that a page lists."""
_MOST_CELLS = 1 << 22
"""Cells or inputs that are held at once."""


class Effect(NamedTuple):
    """What a `change` of a `column` does. `value` is an odds ratio, a change of the label, or a
    share of the label. `size` is from -1 to 1, where the largest effect reaches one end. Of more
    than two classes, `outcome` is the one that the odds are of."""

    column: str
    change: str
    outcome: str | None
    value: float
    size: float


def effects(model: LearnedModel, folder: Path, site: Site, y: Array, plan: Plan) -> dict[str, Any]:
    """Return the page's `effects`, or under `no_effects` why the state in a `folder` has no common
    linear model. Return neither for a model without named columns. y [m] are the labels of the
    site's training rows. Raises UserError."""
    card = model.card
    encoding = card.encoding
    is_supported = card.task in ("classification", "regression") and card.base is None
    if encoding is None or not encoding.columns or not is_supported:
        return {}
    if not (fit := stored_fit(model, folder)):
        if not plan.has_sums:
            return {"no_effects": "plan"}
        fits = can_fit(card.schema.shape[0], card.schema.classes)
        return {"no_effects": "not yet" if fits else "wide"}
    rows = site.train[:: 1 + len(site.train) * len(encoding.columns) // _MOST_CELLS]
    exact = with_optional(encoding, card.lacking).model_copy(update={"double": True})
    cells = cells_of(site.table, rows, exact).astype(np.float64)
    columns = own_columns(site, encoding.columns, cells)
    return {"effects": of_weights(common_linear(fit, card).weight, card, columns, y)}


def of_weights(weight: Array, card: ModelCard, columns: Sequence[OwnColumn], y: Array) -> Any:
    """Return the largest effects of a linear model's `weight` [inputs, outputs] on the `columns` of
    its card's encoding, and the changes that it has no estimate for. Of more than two classes, the
    odds are against the most frequent one among the site's labels y [m]."""
    encoding = card.encoding
    assert encoding is not None
    linear = _Changes(weight, encoding, np.array([column.median for column in columns]))
    tried = [
        (at, contrast)
        for at, column in enumerate(columns)
        for contrast in contrasts(column, partial(linear.probe, at))
    ]
    changes = linear.of([(at, contrast.before, contrast.after) for at, contrast in tried])
    titles = [(columns[at].name, contrast.change) for at, contrast in tried]
    page: dict[str, Any] = {
        "unknown": [titles[at] for at in np.flatnonzero(np.isnan(changes[:, 0]))]
    }
    outcomes: list[str | None] = [None]
    if card.task == "classification":
        names = [*map(str, card.schema.class_names or class_labels(card))]
        usual = 0 if len(names) == 2 else int(np.bincount(y).argmax())
        changes = np.delete(changes - changes[:, [usual]], usual, axis=1)
        values = np.exp(changes.clip(max=100))
        page |= {"kind": "odds", "against": names.pop(usual)}
        page["positive"] = names[0] if len(names) == 1 else None
        outcomes = outcomes if len(names) == 1 else [*names]
    elif encoding.log_target is not None:
        values = np.expm1((changes * encoding.log_target.scale).clip(max=100))
        page |= {"kind": "share", "shift": encoding.log_target.shift}
    else:
        values = changes * (encoding.target.scale if encoding.target else 1)
        page["kind"] = "change"
    known = np.argwhere(~np.isnan(changes))
    sizes = np.abs(changes[~np.isnan(changes)])
    largest = sizes.max(initial=0) or 1
    page["rows"] = []
    for at, k in known[np.argsort(-sizes, kind="stable")[:MOST_EFFECTS]]:
        name, change = titles[at]
        size = float(changes[at, k] / largest)
        page["rows"].append(Effect(name, change, outcomes[k], float(values[at, k]), size))
    page["more"] = len(known) - len(page["rows"])
    return page


class _Changes(NamedTuple):
    """How the outputs of a linear model change when one of the `usual` cells [columns] does."""

    weight: Array
    encoding: Encoding
    usual: Array

    def probe(self, at: int, before: float, afters: Sequence[float]) -> Array:
        """Return the changes [n, outputs] as one column goes from a cell to each of n others."""
        return self.of([(at, before, after) for after in afters])

    def of(self, steps: Sequence[tuple[int, float, float]]) -> Array:
        """Return the changes [n, outputs] of n steps, each a column's place and its cell before and
        after. They are NaN where the model has no estimate."""
        has_weight = np.abs(self.weight).max(axis=1) > NO_WEIGHT
        changes = np.empty((len(steps), self.weight.shape[1]))
        size = max(1, _MOST_CELLS // len(self.weight))
        for start in range(0, len(steps), size):
            places, *cells = np.array(steps[start : start + size]).T
            before, after = (self._inputs(places.astype(int), own) for own in cells)
            # A category or a gap has an input of its own, and only its weight speaks for it.
            is_own = (before == 0) & (after == 1)
            is_known = (before != after)[:, has_weight].any(axis=1)
            is_known &= ~is_own[:, ~has_weight].any(axis=1)
            found = (after - before) @ self.weight
            changes[start : start + size] = np.where(is_known[:, None], found, np.nan)
        return changes

    def _inputs(self, places: Array, values: Array) -> Array:
        cells = np.tile(self.usual, (len(places), 1))
        cells[np.arange(len(places)), places] = values
        return inputs_of(cells, self.encoding).astype(np.float64)
