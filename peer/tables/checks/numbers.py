"""Numbers that are no quantities: codes for a missing value, codes of categories, and dates."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import takewhile

import numpy as np

from peer.base.names import printable, shown
from peer.data.dataset.dataset import Array
from peer.data.encoding.column import Column
from peer.data.encoding.summary import LEAST_ROWS
from peer.plan.tables.data import ColumnEncoding, Encoding
from peer.tables.checks.notes import MOST_COLUMNS, SKEWED, Note, adding, quoted, sampled
from peer.tables.encoding.columns import dates_of
from peer.tables.sources.mending import mending_option
from peer.tables.sources.sites import Site
from peer.wording import Phrase, option

_USUAL_CODE = re.compile(r"-[1-9]|9|-?(9+[6-9]|77+|88+|99+\.9+|999\.25)|-32768|32767|65535")
_CODE_NAME = re.compile(
    r"(?i)(^|[\W_])(zip|(zip|post|postal)?code|plz|icd\d*|fips|drg|id)$|(?-i:[a-z](Code|Id|ID))$"
)
NEVER_ZERO = re.compile(r"(?i)^(body.?)?(weight|height)|bmi|bps?$|pressure|glucose|chol|pulse")
_MEASURED = re.compile(
    r"(?i)creat(inine?)?$|h(a?emo)?globin|ha?ematocrit|albumin|sodium|potassium|platelet|triglyc"
    r"|heart.?rate|resp\w*.?rate|systol|diastol|(^|[\W_])(hg?b|hba1c|[hl]dl|e?gfr|s[ap]o2|ph)$"
)
"""Further names of what is not 0 in all rows."""
_FLAG = re.compile(
    r"(?i)(^|[\W_])(is|has|had|on|no|hx)[\W_]|high|(?<![a-z])low|hyper|hypo|abnormal|elevated|flag"
    r"|miss|history|check|treat|drug|meds?$|ulcer|sore|diff|change|delta|loss|gain"
)
"""Words that make the name of a measurement that of an answer or of a change, which may be 0."""
_CLOCK_NAME = re.compile(r"(?i)month|week|day|hour|minute|second|time|year|^(mm|dd|hh)$")
_DATE_NAME = re.compile(r"(?i)dat(e|um)|fecha|(day|time|stamp|_at|_on|_dt)$|dob|birth|admi|visit")


def missing_codes(numbers: Array) -> list[float]:
    """Return the values among numbers [m] that seem to stand for a missing one.

    [choice] A usual code, such as -999 or 99, lies beyond all other values, and is either well
    apart from them or far more frequent than its neighbours. Any other value must be the frequent
    end of many, and twice as far from them as they are wide.
    """
    values, counts = np.unique(numbers[~np.isnan(numbers)], return_counts=True)
    if len(values) < 3:
        return []
    if len(values) > 10 and counts[0] == 1 and not _usual_first(values[:1]) and values[1] < 0:
        values, counts = values[1:], counts[1:]  # one stray value must not hide a code
    high = min(_usual_first(values[::-1]), len(values) - 2)
    low = min(_usual_first(values), len(values) - 2 - high)
    if np.isin(range(-3, 3), values).all():  # whole numbers around 0, such as changes
        low = min(low, int((values < -9).sum()))
        high = min(high, int((values > 9).sum()))
    width, many = values[-1 - high] - values[low], len(values) - low - high > 10
    codes = []
    for sign, usual, own, times in (
        (-1, low, values, counts),
        (1, high, values[::-1], counts[::-1]),
    ):
        if not usual and many and times[0] >= 5 and 3 * abs(own[0] - own[1]) > 2 * width:
            codes.append(float(own[0]))
        for value, count in zip(own[:usual].tolist(), times, strict=False):
            gap = abs(value - own[usual])
            piled = many and count > 5 and count > 4 * times[usual : usual + 5].mean()
            apart = gap >= 0.75 * width and (abs(value) > 1 or many)
            apart |= value < 0 < own[usual] and len(values) > 4
            if sign * value > 0 and (many or not value % 1):  # 99.99 may be one of a few prices
                alone = abs(value) >= 99 and gap > 10 * width
                codes += [value] * bool(piled or alone or (count >= 3 and apart))
    return sorted(codes)


def _usual_first(values: Array) -> int:
    """Return how many of the first values are usual codes."""
    return len(list(takewhile(_USUAL_CODE.fullmatch, (f"{value:.7g}" for value in values))))


def code_notes(where: str, name: str, values: Array, known: tuple[float, ...] = ()) -> list[Note]:
    """Return a note of the codes for missing among values [m]; `known` values are ordinary."""
    seen = np.append(values[sampled(np.arange(len(values)))], known)
    codes = missing_codes(seen)
    if 0 not in codes and (zeros := int((seen == 0).sum())):
        others = np.unique(seen[~np.isin(seen, [0, *codes]) & ~np.isnan(seen)])
        codes += [0.0] * _is_unmeasured(name, zeros, others)
    return _code_note(where, name, values, codes)


def _is_unmeasured(name: str, zeros: int, others: Array) -> bool:
    """Tell whether a column's `zeros` seem to be missing, given its other distinct values [n]."""
    if len(others) > 10:
        return bool(NEVER_ZERO.search(name)) and _is_far_from_zero(others)
    if zeros < LEAST_ROWS or _FLAG.search(name):
        return False
    if len(others):  # [choice] small numbers may be grades
        return bool(NEVER_ZERO.search(name) and others[0] >= 10)
    return bool(NEVER_ZERO.search(name) or _MEASURED.search(name))


def _is_far_from_zero(values: Array) -> bool:
    """Tell whether sorted distinct values [n] are many, and all well above 0."""
    return bool(len(values) > 10 and 10 * values[0] > np.median(values) > 0)


def _code_note(where: str, name: str, values: Array, codes: list[float]) -> list[Note]:
    """Return the note that some `codes` among values [m] may stand for a missing one."""
    if not codes:
        return []
    written = [f"{code:.7g}" if code % 1 else f"{code:.15g}" for code in codes]
    missing = mending_option("missing", *((name, code) for code in written))
    count = int(np.isin(values, codes).sum())
    text = f"cells of {quoted(name)} are {shown(written)}"
    text += ", apart from all other values" * (count < len(values))
    text += "; if that stands for a missing value, " + adding(missing)
    return [Note("codes for missing values", where, name, count, len(values), text)] * bool(count)


def date_notes(where: str, column: Column) -> Iterator[Note]:
    """Yield notes of dates that seem to stand for a missing one, such as 1900-01-01. [choice] They
    are the first or the last, at the turn of a year, and over ten years from all others."""
    days = np.unique(column.values[sampled(np.arange(len(column.values)))])
    days = days[~np.isnan(days)]
    for day, nearest in (days[:2], days[:-3:-1]) if len(days) > 10 else ():
        date = str(np.datetime64(int(day), "D"))
        if abs(day - nearest) > 3653 and date.endswith(("01-01", "12-30", "12-31")):
            text = f"cells of {quoted(column.name)} are {date}, apart from all other dates; if "
            text += "that stands for a missing date, "
            text += adding(mending_option("missing", (column.name, date)))
            count, total = int((column.values == day).sum()), len(column.values)
            yield Note("codes for missing values", where, column.name, count, total, text)


def is_dated(column: Column) -> bool:
    """Tell whether a column's numbers seem to be dates. [choice] Unless they are written as
    20220131, they need the name of a date, or must be a spreadsheet's days of 2010 to 2030."""
    if column.kind != "number" or (column.values[:20] < 10_000).all():
        return False
    values = np.unique(column.values[sampled(np.arange(len(column.values)))])
    values = values[~np.isnan(values)]
    dated = values[~np.isnan(dates_of(values))]
    if len(dated) < max(3, len(values) - 1):  # one may be a code for missing
        return False
    recent = len(dated) > 20 and 40_179 <= dated[0] <= dated[-1] < 47_848
    recent = recent and not SKEWED.search(column.name)
    return bool(1e7 < dated[0] < 1e8 or recent or _DATE_NAME.search(column.name))


def _is_other_date(values: Array) -> bool:
    """Tell whether distinct numbers [n] are all written as 202201, 31012022 or 01312022."""
    (year, month), (both, last) = np.divmod(values, 100), np.divmod(values, 10_000)
    low, high = np.sort(np.divmod(both, 100), axis=0)
    monthly = (year >= 1900) & (year <= 2100) & (month >= 1) & (month <= 12)
    daily = (last >= 1900) & (last <= 2100) & (low >= 1) & (low <= 12) & (high <= 31)
    return len(values) > 5 and not (values % 1).any() and bool(monthly.all() or daily.all())


def number_notes(where: str, column: Column, order: str, *, kept: bool) -> Iterator[Note]:
    """Yield the notes on a feature of numbers. `order` is that of the table's dates, and `kept`
    says that the user has asked for this column as it is."""
    name, values = column.name, column.values
    yield from code_notes(where, name, values)
    seen = np.unique(values[sampled(np.arange(len(values)))])
    seen = seen[~np.isnan(seen)]
    if kept or len(seen) < 3:
        return
    if is_dated(column):
        what = "dates; " + option("dates", order) + " reads them as dates, with season and weekday"
    elif seen[0] > 1e5 and _is_other_date(seen):
        what = Phrase(
            "dates; write them as 2022-01-31, or leave them out: ", option("omit", printable(name))
        )
    elif (column.padded and not _CLOCK_NAME.search(name)) or _CODE_NAME.search(name):
        what = "codes; " + option("categorical", printable(name)) + " makes them categories"
    else:
        return
    text = f"cells of {quoted(name)} are read as quantities, but look like " + what
    yield Note("codes and dates", where, name, int((~np.isnan(values)).sum()), len(values), text)


def zero_notes(sites: Sequence[Site], encoding: Encoding) -> Iterator[Note]:
    """Yield the note on missing values for each site that has only zeros of a measurement.

    Sites that are read together are compared with each other, and a single one with the `encoding`.
    """
    for wanted in (own for own in encoding.columns[:MOST_COLUMNS] if own.kind == "number"):
        found = [_numbers(site, wanted.name) for site in sites]
        blank = [at for at, own in enumerate(found) if len(own) >= LEAST_ROWS and not own.any()]
        if not blank or not _is_measured(found, wanted, encoding):
            continue
        for site in (sites[at] for at in blank):
            column = site.table.find(wanted.name)
            assert column is not None
            is_shared = sum(other.labels is site.labels for other in sites) > 1
            if not is_shared and code_notes("", column.name, column.values):
                continue  # its own table has got the note already
            values = column.values[np.concatenate([site.train, site.test])]
            where = site.name if is_shared else site.table.source
            yield from _code_note(where, column.name, values, [0.0])


def _numbers(site: Site, name: str) -> Array:
    """Return the numbers of a sample of a site's rows, without the missing ones."""
    column = site.table.find(name)
    if column is None or column.kind != "number":
        return np.zeros(0)
    values: Array = column.values[sampled(np.concatenate([site.train, site.test]))]
    return values[~np.isnan(values)]


def _is_measured(sites: Sequence[Array], wanted: ColumnEncoding, encoding: Encoding) -> bool:
    """Tell whether 0 is no ordinary value of a column, given the numbers of the `sites`."""
    if len(sites) > 1:
        # An area that is often 0 elsewhere may really be 0 at a whole site.
        others = [own for own in sites if own.any()]
        is_rare = 2 * sum(bool(own.all()) for own in others) >= len(others)
        return is_rare and any(_is_far_from_zero(np.unique(own)) for own in others)
    # [choice] Yes and no have a centre below 1. The zeros of a third of the sites bring the centre
    # of a measurement down to about 1.4 times its scale.
    return bool(encoding.clip) and wanted.centre > max(1.1, 1.2 * wanted.scale)
