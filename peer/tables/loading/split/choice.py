"""Chooses the subjects and the time by which a site's rows are split, where nobody names them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from peer.base.names import name_key
from peer.data.dataset.card import ChosenSplit
from peer.data.dataset.dataset import Array
from peer.data.dataset.splits import DEFAULT_TEST, Keys
from peer.data.dataset.units import Content, cell_keys, count_of
from peer.data.encoding.column import Column, Rows, distinct
from peer.data.loading.reading import Reading
from peer.plan.tables.data import TablePlan
from peer.tables.checks.leaks import subject_by_labels, time_by_labels
from peer.tables.encoding.columns import is_identifier
from peer.tables.encoding.subjects import (
    LEAST_SUBJECTS,
    Subjects,
    persons_among,
    subject_among,
    subjects_behind,
    tied,
)
from peer.tables.loading.split.in_time import latest_of_groups
from peer.tables.sources.sites import Site
from peer.tables.sources.tables import column_of


class Ties(NamedTuple):
    """What ties some ascending `rows` [m] together: their `content`, and the keys of their
    `subjects`, which a `column` names. Rows of one `unit` belong on one side."""

    rows: Rows
    content: Content
    column: Column | None
    subjects: Keys | None
    unit: Keys | None

    def among(self, chosen: Array) -> Ties:
        """Return the ties of the `chosen` [m] rows."""
        key, whole, subjects, unit = (
            None if keys is None else keys[chosen]
            for keys in (*self.content, self.subjects, self.unit)
        )
        return Ties(self.rows[chosen], Content(key, whole), self.column, subjects, unit)


def with_subjects(
    site: Site, rows: Rows, content: Content, roles: TablePlan, reading: Reading
) -> tuple[Site, Ties]:
    """Return a site that knows the subjects of its rows [m], and their ties. Raises UserError."""
    is_drawn = roles.split_column is None and not roles.split_by_time
    is_drawn &= not reading.splits_by_row  # under noise, no row has a say in another's side
    free = _free_columns(site, roles)
    column, subjects = _named_subjects(site, free, rows, roles, content)
    listed = None if column else persons_among(_free_columns(site, roles, *roles.categorical), rows)
    if is_drawn and not reading.request.has_plain_split:
        site = site._replace(chosen=ChosenSplit())
        by_spelling = listed[0] if listed and listed[1] else None
        if not column and (column := _leaking(site, rows, content, roles, reading) or by_spelling):
            subjects = cell_keys(column, rows)
            site = site._replace(chosen=ChosenSplit(subject=column.name))
    unit = tied(content, subjects)
    persons = content.whole if subjects is None else unit
    if subjects is None and listed:  # too uncertain to split by, but a count by it is safe
        persons = tied(content, cell_keys(listed[0], rows))
    if persons is not None and count_of(persons) < len(rows):
        site = site._replace(subjects=(rows, persons))
    if is_drawn and subjects is not None:
        site = site._replace(identifiers=site.identifiers | _names_of(site, free, rows, subjects))
    return site, Ties(rows, content, column, subjects, unit)


def future_of(
    site: Site, ties: Ties, groups: dict[str, Rows], roles: TablePlan, reading: Reading
) -> tuple[str, Array, Array] | None:
    """Return the time that a site's labels follow, which of its rows [m] are the last in it, and
    which can be used at all: a late row of a known subject fits neither side. Returns None without
    such a time, and where most subjects live through all of it."""
    if site.chosen is None or not (time := _trend(site, ties.rows, roles, reading)):
        return None
    late = latest_of_groups(site.table, [time], groups, ties.rows, roles.test or DEFAULT_TEST)
    is_used = np.ones_like(late)
    if ties.unit is not None:
        is_used = ~late | ~np.isin(ties.unit, ties.unit[~late])
    if not late.any() or 2 * np.count_nonzero(late & is_used) < np.count_nonzero(late):
        return None
    return time, late, is_used


def _free_columns(site: Site, roles: TablePlan, *also_kept: str) -> list[Column]:
    """Return the columns that may sort the rows: the omitted ones too, but none that is kept."""
    named = (*roles.labels, *roles.keep, *also_kept, *roles.text, roles.group or "")
    taken = set(map(name_key, named))
    # With the option `dates`, a feature has the dates that its column has as numbers.
    features = {column.name: column for column in site.features}
    columns = (features.get(column.name, column) for column in site.table.columns)
    return [column for column in columns if name_key(column.name) not in taken]


def _stored_choice(reading: Reading) -> ChosenSplit | None:
    """Return what the checks chose when the peer began its model; None if it has none."""
    if reading.card is None or not reading.request.resumed:
        return None
    return ChosenSplit() if reading.card.site is None else reading.card.site.split


def _named_subjects(
    site: Site, free: Sequence[Column], rows: Rows, roles: TablePlan, content: Content
) -> Subjects:
    """Return the subjects by the column that the roles name, else by one whose name says so."""
    if roles.subject is not None:
        named = column_of(site.table, roles.subject)
        return named, cell_keys(named, rows)
    omitted = filter(None, map(site.table.find, roles.omit))
    identifiers = site.identifiers | {column.name for column in omitted if is_identifier(column)}
    return subject_among(free, identifiers, rows, content)


def _leaking(
    site: Site, rows: Rows, content: Content, roles: TablePlan, reading: Reading
) -> Column | None:
    """Return the column that the labels show to name the subjects, or have shown earlier."""
    free, stored = _free_columns(site, roles, *roles.categorical), _stored_choice(reading)
    for column in free:
        if stored is not None and column.name == stored.subject:
            return column
    return subject_by_labels(free, site.labels, rows, content.key) if site.features else None


def _trend(site: Site, rows: Rows, roles: TablePlan, reading: Reading) -> str:
    """Return the name of the time that the labels follow, if any. A model keeps its choice, since
    a later one would find most of the last rows trained on."""
    free = _free_columns(site, roles, *roles.categorical, roles.subject or "")
    if (stored := _stored_choice(reading)) is not None:
        return stored.time if any(column.name == stored.time for column in free) else ""
    if not site.features:  # the card of a pretrained model has no place for the choice
        return ""
    column = time_by_labels(free, site.labels, rows, site.subjects_of(rows))
    return "" if column is None else column.name


def _names_of(site: Site, free: Sequence[Column], rows: Rows, subjects: Keys) -> set[str]:
    """Return the features that name the `subjects` [m] of some rows: hardly a value has two.

    Numbers stay a feature, since a user's model may be written for exactly these columns.
    """
    features = {column.name for column in site.features}
    names = set()
    for column in (own for own in free if own.kind == "text" and own.name in features):
        counts = subjects_behind(distinct(column, rows)[1], subjects)
        if len(counts) >= LEAST_SUBJECTS and np.mean(counts == 1) > 0.8:
            names.add(column.name)
    return names
