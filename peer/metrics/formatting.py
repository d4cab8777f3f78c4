"""Numbers and names as people read them, and the colours of clusters, for terminals and figures."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peer.plan import Plan

CLUSTER_COLOURS = (
    "#0072B2", "#E69F00", "#009E73", "#CC79A7", "#56B4E9", "#D55E00", "#8C6D00", "#5A5A5A",
)  # fmt: skip
"""Colour of true cluster c, c modulo the length: Okabe and Ito's palette, safe for colour-blind
eyes, its yellow darkened to be seen on white."""


def human_bytes(count: float) -> str:
    """Return a byte count for people: 950 B, 1.2 kB, 34 MB (powers of 1000)."""
    for unit in ("B", "kB", "MB", "GB"):
        if count < 999.5:
            return f"{count:.0f} {unit}" if unit == "B" or count >= 9.95 else f"{count:.1f} {unit}"
        count /= 1000
    return f"{count:.1f} TB"


def percent(share: float | None) -> str:
    """Return a share in [0, 1] as a percentage, or a dash where there is none."""
    return "-" if share is None else f"{100 * share:.1f} %"


def ratio(share: float | None) -> str:
    """Return precision or recall with two decimals, or a dash where there is none."""
    return "-" if share is None else f"{share:.2f}"


def significant(value: float) -> str:
    """Return a number of any unit with at least four significant digits: 0.01234, 12.30, 25,310."""
    return f"{value:,.0f}" if 999.95 <= abs(value) < 1e9 else f"{value:#.4g}"


def site_name(plan: Plan, index: int, width: int = 28) -> str:
    """Return `plan.name_of(index)` on one line, without control characters.

    A name of more than `width` characters loses its middle. The caller escapes markup.
    """
    name = "".join(char if char.isprintable() else " " for char in plan.name_of(index))
    half = (width - 1) // 2
    return name if len(name) <= width else f"{name[:half]}…{name[-half:]}"


def peer_title(plan: Plan, index: int) -> str:
    """Return how a sentence calls a peer: "peer 3", "peer 3 (Cleveland)", or a device's name."""
    if index < len(plan.devices) and plan.devices[index]:
        return site_name(plan, index)
    return f"peer {index}" + (f" ({site_name(plan, index)})" if plan.partition.names else "")


def peer_names(plan: Plan, indices: Sequence[int], most: int = 8) -> str:
    """Return "peers 1, 2", or the peers' names; those after the first `most` are counted."""
    text = ", ".join(site_name(plan, index) for index in indices[:most])
    if indices and not plan.has_names:
        text = f"peer{'s' * (len(indices) > 1)} {text}"
    return f"{text} and {len(indices) - most:,} more" if len(indices) > most else text


def clock_time(when: float) -> str:
    """Return Unix seconds in local time: "14:05:09" of today, else "2026-03-01 14:05"."""
    local = time.localtime(when)
    return time.strftime(
        "%H:%M:%S" if local[:3] == time.localtime()[:3] else "%Y-%m-%d %H:%M", local
    )


def duration(seconds: float) -> str:
    """Return a time span in its largest unit: "2 s", "10 min", "1.5 h"."""
    for unit, size in (("d", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= size:
            return f"{seconds / size:.3g} {unit}"
    return f"{seconds:.3g} s"


def round_of(plan: Plan, t: int, of: str = " of ") -> str:
    """Return a round as people read it: "7 of 40", or "7" where the rounds are open."""
    return str(t) if plan.until == "open" else f"{t}{of}{plan.last}"


def rounds_of(plan: Plan) -> str:
    """Return "40 rounds", or "open rounds"."""
    return f"{'open' if plan.until == 'open' else plan.last} rounds"


def site_cell(plan: Plan, index: int) -> str:
    """Return the cell of a table's column of sites; empty where sites have no names."""
    return site_name(plan, index) if plan.has_names else ""


def columns_of(
    rows: Sequence[Mapping[str, object]], titles: Mapping[str, str], optional: Collection[str]
) -> dict[str, str]:
    """Return a table's headings by the keys of its rows: the key itself, unless `titles` has one.

    An `optional` column is left out if it holds no value.
    """
    return {
        key: titles.get(key, key)
        for key in (rows[0] if rows else ())
        if key not in optional or any(str(row[key]) not in ("", "-") for row in rows)
    }
