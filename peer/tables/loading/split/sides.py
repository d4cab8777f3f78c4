"""Which of a site's rows are for training and which for testing, and the notes on that."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, printable
from peer.data.dataset.card import ChosenSplit
from peer.data.dataset.dataset import Array
from peer.data.dataset.dialect import FORMS
from peer.data.dataset.splits import (
    DEFAULT_TEST,
    Keys,
    Sides,
    hashes,
    mixed,
    renamed,
    shard_indices,
    some_units,
)
from peer.data.dataset.units import (
    SUBJECT,
    Content,
    Evidence,
    by_keys,
    cell_keys,
    content_of,
    count_of,
    known,
    words_of,
)
from peer.data.encoding.column import Column, Rows, distinct
from peer.data.loading.by_row import held_by_row
from peer.data.loading.reading import Reading
from peer.data.loading.splitting import drawn, may_overlap, warn_of_copies
from peer.data.sources.spec import shard
from peer.errors import UserError
from peer.plan.tables.data import TablePlan
from peer.tables.checks.notes import column_option
from peer.tables.encoding.inputs import cells_of, inputs_of
from peer.tables.files.rules import Rule, factor_and_offset, rules_of
from peer.tables.files.table import Table
from peer.tables.loading.split.by_row import held_from, units_by_row
from peer.tables.loading.split.choice import Ties, future_of, with_subjects
from peer.tables.loading.split.in_time import latest_of_groups, order_in_time
from peer.tables.sources.forms import tables_again
from peer.tables.sources.sites import SIDES, Site
from peer.tables.sources.tables import column_of, joined


def split_site(
    site: Site,
    groups: dict[str, Rows],
    roles: TablePlan,
    reading: Reading,
    input_keys: Callable[[Site, Rows], Keys],
) -> Site:
    """Return the site with the rows of its `groups` as training and test rows, its units, and its
    order in time. `site.unit`, if given, is filled in: the sites of a table can share it.

    `input_keys` returns a key [m] of the inputs of some rows, for a split under noise. Raises
    UserError.
    """
    table = site.table
    group = np.full(len(table), -1)
    for place, name in enumerate(sorted(groups)):
        group[groups[name]] = place
    rows = np.flatnonzero(group >= 0)
    site, ties = with_subjects(site, rows, _content(site, rows, roles), roles, reading)
    held = None
    if (future := future_of(site, ties, groups, roles, reading)) is not None:
        time, late, is_used = future
        site = site._replace(chosen=replace(site.chosen or ChosenSplit(), time=time))
        roles = roles.model_copy(update={"split_by_time": (time,)})
        ties, held = ties.among(is_used), late[is_used]
    rows, content, column, subjects, unit = ties
    group = group[rows]
    if reading.splits_by_row:
        unit = units_by_row(site, rows, input_keys(site, rows), subjects if roles.subject else None)
    has_ties = unit is not None and count_of(unit) < len(unit)
    if held is None:
        held = _held(site, ties._replace(unit=unit), groups, group, roles=roles, reading=reading)
    train = _thinned(unit if has_ties else None, held, group, roles, reading)
    test = np.flatnonzero(held)
    if (times := order_in_time(site, rows, held, roles)) is not None:
        train, test = (own[np.lexsort(times[::-1, own])] for own in (train, test))
        is_free = not reading.plan.epsilon
        if is_free and unit is not None and subjects is not None and known(held, subjects):
            # The test rows ask for the future of known subjects, and so must the validation rows.
            unit = np.where(held, unit, mixed(rows) if content.key is None else content.key)
    units = None
    is_drawn = roles.split_column is None and not roles.split_by_time
    is_needed = has_ties or (is_drawn and may_overlap(len(rows), reading))
    if unit is not None and is_needed:
        units = np.zeros(len(table), dtype=np.int64) if site.unit is None else site.unit
        units[rows] = unit.view(np.int64)
    evidence = Evidence(held, content.whole, subjects, "" if column is None else column.name)
    return site._replace(
        train=rows[train], test=rows[test], unit=units, in_time=times is not None, evidence=evidence
    )


def _held(
    site: Site,
    ties: Ties,
    groups: dict[str, Rows],
    group: Rows,
    *,
    roles: TablePlan,
    reading: Reading,
) -> Array:
    """Return which rows [m] are for testing. `group` [m] is the place of each one's group."""
    table, rows, unit, share = site.table, ties.rows, ties.unit, roles.test or DEFAULT_TEST
    if roles.split_column is not None:
        return _marked(table, roles.split_column, rows).astype(bool)
    if roles.test_from:
        return held_from(table, roles, rows)
    if roles.split_by_time:
        return latest_of_groups(table, roles.split_by_time, groups, rows, share)
    if reading.splits_by_row:
        assert unit is not None
        return held_by_row(unit, share, reading.plan.seed)
    if len(rows) == 1:
        return np.zeros(1, dtype=bool)
    held = drawn(unit, site.labels.strata[rows], group, share, reading)
    has_ties = unit is not None and count_of(unit) < len(unit)
    return held if has_ties else held & (np.bincount(group)[group] > 1)


def _thinned(
    unit: Keys | None, held: Array, group: Rows, roles: TablePlan, reading: Reading
) -> Rows:
    """Return the places of the training rows that `train_rows` and a shard leave."""
    train, seed, request = np.flatnonzero(~held), reading.plan.seed, reading.request
    if request.has_plain_split:
        return train
    if (most := roles.train_rows) is not None:
        # A generator for each group: a site draws the same rows alone and among others.
        parts = (train[group[train] == place] for place in range(group.max() + 1))
        kept = [own[some_units(_of(unit, own), len(own), most, seed)] for own in parts]
        train = np.sort(np.concatenate(kept))
    if (part := shard(request.options.get("shard"))) is not None:
        train = train[shard_indices(len(train), part, seed, request.text, _of(unit, train))]
    return train


def _of(unit: Keys | None, chosen: Array) -> Keys | None:
    return None if unit is None else unit[chosen]


def _content(site: Site, rows: Rows, roles: TablePlan) -> Content:
    """Return the content of some rows [m]: their features, or what a pretrained model reads."""
    table, label = site.table, np.zeros(len(rows), dtype=np.uint64)
    for name in roles.labels:
        label = mixed(label + cell_keys(column_of(table, name), rows))
    if site.features:
        features = [column for column in site.features if column.name not in site.identifiers]
        rules = {name_key(r.column): r for r in rules_of(table.dialect) if r.key == "convert"}
        features = [_rounded(column, rules.get(name_key(column.name))) for column in features]
        return content_of(features, label, rows)
    texts = [column_of(table, name) for name in roles.text]
    if table.unit == "image":
        from peer.data.sources.images import picture_keys

        return by_keys(picture_keys([texts[0].levels[at] for at in texts[0].values[rows]]), label)
    others = [c for c in table.columns if c.name not in (*roles.labels, roles.subject)]
    texts = texts or [max(others, key=lambda c: max(map(len, c.levels), default=0))]
    return by_keys(np.sum([cell_keys(column, rows) for column in texts], axis=0), label)


def _rounded(column: Column, rule: Rule | None) -> Column:
    """Return a column that a `rule` has converted with no more digits than its file had, so that
    99.3 Fahrenheit equal the 37.4 Celsius of a copy at another site."""
    if rule is None or column.kind != "number":
        return column
    factor, offset = factor_and_offset(rule)
    written = (column.values[~np.isnan(column.values)][:1000] - offset) / factor
    for digits in range(7):
        if np.allclose(written, written.round(digits), rtol=1e-12, atol=1e-9):
            kept = int(np.floor(digits - np.log10(0.99 * abs(factor))))
            return column._replace(values=column.values.round(kept))
    return column


def _marked(table: Table, name: str, rows: Rows) -> Rows:
    """Return 1 for each of the rows [m] that a column marks as test, 0 for train."""
    cells, places = distinct(column_of(table, name), rows)
    sides: Rows = np.array([SIDES.get(cell.lower(), -1) for cell in cells])[places]
    if (sides < 0).any():
        at = int(sides.argmin())
        raise UserError(
            f"{table.where(rows[at])}: {printable(cells[places[at]])!r} in column "
            f"{printable(name)!r} is neither train nor test",
            "a split column holds one of these two words in every row",
        )
    return sides


def warn_of_split(source: str, sites: Sequence[Site], roles: TablePlan, reading: Reading) -> None:
    """Warn of the copies and the subjects of all sites that were read together."""
    if reading.request.has_plain_split:  # `keep_sides` tells of the sides that hold
        return
    found = [site.evidence for site in sites if site.evidence is not None]
    warn_of_copies(source, found, reading)
    for column in dict.fromkeys(own.column for own in found if own.column):
        named = [(own.held, own.subjects) for own in found if own.column == column]
        parts = [(held[keys > 0], keys[keys > 0]) for held, keys in named if keys is not None]
        name = repr(printable(column))
        if shared := sum(known(*part) for part in parts):
            warn_once(
                f"{source}: {shared:,} test rows share their {name} with training rows, so the "
                "scores hold for known subjects only; a newly drawn split keeps them apart"
            )
        elif roles.subject is None:
            rows, count = np.sum([(len(keys), count_of(keys)) for _, keys in parts], axis=0)
            warn_once(
                f"{source}: {name} names {count:,} subjects in {rows:,} rows, and the rows "
                "of each stay on one side of the split; "
                + column_option("subject", column)
                + " ends this note, and "
                + column_option("keep", column)
                + " says that it names none, so that each row counts as a person"
            )
    for time in dict.fromkeys(site.chosen.time for site in sites if site.chosen):
        if time:
            warn_once(
                f"{source}: rows that are close in {printable(time)!r} have similar labels, so the "
                "last ones are for testing; "
                + column_option("split_by_time", time)
                + " ends this note, and "
                + column_option("keep", time)
                + " draws them at random"
            )
    is_unread = reading.request.by_cell and not any(own.column for own in found)
    for name in roles.omit if is_unread else ():
        if SUBJECT.fullmatch(words_of(name)):
            warn_once(
                f"{source}: under noise, the omitted column {printable(name)!r} is not read; if it "
                "repeats, " + column_option("subject", name) + " keeps a subject's rows on one side"
            )


def mended_sides(table: Table, reading: Reading, stored: Sides) -> Sides:
    """Return the `stored` sides of a table's rows as they are hashed by today's rules.

    A state knows its rows by hashes of their inputs, and a new rule that mends the table changes
    these. Else all rows would be drawn anew, and most test rows would have been trained on.
    """
    card, request = reading.card, reading.request
    if card is None or card.dialect is None:
        return stored
    encoding = card.encoding
    if not (encoding and encoding.columns) or rules_of(table.dialect) == rules_of(card.dialect):
        return stored
    request = replace(request, options={k: v for k, v in request.options.items() if k not in FORMS})
    try:
        found = tables_again(reading.spec, request)
        before, now = (
            hashes(inputs_of(cells_of(own, np.arange(len(own)), encoding), encoding))
            for own in (joined(found.tables), table)
        )
    except UserError:  # the file has changed too, and the new rules give the inputs of before
        return stored
    return renamed(stored, before, now) if len(before) == len(now) else stored
