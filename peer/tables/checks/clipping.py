"""Numbers that an encoding clips or rounds, and numbers to predict that training never met."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator, Sequence

import numpy as np

from peer.data.dataset.card import SiteTable
from peer.data.dataset.dataset import Array
from peer.data.encoding.votes import FINE
from peer.plan.tables.data import ColumnEncoding, Encoding
from peer.tables.checks.notes import MOST_COLUMNS, Note, quoted
from peer.tables.checks.numbers import missing_codes
from peer.tables.encoding.tails import LONG, Tails, skew_of
from peer.tables.sources.mending import mending_option
from peer.tables.sources.sites import Site

_ADAPT = "a new model keeps them if its plan has adaptive = true, and neither noise nor [encoding]"
_CLIPPED = "clipped values"
_MISTYPED = "; correct them if they are mistyped"
_APART = 3.0
"""[choice] Far values lie apart if they are so many times as far out as all the others."""
_USUAL_REACH = 3.0
"""Standard deviations that the values of an ordinary column reach."""
_FEW = 0.05
"""Where a larger share of a column is clipped, the site differs as a whole: see `unit_notes`."""


def clipping_notes(
    site: Site, encoding: Encoding, tails: Callable[[], Tails], *, is_adapted: bool
) -> Iterator[Note]:
    """Yield notes of a site's training values that the federation's encoding clips or rounds.
    `tails` returns those of the site, and `is_adapted` says that the encoding has heard them."""
    where = site.name or site.table.source
    for wanted in encoding.columns[:MOST_COLUMNS]:
        column = site.table.find(wanted.name)
        if column is None or wanted.kind != "number" or column.kind != "number":
            continue
        values = column.values[site.train]
        name = quoted(wanted.name)
        if not encoding.double and (count := _rounded(values, wanted)):
            text = f"values of {name} lose digits, because they vary by little beside their size; "
            option = mending_option("convert", (wanted.name, "1", f"{-wanted.centre:.12g}"))
            text += f"{_ADAPT}, or if every site adds " + option
            yield Note("lost digits", where, wanted.name, count, len(values), text)
        if wanted.log is not None or (clip := wanted.clip or encoding.clip) is None:
            continue
        distances = np.abs(values - wanted.centre) / wanted.scale
        is_clipped = distances > clip
        count = int(is_clipped.sum())
        if not 0 < count <= max(1, _FEW * len(values)):
            continue
        known = values[~np.isnan(values)]
        if len(np.unique(known)) <= 2 or np.isin(values[is_clipped], missing_codes(known)).all():
            continue
        farthest = int(np.nanargmax(distances))
        text = f"training values of {name} are so far out that the federated model clips them, "
        text += f"such as {values[farthest]:.12g} in {site.table.unit} "
        text += f"{site.table.places[site.train[farthest]]}"
        is_known = ~np.isnan(values)
        if _are_apart(distances[is_known], is_clipped[is_known]) and skew_of(known) < LONG:
            text += _MISTYPED
        elif not is_adapted and wanted.clip is None and column.name in tails().harmed:
            text += f", although the label follows them; {_ADAPT}"
        else:
            continue
        yield Note(_CLIPPED, where, wanted.name, count, len(values), text)


def _are_apart(distances: Array, is_far: Array) -> bool:
    """Tell whether the far ones of a column's `distances` [m] from its centre, in standard
    deviations, lie well apart from the others. In a column that is mostly 0, none do."""
    others = distances[~is_far]
    if not is_far.any() or not len(others) or 2 * np.sum(others == np.median(others)) > len(others):
        return False
    # A small site's other rows may all be near the centre by chance.
    return bool(distances[is_far].min() > _APART * max(others.max(), _USUAL_REACH))


def without_repeats(notes: Sequence[Note]) -> list[Note]:
    """Return the notes, but only the first on a column that is clipped at three sites or more.
    Values that so many sites have are no typing errors."""
    sites = Counter(note.column for note in notes if note.kind == _CLIPPED)
    kept = []
    told = set()
    for note in notes:
        if note.kind != _CLIPPED or sites[note.column] < 3:
            kept.append(note)
        elif note.column not in told:
            told.add(note.column)
            text = note.text.removesuffix(_MISTYPED)
            others = f"; {sites[note.column] - 1} other sites have such values, too"
            remedy = "; a clip in the plan's [encoding] keeps them" * (text != note.text)
            kept.append(note._replace(text=text + others + remedy))
    return kept


def _rounded(values: Array, scale: ColumnEncoding) -> int:
    """Return how many values [m] float32 moves by over a hundredth of their deviation."""
    if abs(scale.centre) <= FINE * scale.scale:
        return 0
    with np.errstate(over="ignore"):
        moved = np.abs(values - values.astype(np.float32))
    return int((moved > 0.01 * scale.scale).sum())


def range_notes(
    where: str,
    row_name: Callable[[int], str],
    values: Array,
    column: ColumnEncoding,
    *,
    clip: float | None,
    site: SiteTable | None,
) -> list[Note]:
    """Return a note if a column's values [m] to predict lie outside those of the training, or are
    cut off at the encoding's `clip`. `row_name` names one of the rows."""
    if column.categories:
        return []
    reach = (column.clip or clip or math.inf) * column.scale
    limits = site.ranges.get(column.name) if site else None
    if limits is None and column.kind == "yes-no":
        return []
    low, high = limits or (column.centre - reach, column.centre + reach)
    # Cells are float32, which may round a value at the very end of the range outwards.
    ends = np.array([low, high]).clip(-3e38, 3e38).astype(values.dtype)
    is_outside = (values < ends[0]) | (values > ends[1])
    is_binary = site is not None and column.name in site.binary
    if is_binary:
        is_outside |= (values > 0) & (values < 1)
    if limits is None and abs(column.centre) < 1:  # a rare 1 among zeros loses nothing
        is_outside &= (values != 0) & (values != 1)
    if not is_outside.any():
        return []
    first = int(is_outside.argmax())
    value = values[first]
    span = f"about {_written(low, column)} to {_written(high, column)}"
    if is_binary or low == high:
        span = "0 and 1" if is_binary else f"always {_written(low, column)}"
    known = "what the model has learned from" if limits else "the scale of the model"
    text = f"values of {quoted(column.name)} are outside {known} ({span}), "
    text += f"such as {_written(value, column)} in {row_name(first)}"
    if abs(value - column.centre) > reach and column.log is None:
        text += ", which it clips"
    text += "; such a prediction is a guess, so check the value, or train with rows like it"
    return [
        Note("values out of range", where, column.name, int(is_outside.sum()), len(values), text)
    ]


def _written(value: float, column: ColumnEncoding) -> str:
    if "date" in column.kind and abs(value) < 1e6:
        return str(np.datetime64(int(value), "D"))
    return f"{value:.{12 if abs(column.centre) > FINE * column.scale else 7}g}"
