"""Columns, categories and labels that an encoding lacks, or that sites spell differently."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import natural, shown
from peer.data.encoding.column import Column, Rows, category_name, distinct, is_yes_no
from peer.data.encoding.layout import UNSEEN, category_places
from peer.data.encoding.summary import LEAST_ROWS, MOST_CATEGORIES, category_key
from peer.errors import UserError
from peer.plan.tables.data import ColumnEncoding, Encoding
from peer.tables.checks.notes import Note, Wording, adding, quoted, sampled
from peer.tables.encoding.columns import as_numbers, is_named_as_identifier
from peer.tables.files.table import Table
from peer.tables.sources.labels import near, recoding, shift_of
from peer.tables.sources.mending import mending_option
from peer.wording import Phrase, either

_CODE = re.compile(r"\w{1,3}[a-z][A-Z]\w?")


def check_columns(
    table: Table,
    encoding: Encoding,
    spare: Sequence[str],
    site: str = "",
    *,
    worded: Wording = Phrase,
) -> None:
    """Name the rule for a column that a table lacks, if it has `spare` ones that the encoding
    lacks. Raises UserError unless that column is optional."""
    for wanted in (own for own in encoding.columns if spare and table.find(own.name) is None):
        is_only = len(spare) == 1 and _could_be(table, spare[0], wanted)
        guess = near(wanted.name, spare) or (spare[0] if is_only else "COLUMN")
        found = f"{table.source}: no column {quoted(wanted.name)}"
        hint = f"if that column is among {shown(spare)}, "
        hint += adding(mending_option("rename", (guess, wanted.name), site=site))
        if not wanted.optional:
            taken = shown([own.name for own in encoding.columns])
            has = f"{table.source} has {shown(table.header)}"
            raise UserError(found, f"the model takes the columns {taken}; {has}; " + hint)
        warn_once(f"{found} in {len(table):,} rows; " + worded(hint))


def _could_be(table: Table, name: str, wanted: ColumnEncoding) -> bool:
    """Tell whether a table's column is no identifier, and has the cells of a `wanted` one."""
    column = table.find(name)
    if column is None or is_named_as_identifier(name):
        return False
    rows = sampled(np.arange(len(table)))
    if wanted.categories:
        return bool(counted(column, rows, wanted.categories)[0])
    return not np.isnan(as_numbers(column, rows)[0]).all()


def counted(column: Column, rows: Rows, listed: Sequence[str]) -> tuple[Counter[str], Counter[str]]:
    """Return how often some rows [m] hold each of the `listed` categories, and each other one."""
    cells, places = distinct(column, rows)
    known: Counter[str] = Counter()
    unknown: Counter[str] = Counter()
    counts = np.bincount(places, minlength=len(cells)).tolist()
    for cell, place, count in zip(cells, category_places(cells, listed), counts, strict=True):
        if place == UNSEEN:
            unknown[category_name(cell) or ""] += count
        elif place >= 0:
            known[listed[int(place)]] += count
    return known, unknown


def unknown_notes(
    where: str,
    site: str,
    column: Column,
    rows: Rows,
    listed: Sequence[str],
    *,
    least: float,
    model: str,
    why: str = "",
) -> list[Note]:
    """Return a note of the categories of some rows [m] that are not `listed`, maybe with `why`.

    [choice] Rare ones are expected. So there is a note only if one has `least` rows or is spelled
    nearly as a listed one, or if all together fill a fifth of many rows.
    """
    known, unknown = counted(column, rows, listed)
    names, name = [own for own, _ in unknown.most_common(20)], column.name
    is_full = len(listed) >= MOST_CATEGORIES and len(unknown) > 5
    common = unknown.total() >= max(20, len(rows) / (20 if is_full else 5))
    # Short codes such as ConLD and ConLI differ by a letter on purpose.
    words = [own for own in listed if not is_full and not _CODE.fullmatch(own)]
    told = [own for own in names if unknown[own] >= least or near(own, words)]
    if not told and not common:
        return []
    if is_full:
        text = f"are beyond the {len(listed)} categories that {model} can tell apart"
        merging = (
            "; merge some by " + mending_option("recode", (name, "OLD", "NEW")) + ", or list up to "
        )
        text += either(merging + "1,000 in the plan's [encoding]", rows="")
    else:
        examples = shown([f"{own} ({unknown[own]:,})" for own in names], 4)
        option = recoding(name, told or names, [*known, *unknown], listed, site)
        text = f"hold categories that {model} does not know{why}: {examples}; it knows "
        text += f"{shown(listed, 6)}; for another spelling, " + adding(option)
    text = f"cells of {quoted(name)} " + text
    return [Note("unknown categories", where, name, unknown.total(), len(rows), text)]


def spelling_notes(
    sites: Sequence[tuple[str, str, Counter[str]]], name: str, listed: Sequence[str], *, label: bool
) -> list[Note]:
    """Return notes of sites whose labels or categories seem to be `listed` in two spellings.

    Each site is where it is, its name in a rule, and how often it has each name. A site that is
    read alone cannot know which spelling most sites have, so each of them gets the note.
    """
    notes = []
    keys = [{category_key(n) for n, k in own.items() if k >= LEAST_ROWS} for *_, own in sites]
    for (where, site, own), frequent in zip(sites, keys, strict=True):
        there = set(map(category_key, own))
        absent = [other for other in listed if category_key(other) not in there]
        if len(frequent) < 2 or not absent or own.total() < 20 or is_yes_no(listed):
            continue
        names = sorted(own, key=natural)
        alike = _seems_respelled(own, absent, label=label)
        if len(sites) > 1:
            others = [other for other in keys if other and other != frequent]
            votes = Counter(key for other in others for key in other)
            agree = 2 * max(votes.values(), default=0) > len(others) >= len(sites) / 2
            alone = frequent - votes.keys()
            alike = agree and bool(alone) and (alike or alone == frequent)
            absent = [other for other in absent if category_key(other) in votes]
            names = [other for other in names if category_key(other) not in votes]
        if not alike or not absent:
            continue
        who, option = "this site adds", recoding(name, names, own, absent, site)
        if len(sites) == 1 and (shift := shift_of(own, absent)) > 0:  # all count from the lowest
            who, option = "those sites add", recoding(name, (), [*names[1:], *absent], names)
        elif len(sites) == 1 and not shift:
            who = "one side changes its spelling, as this site would by"
        text = (
            f"{'labels in' if label else 'cells of'} {quoted(name)} are "
            f"{shown(sorted(own, key=natural), 6)}, and none is {shown(absent, 6)}, which "
            f"other sites have; if these mean the same, {who} " + option
        )
        notes.append(Note("spellings", where, name, own.total(), own.total(), text))
    return notes


def _seems_respelled(own: Counter[str], absent: Collection[str], *, label: bool) -> bool:
    """[choice] Sites often lack categories, so each of theirs must be near an absent one. Labels
    are also suspect as shifted numbers, as two of three, or as words that are half of all."""
    if all(near(name, absent) for name in own):
        return True
    if not label or len(own) > 5 or min(own.values()) < own.total() / 50:
        return False
    is_half = len(absent) == len(own) and max(map(len, (*own, *absent))) > 2
    return bool(shift_of(own, absent)) or is_half or len(own) + len(absent) == 3
