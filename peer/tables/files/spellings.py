"""Numbers, dates and times as people write them.

A cell may have several readings: one per decimal mark or order of dates. NaN means no reading.
"""

from __future__ import annotations

import datetime
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from math import isnan, nan

import numpy as np
import numpy.typing as npt

from peer.data.encoding.cells import Exact, clean, is_missing, is_numeric

Floats = npt.NDArray[np.float64]
DAY = 86_400
LARGEST = float(np.nextafter(2.0**128 - 2.0**103, 0))
"""The largest number that rounds to a finite float32."""

_SIGNS = str.maketrans("\u2212\u2013\ufe63\u2019", "---'") | {
    code + 0xFEE0: code
    for code in range(33, 127)  # the full-width forms
}
_UNIT = r"(?:[$£¥%\u20a0-\u20bf]|(?:US|R|A|C)\$)"
_CODE = r"(?:EUR|USD|GBP|CHF|JPY|CNY|INR|CAD|AUD|SEK|NOK|DKK|PLN|kr\.?|zł|Kč)"
_AMOUNT = re.compile(
    rf"'?([+-]?)(?:{_UNIT} ?|{_CODE} )?([+-]?)([0-9.,](?:[0-9.,' ]*[0-9.,])?)([eE][+-]?[0-9]+)?"
    rf"(?: ?(?:{_UNIT}|{_CODE}))?"
)
_ACCOUNTING_ZERO = re.compile(rf"(?!%){_UNIT} ?-|- ?(?!%){_UNIT}")
_DIGITS = {
    mark: re.compile(
        rf"(?=.?\d)(\d*|[1-9]\d{{0,2}}(?:[{other}' ]\d{{3}})+{indian})(?:[{mark}](\d*))?"
    )
    for mark, other, indian in ((".", ",", r"|[1-9]\d?(?:,\d\d)+,\d{3}"), (",", ".", ""))
}
_GROUPING = str.maketrans("", "", ".,' ")
_GROUPED = re.compile(r"\s*[+-]?[1-9]\d{0,2}[.,]\d{3}\s*")

_PAST_HOUR = r":([0-5]\d)(?::([0-5]\d(?:[.,]\d+)?))?(?: ?([ap])\.?m\.?)?"
_CLOCK = r"(\d{1,3})" + _PAST_HOUR
_TIME = re.compile(
    r"(?:(-?\d{1,6}) days?,? )?([+-]?)(\d{1,6}(?=:\d\d:)|\d{1,3})" + _PAST_HOUR, re.I
)
"""With seconds it may be a long duration, also as pandas writes it; 1000:10 is rather a code."""
_ISO_DURATION = re.compile(r"(-?)P(?:(-?\d+)D)?T(?=\d)(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:\.\d+)?)S)?")
_STAMP = re.compile(
    rf"(.{{6,40}}?)(?:T|,? | at ){_CLOCK} ?(?:Z|UTC|GMT)?(?:([+-])(\d\d):?(\d\d)?)?", re.I
)
_YEAR_FIRST = re.compile(r"(\d{4})[-/.年](\d\d?)[-/.月](\d\d?)日?|([12]\d{3})-(\d\d)")
_YEAR_LAST = re.compile(
    r"(\d\d?)(?:[-/]|\. ?)(\d\d?)(?:[-/]|\. ?)(\d{4})|(\d\d?)/(\d\d?)/(\d\d)"
    r"|(\d\d)[-.](\d\d)[-.](\d\d)"
)
_MONTH_YEAR = re.compile(r"(\d\d?)[-/]((?:19|20)\d\d)")
_WEEKDAY = re.compile(r"^(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*\.?,? ")
_NAMED = [
    re.compile(pattern)
    for pattern in (
        r"(?P<d>\d\d?)(?:st|nd|rd|th|\.)?[-/ ]?(?P<m>[^\W\d]+)[.,]?[-/ ]?(?P<y>\d{4}|\d\d)",
        r"(?P<m>[^\W\d]+)\.?[-/ ](?P<d>\d\d?)(?:st|nd|rd|th)?(?:, ?|[-/ ])(?P<y>\d{4}|\d\d)",
        r"(?P<y>\d{4})[-/ ](?P<m>[^\W\d]+)(?:[-/ ](?P<d>\d\d?))?",
        r"(?P<d>)(?P<m>[^\W\d]+)\.?[-/ ](?P<y>\d{4})",
    )
]
_MONTHS = {
    name[:length]: month
    for names in (
        "january february march april may june july august september october november december",
        "januar februar märz april mai juni juli august september oktober november dezember",
    )
    for month, name in enumerate(names.split(), 1)
    for length in (3, 4, None)
}
_EPOCH = datetime.date(1970, 1, 1).toordinal()


def plain_numbers(cells: Sequence[str], mark: str) -> tuple[Floats, list[int]]:
    """Return cells as numbers [n] without units or groups, NaN where they are missing, and the
    places of the cells that are neither."""
    if mark == ",":
        cells = [cell.replace(".", "..").replace(",", ".") for cell in cells]
    joined = "".join(cells)
    # Python also takes underscores and the digits of other scripts.
    if joined.isascii() and "_" not in joined:
        with suppress(ValueError):
            return np.fromiter(map(float, cells), np.float64, len(cells)), []
    known = {
        cell: float(bare) if is_numeric(bare := cell.strip()) else nan
        for cell in dict.fromkeys(cells)
    }
    others = {cell for cell, value in known.items() if isnan(value) and not is_missing(cell)}
    values = np.fromiter(map(known.__getitem__, cells), np.float64, len(cells))
    return values, [place for place, cell in enumerate(cells) if cell in others]


def proves(cell: str, mark: str) -> bool:
    """Tell whether a plain number has a decimal mark that cannot separate thousands."""
    return mark in cell and not _GROUPED.fullmatch(cell) and not is_missing(cell)


def number(cell: str) -> tuple[float, ...]:
    """Return a cell's number with a decimal point, and with a decimal comma. 5 % is 5."""
    if isinstance(cell, Exact):
        return float(cell), float(cell)
    text = clean(cell).translate(_SIGNS)
    if "." not in text and is_numeric(text):
        return float(text), float(text)
    if _ACCOUNTING_ZERO.fullmatch(text):
        return 0.0, 0.0
    if "(" in text:
        text = re.sub(rf"^{_UNIT} ?(?=\()", "", text)
    if text.startswith("(") and text.endswith(")"):  # how accountants write a minus
        text = f"-{text[1:-1]}"
    elif text.endswith("-") and text[-2:-1].isdigit():
        text = f"-{text[:-1]}"
    amount = _AMOUNT.fullmatch(text)
    if amount is None or (amount[1] and amount[2]):
        return nan, nan
    sign, exponent = amount[1] + amount[2], amount[4] or ""
    readings = []
    for pattern in _DIGITS.values():
        parts = pattern.fullmatch(amount[3])
        digits = parts[1].translate(_GROUPING) if parts else ""
        if parts is None or (exponent and digits != parts[1]):
            readings.append(nan)
        else:
            readings.append(float(f"{sign}{digits}.{parts[2] or 0}{exponent}"))
    return tuple(readings)


def hours(cell: str) -> tuple[float, ...]:
    """Return the one reading of a time of day or a duration, in hours."""
    if iso := _ISO_DURATION.fullmatch(text := clean(cell)):
        days, hour, minute, second = (float(part or 0) for part in iso.groups()[1:])
        return (int(f"{iso[1]}1") * (24 * days + hour + minute / 60 + second / 3600),)
    if (clock := _TIME.fullmatch(text)) is None:
        return (nan,)
    past = _seconds(*clock.groups()[2:]) / 3600
    return (24 * int(clock[1] or 0) + (-past if clock[2] == "-" else past),)


def date(cell: str) -> tuple[float, ...]:
    """Return a cell's days since 1970 as dmy, mdy and ymd. A time with an offset becomes UTC."""
    text = clean(cell)
    stamp = _STAMP.fullmatch(text) if ":" in text else None
    if stamp is None:
        return _days(text) if len(text) <= 40 else (nan, nan, nan)
    seconds = _seconds(*stamp.group(2, 3, 4, 5))
    if stamp[6]:
        seconds -= int(f"{stamp[6]}60") * (60 * int(stamp[7]) + int(stamp[8] or 0))
    return tuple([(days * DAY + seconds) / DAY for days in _days(stamp[1])])


def month_number(cell: str) -> float:
    """Return the number, from 1, of the month that a cell names."""
    return _MONTHS.get(cell.lower().rstrip("."), nan)


def is_value(cell: str) -> bool:
    """Tell whether a cell is a number, a date or a time in some reading."""
    return is_numeric(cell) or any(
        not isnan(value) for read in (number, date, hours) for value in read(cell)
    )


def _seconds(hour: str, minute: str, second: str | None, half: str | None) -> float:
    count = int(hour) % 12 + 12 * (half in "pP") if half else int(hour)
    return 3600 * count + 60 * int(minute) + float((second or "0").replace(",", "."))


@lru_cache(maxsize=1 << 14)
def _days(text: str) -> tuple[float, ...]:
    if found := _YEAR_FIRST.fullmatch(text):
        return (_day(*filter(None, found.groups())),) * 3
    if found := _YEAR_LAST.fullmatch(text):
        a, b, c = filter(None, found.groups())
        return _day(c, b, a), _day(c, a, b), _day(a, b, c)
    if found := _MONTH_YEAR.fullmatch(text):
        return (_day(found[2], found[1]),) * 3
    text = _WEEKDAY.sub("", text.lower())
    for pattern in _NAMED:
        if (found := pattern.fullmatch(text)) and found["m"] in _MONTHS:
            return (_day(found["y"], _MONTHS[found["m"]], found["d"] or "1"),) * 3
    return nan, nan, nan


def _day(year: str, month: str | int, day: str = "1") -> float:
    century = 0 if len(year) == 4 else 2000 if int(year) < 69 else 1900  # as POSIX has it
    try:
        return datetime.date(century + int(year), int(month), int(day)).toordinal() - _EPOCH
    except ValueError:
        return nan
