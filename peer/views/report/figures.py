"""Figures of matplotlib that a page holds within itself."""

from __future__ import annotations

import base64
import io
import textwrap
import warnings
from collections.abc import Callable

import matplotlib.style
from matplotlib.axes import Axes
from matplotlib.ticker import ScalarFormatter

from peer.base.names import printable
from peer.text.figures import Figure

BLUE = "#0072b2"


def figure(draw: Callable[[Axes], object], x: str, y: str, height: float = 3.3) -> dict[str, str]:
    """Return `src` and `alt` of an image with the axes x and y, as wide as a phone."""
    file = io.BytesIO()
    # Dollar signs in a name are no formula. The browser draws the letters, also those that
    # matplotlib's font lacks.
    style = {"text.parse_math": False, "svg.fonttype": "none", "font.size": 9.5}
    with matplotlib.style.context(["default", style]), warnings.catch_warnings(action="ignore"):
        axes = Figure((3.7, height), layout="constrained").subplots()
        draw(axes)
        axes.set(xlabel=wrapped(x, 36), ylabel=wrapped(y, 32))
        _write_in_full(axes)
        axes.spines[["top", "right"]].set_visible(False)
        axes.figure.savefig(file, format="svg", metadata={"Creator": None})  # type: ignore[union-attr]
    source = f"data:image/svg+xml;base64,{base64.b64encode(file.getvalue()).decode()}"
    return {"src": source, "alt": f"A chart of {y} against {x}"}


def _write_in_full(axes: Axes) -> None:
    """Give ticks all their digits where matplotlib would put a "+1.7e9" into a corner."""
    for axis in (axes.xaxis, axes.yaxis):
        low, high = axis.get_view_interval()
        formatter = axis.get_major_formatter()
        if isinstance(formatter, ScalarFormatter) and abs(high - low) < abs(high) / 100:
            formatter.set_useOffset(False)
            formatter.set_scientific(False)
            if axis is axes.xaxis:
                axes.tick_params("x", labelrotation=30)


def wrapped(name: object, width: int) -> str:
    """Return a name in at most about three lines of a `width` in letters."""
    return textwrap.fill(printable(str(name), 3 * width - 3), width)
