"""The curves of training and validation as inline SVG, for reports that need no other file."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from itertools import cycle
from typing import Final, NamedTuple

from peer.base.names import printable
from peer.metrics.curves import Curve, Line, best_round, figures_in, mean_curve, metric_of, title_of
from peer.metrics.formatting import CLUSTER_COLOURS, significant
from peer.metrics.headline import Headline
from peer.metrics.learning import VALIDATION
from peer.text.markup import escape

_WIDTH, _HEIGHT = 380, 240
_LEFT, _RIGHT, _TOP, _BOTTOM = 54, 14, 10, 40
_MOST_SITES: Final = 24
_MOST_POINTS: Final = 300
_TICKS: Final = 5
_WIDE_RANGE: Final = 30
"""Losses that differ by more than this factor get a logarithmic axis."""
_STYLE: Final = (
    "<style>.curves{display:grid;grid-template-columns:repeat(auto-fill,minmax(min(19rem,100%),1fr));"
    "gap:.5rem 1rem}.curves p{margin:.3rem 0;text-align:center;font-weight:600}"
    ".curves svg{width:100%;height:auto;overflow:visible;fill:currentColor;font-size:12px}</style>"
)


def curves_figure(lines: Sequence[Line], headline: Headline, name_of: Callable[[int], str]) -> str:
    """Return the HTML of a panel for each figure of some lines; "" if they have none. `name_of`
    names a site by its index."""
    names = figures_in(lines, headline)
    if not names:
        return ""
    colours = dict(zip((line.name for line in lines), cycle(CLUSTER_COLOURS), strict=False))
    panels = [_panel(name, lines, colours, headline, name_of) for name in names]
    legend = " ".join(
        f'<b style="color:{colour}">━</b>&nbsp;<bdi>{escape(printable(name, 60))}</bdi>&ensp;'
        for name, colour in colours.items()
    )
    return (
        f'<figure>{_STYLE}<p>{legend}</p><div class="curves">{"".join(panels)}</div>'
        f"<figcaption>{_caption(lines, names)}</figcaption></figure>"
    )


def _caption(lines: Sequence[Line], names: Sequence[str]) -> str:
    sentences = []
    if any(len(by_site) > 1 for line in lines for by_site in line.curves.values()):
        sentences.append("A thick line is the mean over the sites.")
        if len(lines) == 1 and lines[0].plan.n <= _MOST_SITES:
            sentences.append("A thin one is a site.")
    if validated := [name for name in names if name.startswith(VALIDATION)]:
        sentences.append("A dot marks the best round.")
        if any(mean_curve(line.of_final_models(name)) for line in lines for name in validated):
            sentences.append("A diamond is the final model, after its fine-tuning and choices.")
        sentences.append(
            "If validation gets worse while the training loss falls, the rounds were too many. "
            "If it still improves at the end, they were too few."
        )
    return " ".join(sentences)


class _Axes(NamedTuple):
    """The range of a panel. With `is_log`, `low` and `high` are logarithms."""

    first: int
    last: int
    low: float
    high: float
    is_log: bool

    def x(self, t: float) -> float:
        share = (t - self.first) / max(1, self.last - self.first)
        return round(_LEFT + (_WIDTH - _LEFT - _RIGHT) * share, 1)

    def y(self, value: float) -> float:
        level = math.log10(value) if self.is_log else value
        share = (level - self.low) / (self.high - self.low)
        return round(_HEIGHT - _BOTTOM - (_HEIGHT - _BOTTOM - _TOP) * share, 1)

    @property
    def levels(self) -> list[float]:
        """The values that get a line."""
        if not self.is_log:
            return _round_numbers(self.low, self.high)
        powers = _round_numbers(self.low, self.high, least_step=1)
        return [10.0**power for power in powers]


def _axes_of(curves: Sequence[Curve], last: int, *, may_be_log: bool) -> _Axes:
    values = [value for curve in curves for value in curve.values()]
    low, high = min(values), max(values)
    is_log = may_be_log and 0 < _WIDE_RANGE * low < high
    if is_log:
        low, high = math.log10(low), math.log10(high)
    margin = 0.04 * max(high - low, 1e-6 * abs(high)) or 0.5
    first = min(t for curve in curves for t in curve)
    return _Axes(first, last, low - margin, high + margin, is_log)


def _round_numbers(low: float, high: float, least_step: float = 0) -> list[float]:
    """Return about `_TICKS` numbers between two ends, in steps of 1, 2 or 5 times a power of 10."""
    rough = max((high - low) / _TICKS, least_step, 1e-300)
    power = 10.0 ** math.floor(math.log10(rough))
    step = next(power * factor for factor in (1, 2, 5, 10) if power * factor >= 0.999 * rough)
    return [step * count for count in range(math.ceil(low / step), math.floor(high / step) + 1)]


def _panel(
    figure: str,
    lines: Sequence[Line],
    colours: Mapping[str, str],
    headline: Headline,
    name_of: Callable[[int], str],
) -> str:
    metric = metric_of(figure, headline)
    by_site = lines[0].of_networks(figure) if len(lines) == 1 else {}
    sites = by_site if 1 < len(by_site) <= _MOST_SITES else {}
    means = {line.name: mean_curve(line.of_networks(figure)) for line in lines}
    finals = {line.name: mean_curve(line.of_final_models(figure)) for line in lines}
    drawn = [*sites.values(), *means.values(), *finals.values()]
    of_figures = [of_sites for line in lines for of_sites in line.curves.values()]
    all_curves = [curve for of_sites in of_figures for curve in of_sites.values()]
    last = max(t for curve in all_curves for t in curve)
    axes = _axes_of(drawn, last, may_be_log=metric is None or not metric.unitless)
    marks = _frame(axes, metric)
    for index, curve in sites.items():
        marks.append(_stroke(axes, curve, colours[lines[0].name], name_of(index), is_site=True))
    for name, mean in means.items():
        marks.append(_stroke(axes, mean, colours[name], name, is_site=False))
        if mean and (metric is not None or len(mean) == 1):
            t = next(iter(mean)) if metric is None else best_round(mean, metric)
            place = f'cx="{axes.x(t)}" cy="{axes.y(mean[t])}"'
            marks.append(f'<circle {place} r="4.5" fill="{colours[name]}"/>')
        for t, value in _some(finals[name]).items():
            diamond = f"M{axes.x(t)} {axes.y(value)}m0-6l6 6-6 6-6-6z"
            marks.append(f'<path d="{diamond}" fill="{colours[name]}" stroke="#8888"/>')
    title = escape(title_of(figure, metric))
    return (
        f'<div><p>{title}</p><svg viewBox="0 0 {_WIDTH} {_HEIGHT}" role="img" '
        f'aria-label="{title} by round">{"".join(marks)}</svg></div>'
    )


def _frame(axes: _Axes, metric: Headline | None) -> list[str]:
    marks = []
    for level in axes.levels:
        y = axes.y(level)
        shown = level * (1 if metric is None else metric.scale)
        text = f"{shown:.6g}" if abs(shown) < 1000 else significant(shown)
        marks += [
            f'<line x1="{_LEFT}" x2="{_WIDTH - _RIGHT}" y1="{y}" y2="{y}" stroke="#8884"/>',
            f'<text x="{_LEFT - 6}" y="{y + 4}" text-anchor="end">{text}</text>',
        ]
    below = _HEIGHT - _BOTTOM + 16
    for t in _round_numbers(axes.first, axes.last, least_step=1):
        marks.append(f'<text x="{axes.x(t)}" y="{below}" text-anchor="middle">{t:,.0f}</text>')
    middle = (_LEFT + _WIDTH - _RIGHT) // 2
    return [*marks, f'<text x="{middle}" y="{below + 17}" text-anchor="middle">round</text>']


def _stroke(axes: _Axes, curve: Curve, colour: str, name: str, *, is_site: bool) -> str:
    points = " ".join(f"{axes.x(t)},{axes.y(value)}" for t, value in _some(curve).items())
    look = 'stroke-width="1" opacity=".35"' if is_site else 'stroke-width="2.4"'
    title = f"<title>{escape(printable(name, 60))}</title>"
    return f'<polyline points="{points}" fill="none" stroke="{colour}" {look}>{title}</polyline>'


def _some(curve: Curve) -> dict[int, float]:
    """Return about `_MOST_POINTS` of a curve at most, evenly spread, the last among them."""
    rounds = sorted(curve)
    return {t: curve[t] for t in [*rounds[:: 1 + len(rounds) // _MOST_POINTS], *rounds[-1:]]}
