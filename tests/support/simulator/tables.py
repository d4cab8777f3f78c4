"""The tables of simulated sites. All follow one rule, so more rows make a better model."""

import os
import random

COLUMNS = ("age", "pulse", "weight")
LABEL = "state"
NEW_CLASS = "critical"


def rows_of(name, count, *, is_opposed=False, has_new_class=False):
    """Return the first `count` rows of a site, as dictionaries. One that `is_opposed` has the
    opposite labels. At one that `has_new_class`, every sixth row is of a third class."""
    rng = random.Random(f"table {name}")
    rows = []
    for _ in range(count):
        age, pulse, weight = (rng.gauss(0, 1) for _ in COLUMNS)
        risk = age - pulse + age * weight + rng.gauss(0, 0.6)
        values = [round(70 + 10 * value, 1) for value in (age, pulse, weight)]
        label = "ill" if (risk > 0) != is_opposed else "well"
        rows.append(dict(zip(COLUMNS, values, strict=True)) | {LABEL: label})
    if has_new_class:
        rows[::6] = [row | {LABEL: NEW_CLASS} for row in rows[::6]]
    return rows


def text_of(rows):
    lines = [rows[0].keys(), *(row.values() for row in rows)]
    return "".join(",".join(map(str, line)) + "\n" for line in lines)


def write(path, text):
    with path.open("w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())  # which gives it the virtual time
