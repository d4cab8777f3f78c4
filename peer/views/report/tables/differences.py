"""How a site's training rows differ from what the federation's encoding says of all sites."""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.encoding.layout import UNSEEN
from peer.plan import Plan
from peer.plan.tables.data import Encoding, Scale
from peer.tables.checks.notes import MOST_COLUMNS
from peer.tables.encoding.inputs import cells_of
from peer.tables.sources.sites import Site
from peer.views.report.digits import number


def differences(site: Site, card: ModelCard, plan: Plan) -> Any:
    """Return the site's means beside the federation's, the farthest first, and its shares of
    categories, which no site tells another. None where the columns have no encoding."""
    if card.encoding is None or not (columns := card.encoding.columns[:MOST_COLUMNS]):
        return None
    # A plan's scales come from a public example or an earlier model, and say nothing of the sites.
    is_measured = not (plan.has_noise or plan.encoding.columns or plan.start)
    cells = cells_of(site.table, site.train, Encoding(columns=columns, double=True))
    means, shares = [], []
    if card.label_scale is not None:
        means.append(
            _mean(card.labels[0], site.labels.values[site.train, 0], card.label_scale, is_measured)
        )
    for column, own in zip(columns, cells.T, strict=True):
        if column.categories:
            names = [*enumerate(column.categories), (UNSEEN, "unknown to the federation")]
            found = [(name, np.mean(own == at)) for at, name in names]
            found.append(("missing", np.isnan(own).mean()))
            shares.append((column.name, sorted((f for f in found if f[1]), key=lambda f: -f[1])))
        elif "date" not in column.kind:
            means.append(_mean(column.name, own, column, is_measured and bool(card.encoding.clip)))
    means.sort(key=lambda mean: -abs(mean["distance"] or 0))
    return {"means": means, "shares": shares, "is_measured": is_measured}


def _mean(name: str, values: Array, scale: Scale, is_measured: bool) -> dict[str, Any]:
    """Return the true mean of values [m]. The page stays at the site, so unlike a summary it has
    nothing to hide."""
    known = values[np.isfinite(values)].astype(np.float64)
    theirs = None
    # Of a column that too few sites have, an encoding holds 0 and at most an order of magnitude.
    if is_measured and (scale.centre or math.log2(scale.scale) % 2):
        theirs = scale.centre
    ours = float(known.mean()) if len(known) else None
    distance = None if ours is None or theirs is None else (ours - theirs) / scale.scale
    missing = np.isnan(values).mean()
    spread = float(known.std()) if len(known) and np.ptp(known) else 0
    return {
        "name": name,
        "ours": ours,
        "theirs": theirs,
        "spread": spread,
        "is_long": len(number(ours or 0, spread)) > 9,  # a phone then has no room for the bar
        "distance": distance,
        "missing": missing,
    }
