"""Which rows belong together, as copies or as one subject's: keys that are equal at every site.

A key depends on the cells alone, not on the order of rows or columns, or on the file's format.
"""

from __future__ import annotations

import hashlib
import math
import re
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from peer.base.names import name_key
from peer.base.rng import Purpose, generator
from peer.data.dataset.dataset import Array, Labels
from peer.data.dataset.splits import Keys, mixed
from peer.data.encoding.cells import MISSING, is_numeric
from peer.data.encoding.column import MANY, Column, distinct, holds_numbers

ID_WORDS = "(id|uuid|guid|no|nr|num|number|key|ref|code|name|hash)"
_WHO = (
    "(patient|pat|pt|subject|u?subj|mrn|ssn|nhs|customer|cust|client|person|participant|user"
    "|member|student|pupil|respondent|donor|animal|household|employee|account|individual|speaker"
    "|medical ?record)"
)
SUBJECT = re.compile(f"{_WHO}|(.* )?{_WHO} ?{ID_WORDS}|{ID_WORDS} {_WHO}|pid|uid|pseudonym")
"""The `words_of` a column's name that say that it names subjects."""
_NUMBERING = re.compile(r"(.* )?(id|uuid|guid|no|nr|index|idx|key|row|ref|serial)|(row )?number|")
_SAMPLE = 2000
_BLOCK = 1 << 15
"""Rows whose keys stay in the processor's cache."""


class Content(NamedTuple):
    """What rows [m] hold. Rows with an equal `key` belong on one side; None where equal rows are
    different people. Rows with an equal `whole` are copies; None where chance may explain them."""

    key: Keys | None = None
    whole: Keys | None = None


class Evidence(NamedTuple):
    """A site's rows [m] before `train_rows` and shards: which are `held` out for testing, the
    `whole` of their `Content`, and the keys of their `subjects`, which a `column` names."""

    held: Array
    whole: Keys | None
    subjects: Keys | None = None
    column: str = ""


def words_of(name: str) -> str:
    """Return the words of a column's name in small letters: "patient id" of PatientID."""
    return " ".join(re.findall(r"[^\W_]+", re.sub("([a-z])([A-Z])", r"\1 \2", name))).lower()


def count_of(keys: Array) -> int:
    """Return the number of different keys among at least one."""
    ordered = np.sort(keys)
    return 1 + int(np.count_nonzero(ordered[1:] != ordered[:-1]))


def known(held: Array, keys: Keys) -> int:
    """Return how many of the keys [m] that are `held` [m] out occur among the others; 0 is none."""
    tested, others = np.sort(keys[held & (keys > 0)]), np.sort(keys[~held])
    return int(np.count_nonzero(others.searchsorted(tested, "right") - others.searchsorted(tested)))


def text_key(text: str) -> int:
    """Return 64 bits of a text's hash."""
    return int.from_bytes(hashlib.blake2b(text.encode(errors="replace"), digest_size=8).digest())


def _number(text: str) -> float:
    """Return the number that a cell says, NaN if it is missing, else 52 bits of its hash."""
    if (text := text.casefold()) in MISSING:
        return math.nan
    if len(text) < 16 and text[0] in "+-.0123456789" and is_numeric(text):
        return float(text)
    return float(text == "true") if text in ("true", "false") else text_key(text) >> 12


def _values(column: Column, rows: Labels) -> Array:
    """Return the cells of some ascending rows [m] as float64."""
    if column.kind != "text":
        return column.values if len(rows) == len(column.values) else column.values[rows]
    cells, places = distinct(column, rows)
    return np.array([*map(_number, cells)], dtype=np.float64)[places]


def cell_keys(column: Column, rows: Labels) -> Keys:
    """Return the key of the cell in each of some ascending rows [m], 0 of a missing one."""
    values = _values(column, rows)
    return np.where(np.isnan(values), np.uint64(0), mixed((values + 0.0).view(np.uint64)))


def row_keys(columns: Sequence[Column], rows: Labels) -> Keys:
    """Return a sum [m] of the cells of some rows, each times a large number of its column's name.

    Numbers count as float32, since some formats store no more.
    """
    keys = np.zeros(len(rows), dtype=np.uint64)
    for column in columns:
        factor, values = np.uint64(text_key(name_key(column.name)) | 1), _values(column, rows)
        if column.kind == "date":  # float32 would lose the seconds
            values = np.rint(values * 86_400) % 16_777_213
        for start in range(0, len(rows), _BLOCK):
            with np.errstate(over="ignore"):
                block = values[start : start + _BLOCK].astype(np.float32)
            block += 0  # -0 becomes 0
            block[np.isnan(block)] = np.inf
            keys[start : start + _BLOCK] += block.view(np.uint32) * factor
    return keys


def _chance(columns: Sequence[Column], sample: Labels) -> float:
    """Return the probability that two rows are equal, were their columns independent."""
    chance = 1.0
    for column in columns:
        counts = np.unique(column.values[sample], return_counts=True)[1]
        chance *= int(counts @ (counts - 1)) / max(1, len(sample) * (len(sample) - 1))
        if chance < 1e-20:
            break
    return chance


def content_of(columns: Sequence[Column], label: Array, rows: Labels) -> Content:
    """Return the content of some ascending rows [m] with the features `columns` and the keys
    `label` [m].

    Identifiers do not count. [choice] Numbers that can form 100,000 different rows make the key
    alone, since sites and merged tables differ in their texts. Where all columns can form fewer
    than 500 rows, or fewer than there are, equal rows are different people; so they are below
    100,000 if their labels differ.
    """
    sample = rows
    if len(rows) > _SAMPLE:
        sample = generator(0, Purpose.TEST_SPLIT).choice(rows, _SAMPLE, replace=False)
    named = [(column, words_of(column.name)) for column in columns]
    used = [c for c, name in named if not (_NUMBERING.fullmatch(name) or SUBJECT.fullmatch(name))]
    # Whether numbers were read as text depends on the other sites, and a key must not.
    numbers, most = [c for c in used if holds_numbers(c, sample)], max(MANY, len(sample) // 2)
    words = [c for c in used if not holds_numbers(c, sample)]
    texts = [c for c in words if count_of(c.values[sample]) <= most]
    key, by_numbers = row_keys(numbers, rows), _chance(numbers, sample)
    whole, by_all = key + row_keys(texts, rows), by_numbers * _chance(texts, sample)
    for own, chance, least in ((key, by_numbers, 100_000), (whole, by_all, 500)):
        if chance * max(least, len(rows)) >= 1 or (chance > 1e-5 and _disagree(own, label)):
            continue
        if (found := by_keys(own, label)).key is not None:
            whole, pairs = whole + label, by_all * len(rows) ** 2 / 2
            is_sure = pairs < 0.01 or len(rows) - count_of(whole) > 10 * pairs + 2
            return found._replace(whole=whole if is_sure else None)
    return Content()


def by_keys(key: Keys, label: Array) -> Content:
    """Return the content of samples whose inputs and labels have these keys [m].

    [choice] Inputs that occur 8 times on average are no copies if they are 30 at most, or if
    their labels differ.
    """
    count = count_of(key)
    if 8 * count <= len(key) and (count <= 30 or _disagree(key, label)):
        return Content()
    return Content(key, key + label)


def _disagree(key: Keys, label: Array) -> bool:
    """Tell whether equal inputs often have different labels."""
    return count_of(key + label) > 1.2 * count_of(key)
