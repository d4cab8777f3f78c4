"""Named sites in figures: names that stay text and legible."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

import numpy as np
from matplotlib.axes import Axes
from matplotlib.font_manager import findfont, get_font

from peer.metrics.formatting import site_name
from peer.plan import Plan

MAX_NAMES = 150
"""Names along an axis or a ring; of more sites every second, third, ... is named."""


def site_label(plan: Plan, index: int) -> str:
    """Return a site's name for a text with `parse_math=False`.

    A name that is too long, or has letters that the font lacks, is changed and gets its index.
    """
    font = get_font(findfont("DejaVu Sans"))
    name = "".join(c if font.get_char_index(ord(c)) else "?" for c in site_name(plan, index, 22))
    return name if name == plan.name_of(index) else f"{index}: {name}"


def side_of(plan: Plan, peers: int) -> float:
    """Return the inches of a matrix of so many peers, with room for their names."""
    side = float(np.clip(0.2 * peers, 4.6, 7))
    return max(side, 0.1 * min(peers, MAX_NAMES)) + 1 if plan.partition.names else side


def name_axes(axes: Axes, plan: Plan, order: Sequence[int]) -> None:
    """Name the rows and columns of a matrix of the peers of `order`."""
    places = range(0, len(order), math.ceil(len(order) / MAX_NAMES))
    names = [site_label(plan, order[place]) for place in places]
    axes.tick_params(length=0, labelsize=8 if len(places) <= 50 else 6.5)
    axes.set_xticks(places, names, parse_math=False, rotation=90)
    axes.set_yticks(places, names, parse_math=False)


def ring(order: Sequence[int]) -> dict[int, tuple[float, float]]:
    """Return the places of peers on the unit circle, clockwise from the upper left."""
    # On a level line, two sites would leave their axes no height.
    angles = {index: math.pi * (0.75 - 2 * place / len(order)) for place, index in enumerate(order)}
    return {index: (math.cos(angle), math.sin(angle)) for index, angle in angles.items()}


def name_ring(
    axes: Axes, plan: Plan, places: Mapping[int, tuple[float, float]], gap: float
) -> None:
    """Write names outwards from the places of a `ring`, `gap` points away."""
    named = [*places.items()][:: math.ceil(len(places) / MAX_NAMES)]
    for index, (x, y) in named:
        name = site_label(plan, index)
        axes.annotate(
            name, (x, y), (gap * x, gap * y), textcoords="offset points", parse_math=False,
            rotation=math.degrees(math.atan2(y, x)) + 180 * (x < 0), rotation_mode="anchor",
            ha="right" if x < 0 else "left", va="center", fontsize=8,
        )  # fmt: skip
        reach = 1 + len(name) * 0.3 / axes.figure.bbox.height * axes.figure.dpi
        axes.update_datalim([(reach * x, reach * y)])
