"""The sites' scores by their sizes, as inline SVG: `simulate sites` thus needs no matplotlib."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from statistics import median

from peer.metrics.formatting import site_name
from peer.metrics.headline import Headline
from peer.plan import Plan
from peer.text.markup import escape
from peer.views.web.intervals import COLOURS

_TICKS = 5
_FEW_SITES = 12
_RADII = {"alone": 4.5, "federated": 3.3, "pooled": 2}
"""Pixels. They differ, so that equal scores do not hide each other."""
_WIDE_RANGE = 30
"""Errors that differ by more than this factor get a logarithmic axis."""


def scores_by_size(
    plan: Plan,
    headline: Headline,
    sizes: Sequence[int],
    scores: Mapping[str, Sequence[float | None]],
) -> str:
    """Return the HTML of the scores [n] of the models alone, federated and pooled, from the site
    with the fewest training rows (`sizes`) to that with the most. Nothing if no site has a score.

    Places are in percent, so the drawing takes any width and its letters keep their size.
    """
    order = sorted(range(plan.n), key=sizes.__getitem__)
    x_of = {site: f"{100 * (place + 0.5) / plan.n:.2f}%" for place, site in enumerate(order)}
    curves = {
        name: {site: y for site in order if (y := by_site[site]) is not None and math.isfinite(y)}
        for name, by_site in scores.items()
    }
    values = [score for curve in curves.values() for score in curve.values()]
    if not values:
        return ""
    is_log = not headline.unitless and 0 < _WIDE_RANGE * min(values) < max(values)
    low, high = (math.log(end) if is_log else end for end in (min(values), max(values)))

    def y_of(score: float) -> str:
        level = math.log(score) if is_log else score
        return f"{95 - 90 * (level - low) / (high - low or 1):.2f}%"

    marks = []
    for tick in range(_TICKS):
        level = low + (high - low) * tick / (_TICKS - 1)
        score = math.exp(level) if is_log else level
        site = order[tick * (plan.n - 1) // (_TICKS - 1)]
        marks += [
            f'<line x2="100%" y1="{y_of(score)}" y2="{y_of(score)}" stroke="#8884"/>',
            f'<text x="-6" y="{y_of(score)}" text-anchor="end">{headline.number(score)}</text>',
            f'<text x="{x_of[site]}" y="100%" dy="12" text-anchor="middle">{sizes[site]:,}</text>',
        ]
    # A line joins the scores of one site. Lines from site to site would suggest a trend.
    for site in order:
        if found := [curve[site] for curve in curves.values() if site in curve]:
            ends = f'y1="{y_of(min(found))}" y2="{y_of(max(found))}"'
            marks.append(f'<line x1="{x_of[site]}" x2="{x_of[site]}" {ends} stroke="#888"/>')
    for name, curve in curves.items():
        radius = _RADII[name] * (1.5 if plan.n <= _FEW_SITES else 1)
        marks += [
            f'<circle cx="{x_of[site]}" cy="{y_of(score)}" r="{radius:g}" '
            f'fill="{COLOURS[name]}"><title>'
            f"{escape(site_name(plan, site))}, {name}: {headline.format(score)}</title></circle>"
            for site, score in curve.items()
        ]
    title = escape(f"{headline.heading} ({'higher' if headline.maximise else 'lower'} is better)")
    legend = " ".join(f'<b style="color: {COLOURS[name]}">●</b>&nbsp;{name}' for name in curves)
    return (
        f'<p>{title}: {legend}</p><svg role="img" aria-label="{title} by training rows">'
        f"{''.join(dict.fromkeys(marks))}</svg><p>training rows of the site</p>"
    )


def size_caption(
    headline: Headline, sizes: Sequence[int], scores: Mapping[str, Sequence[float | None]]
) -> str:
    """Return what the drawing of the same arguments shows: where federated is ahead of alone."""
    is_ahead = {
        site: headline.sign * (federated - alone) > 0
        for site, (alone, federated) in enumerate(
            zip(scores["alone"], scores["federated"], strict=True)
        )
        if alone is not None and federated is not None
    }
    if not is_ahead:
        return ""
    middle = median(sizes[site] for site in is_ahead)
    smaller = [ahead for site, ahead in is_ahead.items() if sizes[site] <= middle]
    larger = [ahead for site, ahead in is_ahead.items() if sizes[site] > middle]
    where = f"{sum(is_ahead.values())} of {len(is_ahead)} sites"
    if len(larger) > 1:
        where = f"{sum(smaller)} of the {len(smaller)} smaller sites, and at "
        where += f"{sum(larger)} of the {len(larger)} larger ones"
    return (
        f"By {headline.title}, federated is ahead of alone at {where}. A small lead can be chance."
    )
