"""Figures whose labels stay text, whoever saves or shows them and in whichever format."""

from __future__ import annotations

import matplotlib.figure
from matplotlib import ticker
from matplotlib.artist import Artist
from matplotlib.axis import Axis
from matplotlib.backend_bases import RendererBase
from matplotlib.text import Text

from peer.text.characters import harmless

_OF_NUMBERS = (ticker.ScalarFormatter, ticker.LogFormatter)
"""These write no names, and their powers of ten are formulas."""


class Formula(str):
    """A label of our own that is meant as matplotlib's mathtext."""

    def __str__(self) -> str:
        return self  # matplotlib keeps str() of a label


class Figure(matplotlib.figure.Figure):
    """A figure that draws no control character, and no $...$ as a formula but a `Formula`."""

    def draw(self, renderer: RendererBase) -> None:
        """Draw the figure. Every layout, file and notebook's picture begins with this."""
        numbers: set[Artist] = set()
        for axes in self.axes:
            for axis in (axes.xaxis, axes.yaxis):
                numbers.update(_guard_ticks(axis))
        for text in self.findobj(Text):
            if text not in numbers and not isinstance(text.get_text(), Formula):
                text.set_parse_math(False)
                text.set_text(harmless(text.get_text()))
        super().draw(renderer)


class _HarmlessTicks(ticker.Formatter):
    """An axis asks its formatter anew at each drawing, so cleaning its labels would not last."""

    def __init__(self, formatter: ticker.Formatter) -> None:
        self._formatter = formatter

    def __call__(self, x: float, pos: int | None = None) -> str:
        return harmless(str(self._formatter(x, pos)))

    def format_ticks(self, values: list[float]) -> list[str]:
        return [harmless(str(label)) for label in self._formatter.format_ticks(values)]


def _guard_ticks(axis: Axis) -> list[Artist]:
    """Make the names along an axis harmless. Return its labels that can only be numbers."""
    formatter = axis.get_major_formatter()
    if isinstance(formatter, _OF_NUMBERS):
        return [*axis.findobj(lambda part: isinstance(part, Text) and part is not axis.label)]
    if not isinstance(formatter, _HarmlessTicks):
        axis.set_major_formatter(_HarmlessTicks(formatter))
    return [tick.label1 for tick in axis.get_minor_ticks()]
