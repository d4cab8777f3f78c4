"""Numbers that do not fit the scale of an encoding, and the unit that would explain them."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from peer.data.dataset.dataset import Array
from peer.data.encoding.summary import CLIP, Moments
from peer.plan.tables.data import ColumnEncoding, LogScale, Scale
from peer.tables.checks.notes import SKEWED, Note, adding, quoted, sampled
from peer.tables.checks.numbers import NEVER_ZERO, missing_codes
from peer.tables.encoding.tails import skew_of
from peer.tables.sources.mending import mending_option


class _Units(NamedTuple):
    """A number in the unit `old`, times `factor` and plus `offset`, is in the unit `new`. The
    column has one of the `names`, or says nothing by its name and has a `usual` mean in `old`."""

    old: str
    new: str
    factor: float
    offset: float
    names: str
    usual: tuple[float, float] = (0, 0)


_UNITS = (
    _Units("Fahrenheit", "Celsius", 5 / 9, -160 / 9, "temp|fever|dew", (95, 105)),
    _Units("pounds", "kilograms", 0.45359237, 0, "weight|^wt|mass|gewicht|poids|peso", (130, 220)),
    _Units("inches", "centimetres", 2.54, 0, "height|^ht|length|width|waist|size", (60, 72)),
    _Units("inches", "metres", 0.0254, 0, "height"),
    _Units("mg/dL", "mmol/L", 1 / 38.67, 0, "chol|[hl]dl", (150, 300)),
    _Units("mg/dL", "mmol/L", 1 / 18.016, 0, "glu[ck]|sugar", (80, 150)),
    _Units("mg/dL", "mmol/L", 1 / 88.57, 0, "trig"),
    _Units("mg/dL", "µmol/L", 88.42, 0, "[ck]reat"),
    _Units("months", "years", 1 / 12, 0, r"(\b|_)age"),
    _Units("days", "years", 1 / 365.25, 0, r"(\b|_)age"),
)
_SHARES = (0, 1 / 8, 1 / 6, 1 / 5, 1 / 4, 1 / 3, 2 / 5, 1 / 2, 2 / 3, 3 / 4)
"""Shares of a scale's sites that may have had this site's unit."""
_ORDERS = 1.2
"""[choice] The deviation of the logarithms from which values span orders of magnitude."""
OTHER_UNIT = "units"
"""The kind of a note on values that a known conversion would make fit."""
_FEW = 10
"""Of fewer values, the deviation says nothing."""


def unit_notes(
    where: str,
    site: str,
    name: str,
    values: Array,
    scale: Scale,
    *,
    model: str,
    logs: LogScale | None = None,
) -> list[Note]:
    """Return a note if values [m] seem to be in another unit than the `scale`, or lie far from it.

    `site` is for the rule, and `model` names the model that has this scale. `logs` is the scale
    of the values' logarithms, if that model has one.

    [choice] Without a known conversion, there is a note only if over 30 % of the values would be
    clipped, or if all are tiny. Below that, the site may simply differ.
    """
    seen = values[sampled(np.arange(len(values)))].astype(np.float64)
    seen = seen[np.isfinite(seen)]
    if np.isin(seen, (0, 1)).all():
        return []
    z = (seen - scale.centre) / scale.scale
    if len(seen) >= _FEW and abs(z.mean()) < 0.5 < z.std() < 1.5:
        return []
    # Codes for missing values would hide the unit of the others.
    seen = seen[~np.isin(seen, [*missing_codes(seen), *[0] * bool(NEVER_ZERO.search(name))])]
    far = np.abs(seen - scale.centre) > CLIP * scale.scale
    if _fits_as_long_tail(seen, scale, logs):
        return []
    own = Moments(float(seen.mean()), float(seen.std()))
    tiny = own.deviation < scale.scale / 50 and 0 < abs(own.mean) < abs(scale.centre) / 20
    is_telling = len(seen) >= _FEW or np.abs(z).min() > 4 * CLIP
    means = f"(mean {_short(own.mean)} against {_short(scale.centre)})"
    count = int(np.isfinite(values).sum())
    # Any small factor brings numbers near 0, and the scale of a constant is a made-up 1.
    is_of_zeros, kind = scale.centre == 0, "scales"
    if not is_of_zeros and (guess := _guess(name, own, scale, len(seen), len(np.unique(seen)))):
        units, factor, offset, share = guess
        rule = (name, f"{factor:.6g}", *[f"{offset:.6g}"] * bool(offset))
        text = f"do not fit the scale of {model} {means}; is it another unit? "
        text += f"If they are {units}, " + adding(mending_option("convert", rule, site=site))
        text += ", unless the other half of the sites converts" * (share == 1 / 2)
        kind = OTHER_UNIT
    elif (far.mean() > 0.3 and is_telling) or (tiny and len(seen) >= _FEW and own.deviation):
        if not tiny:
            count = int((np.abs(values - scale.centre) > CLIP * scale.scale).sum())
        text = f"are far from the scale of {model} {means}"
        if isinstance(scale, ColumnEncoding):
            reach = (scale.clip or CLIP) * scale.scale
            text += ", which clips them" * bool((np.abs(seen - scale.centre) > reach).any())
        option = mending_option("convert", (name, "FACTOR", "OFFSET"), site=site)
        if not (is_of_zeros and scale.scale == 1):
            text += "; are they in the same unit? If not, " + adding(option)
    else:
        return []
    return [Note(kind, where, name, count, len(values), f"values of {quoted(name)} " + text)]


def _fits_as_long_tail(values: Array, scale: Scale, logs: LogScale | None) -> bool:
    """Tell whether values [m] span orders of magnitude, and may be like those of a scale. The mean
    of such values says little: it is that of the few largest."""
    positive = values[values > 0]
    if not skew_of(values) or (spread := float(np.log(positive).std())) < _ORDERS:
        return False
    if logs is not None:
        distance = abs(float(np.log(positive).mean()) - logs.centre)
        return distance < max(math.log(20), spread) + 3 * spread / math.sqrt(len(positive))
    reach = scale.centre + scale.scale
    return bool(np.median(values) < reach and scale.centre < 30 * values.max())


def has_no_scale(column: ColumnEncoding, *, by_sums: bool) -> bool:
    """Tell whether too few sites gave to a column's scale, which was agreed `by_sums`. It then has
    the centre 0, and an order of magnitude: 4 times a power of 16."""
    return by_sums and not column.centre and math.log2(column.scale) % 4 == 2


def scaleless_notes(where: str, values: Array, column: ColumnEncoding) -> list[Note]:
    """Return a note if a column without a common scale hides how its values [m] differ."""
    known = values[np.isfinite(values)]
    if len(known) < _FEW or not 0 < known.std() < column.scale / 10:
        return []
    text = f"values of {quoted(column.name)} tell the federated model next to nothing: the column "
    text += "has no common scale, since masked sums need it at three sites; to give it one, list "
    text += "the columns under [encoding] in the plan (peer inspect --toml writes that of a public "
    text += "table); this site's own models use it anyway"
    return [Note("scales", where, column.name, len(known), len(values), text)]


def _short(number: float) -> str:
    return f"{number:,.0f}" if 100 <= abs(number) < 1e12 else f"{number:.3g}"


def _guess(
    name: str, own: Moments, scale: Scale, count: int, different: int
) -> tuple[str, float, float, float] | None:
    """Return the conversion that explains a site's numbers: its units in words, its factor and
    offset, and the share of the sites that need it. None if the site needs none, or most do."""
    few, found = count < _FEW, []
    if few and own.mean * scale.centre > 1e-30:
        distance = abs(own.mean - scale.centre) / scale.scale
        unfit = max(distance, abs(math.log(own.mean / scale.centre)))
    elif not few and different > 5 and own.deviation > 1e-30:
        unfit = _misfit(own, own, 0, scale)
    else:
        return None
    for words, factor, offset, most, weight in _conversions(name, own, scale, few=few):
        if count < 3 and not offset and 1 / 30 < factor < 30:  # one row may be a child's
            continue
        other = Moments(own.mean * factor + offset, own.deviation * factor)
        for share in (0,) if few else _SHARES:
            if few:  # single rows lie far out, but seldom by as much as a conversion
                distance = abs(other.mean - scale.centre)
                reach = abs(own.mean - scale.centre) / 2 if offset else abs(scale.centre) / 2
                misfit = distance / min(2.5 * scale.scale, reach or math.inf)
            else:
                misfit = _misfit(own, other, share, scale) * (weight if share else 1)
            found.append((misfit, words * (share <= most), factor, offset, share))
    misfit, words, factor, offset, share = min(found, default=(1.0, "", 1.0, 0.0, 0.0))
    if words and misfit < 1 and unfit > max(3 if few else 0.8, 1.2 * misfit):
        return words, factor, offset, share
    return None


def _conversions(
    name: str, own: Moments, scale: Scale, *, few: bool
) -> Iterator[tuple[str, float, float, float, int]]:
    """Yield what may apply to a column: the units in words, factor and offset, the largest share
    of the sites that is asked to convert, and how many times better a mixture must fit."""
    spread = abs(scale.scale / scale.centre if few else own.deviation / (own.mean or 1))
    for old, new, factor, offset, names, (low, high) in _UNITS:
        is_named = re.search(names, name.lower()) and (offset or spread < 1)
        is_plain = spread < 0.25 and (offset or not re.search(r"[^\W\d]{3}", name))
        if is_named or (is_plain and low < own.mean < high):
            yield f"in {old} and the others in {new}", factor, offset, 1 / 2, 1
        # Of two halves, only one must convert.
        if is_named or (is_plain and low < (own.mean - offset) / factor < high):
            yield f"in {new} and the others in {old}", 1 / factor, -offset / factor, 1 / 3, 1
    # Skewed quantities differ tenfold between sites, and far more between rows.
    for factor in (100, 1000, 10**6) if SKEWED.search(name) else (10, 100, 1000, 10**6):
        is_large = factor > 10 and not few
        if spread < 0.4 or is_large:
            yield f"{factor:,} times too small", factor, 0, 1 / 2, 2
        if spread < 0.4 or (is_large and own.deviation > 10 * scale.scale):
            yield f"{factor:,} times too large", 1 / factor, 0, 1 / 2, 2


def _misfit(own: Moments, other: Moments, share: float, scale: Scale) -> float:
    """Return how far a scale is from that of sites of which a `share` is like `own`, and the rest
    like `other`; up to 1 is a fit. [choice] Mixtures fit by chance, so they must fit better."""
    centre = share * own.mean + (1 - share) * other.mean
    variance = share * (own.deviation**2 + (1 - share) * (own.mean - other.mean) ** 2)
    spread = math.log((variance + (1 - share) * other.deviation**2) / scale.scale**2) / 2
    if not share:
        return math.hypot((centre - scale.centre) / scale.scale, spread)
    slack = 0.7 * (1 - share) * other.deviation + 0.02 * abs(own.mean - other.mean)
    return math.hypot((centre - scale.centre) / slack, 5 * spread)
