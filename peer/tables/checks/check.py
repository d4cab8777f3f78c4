"""Runs the checks: on tables as they were read, against an encoding, and on rows to predict."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from itertools import compress

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, shown
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.dataset.dialect import Dialect
from peer.data.dataset.labels import Classes, is_comparison, positives
from peer.data.encoding.column import Column, Rows, is_yes_no
from peer.data.encoding.summary import LEAST_ROWS
from peer.errors import UserError
from peer.plan.tables.data import ColumnEncoding, Encoding, TablePlan
from peer.tables.checks import label, leaks, names, numbers
from peer.tables.checks.clipping import range_notes
from peer.tables.checks.left_out import UNSHARED, why_left_out
from peer.tables.checks.notes import MOST_COLUMNS, Note, Wording, adding, quoted, sampled, tell
from peer.tables.checks.numbers import zero_notes
from peer.tables.checks.sides import check_no_side_lacks, side_notes
from peer.tables.checks.units import OTHER_UNIT, has_no_scale, scaleless_notes, unit_notes
from peer.tables.encoding.columns import as_numbers
from peer.tables.files.rules import rules_of
from peer.tables.files.table import Table
from peer.tables.sources.labels import recoding, respelling_hint
from peer.tables.sources.mending import mending_option
from peer.tables.sources.sites import Site
from peer.tables.sources.tables import column_of
from peer.wording import Phrase

_THREE_SITES = " (values that few rows or sites have stay out of sums, but not of own models)"
_FEW_SUBJECTS = " (those of few subjects stay at their site)"
_FEDERATED = "the federated model"
_TELLING = 10
"""Rows from which a site is compared with the federation's scale."""


def check_tables(source: str, sites: Sequence[Site], roles: TablePlan) -> None:
    """Warn of what the sites' tables show by themselves; `source` names all of them."""
    notes: list[Note] = []
    notes += side_notes(sites, roles)
    for site in {id(site.labels): site for site in sites}.values():
        table, where = site.table, site.table.source
        features = [column for column in site.features if column.name not in site.identifiers]
        kept = {own.name for name in roles.keep if (own := table.find(name))}
        for column in (own for own in features[:MOST_COLUMNS] if own.kind == "number"):
            order = table.dialect.dates or "ymd"
            notes += numbers.number_notes(where, column, order, kept=column.name in kept)
        for column in (own for own in features[:MOST_COLUMNS] if own.kind == "date"):
            notes += numbers.date_notes(where, column)
        if len(roles.labels) == 1 and not roles.positive:
            notes += label.kind_notes(where, column_of(table, roles.labels[0]), site.labels)
        if features:
            notes += label.leak_notes(source, where, features, site.labels)
    for site in sites if roles.split_column is None and not roles.split_by_time else ():
        notes += leaks.leak_notes(_where(site), site, (*roles.keep, *roles.categorical))
    tell(notes)


def check_fit(
    sites: Sequence[Site],
    roles: TablePlan,
    encoding: Encoding,
    classes: Classes | None,
    *,
    is_new: bool = False,
    by_sums: bool = False,
    guards_scale: bool = False,
) -> None:
    """Warn of the sites' columns and labels that do not fit the federation's encoding and classes.

    Raises UserError for a column that a table seems to have under another name, and where a site
    that `is_new` has only labels of its own, which would all count as negative. An encoding
    that was agreed `by_sums` lacks rare categories on purpose, and the notes say so. A device
    that `guards_scale` is refused while a column seems to be in another unit.
    """
    why = _THREE_SITES * by_sums
    notes = list(_column_notes(sites, roles, encoding, why))
    notes += zero_notes(sites, encoding)
    parts = [(site, _where(site), site.name * (len(sites) > 1), _rows(site)) for site in sites]
    for wanted in encoding.columns[:MOST_COLUMNS]:
        name, listed, spelled = wanted.name, wanted.categories, []
        for site, where, at, rows in parts:
            if (column := site.table.find(name)) is None or column.kind == "date":
                continue
            if not listed and has_no_scale(wanted, by_sums=by_sums):
                notes += scaleless_notes(where, as_numbers(column, rows)[0], wanted)
                continue
            if not listed:
                seen = as_numbers(column, sampled(rows))[0]
                is_telling = encoding.clip and (~np.isnan(seen)).sum() >= _TELLING
                if is_telling and _number_notes(where, at, seen, wanted):
                    notes += _number_notes(where, at, as_numbers(column, rows)[0], wanted)
                continue
            known, unknown = names.counted(column, sampled(rows), listed)
            spelled.append((where, at, known))
            if unknown:
                # A first site's category with `LEAST_ROWS` training rows would be listed.
                least = 2 * LEAST_ROWS if known else LEAST_ROWS
                rare = why or _FEW_SUBJECTS * (site.subjects is not None)
                notes += names.unknown_notes(
                    where, at, column, rows, listed, least=least, model=_FEDERATED, why=rare
                )
        notes += names.spelling_notes(spelled, name, listed, label=False)
    if classes is not None:
        notes += _class_notes(parts, roles.labels[0], encoding, classes, is_new=is_new)
        for site, where, _, _ in parts:
            notes += label.one_class_notes(where, roles.labels[0], site, classes)
    elif encoding.target is not None and len(roles.labels) == 1:
        for site, where, at, rows in (part for part in parts if len(part[3]) >= _TELLING):
            y, scale = site.labels.values[rows, 0], encoding.target
            logs = encoding.log_target
            notes += unit_notes(where, at, roles.labels[0], y, scale, model=_FEDERATED, logs=logs)
    if guards_scale:
        _check_units(notes, sites[0].table)
    tell(notes)


def _check_units(notes: Sequence[Note], table: Table) -> None:
    """Raise UserError for the first note on a unit whose column the owner has given no rule."""
    converted = {name_key(rule.column) for rule in rules_of(table.dialect) if rule.key == "convert"}
    for note in notes:
        if note.kind == OTHER_UNIT and name_key(note.column) not in converted:
            confirm = mending_option("convert", (note.column, "1"))
            raise UserError(
                f"{note.where}: {quoted(note.column)} seems to be in another unit than the others'",
                "the " + note.text + "; if the unit is the same, add " + confirm,
            )


def in_other_units(site: Site, roles: TablePlan, encoding: Encoding) -> set[str]:
    """Return the `name_key` of each column, and of the label, that a site seems to have in another
    unit than an encoding."""
    rows, notes = sampled(_rows(site)), []
    for wanted in encoding.columns[:MOST_COLUMNS] if encoding.clip else ():
        column = site.table.find(wanted.name)
        if column is not None and column.kind == wanted.kind == "number":
            notes += unit_notes("", "", wanted.name, column.values[rows], wanted, model="")
    if encoding.target is not None and len(roles.labels) == 1:
        y = site.labels.values[rows, 0]
        notes += unit_notes("", "", roles.labels[0], y, encoding.target, model="")
    is_telling = len(rows) >= _TELLING
    return {name_key(note.column) for note in notes if note.kind == OTHER_UNIT and is_telling}


def _column_notes(
    sites: Sequence[Site], roles: TablePlan, encoding: Encoding, why: str
) -> Iterator[Note]:
    """Yield notes of columns that only some sites have, and warn of the others that are unused."""
    enough = "most sites, and at least three," if why else "most sites"
    left_out: dict[str, dict[str, None]] = defaultdict(dict)
    for site in {id(site.labels): site for site in sites}.values():
        table, at = site.table, site.name * (len(sites) > 1 and roles.group is None)
        used = {own.name for wanted in encoding.columns if (own := table.find(wanted.name))}
        spare = []
        for column in (own for own in site.features if own.name not in used):
            if (reason := why_left_out(column, site)) != UNSHARED:
                left_out[reason][column.name] = None
                continue
            spare.append(name := column.name)
            text = f"cells of {quoted(name)} are left out of the federated model: {reason}{why}; "
            text += f"bootstrap change adds it once {enough} have it; " * (len(sites) == 1)
            text += "if the others call it differently, add "
            text += mending_option("rename", (name, "NEW"), site=at)
            yield Note("columns", table.source, name, len(table), len(table), text)
        names.check_columns(table, encoding, spare, at)
    for reason, columns in left_out.items():
        warn_once(f"left out {shown(list(columns))}: " + reason)


def _where(site: Site) -> str:
    return site.name or site.table.source


def _rows(site: Site) -> Rows:
    return np.concatenate([site.train, site.test])


def _number_notes(
    where: str, site: str, values: Array, wanted: ColumnEncoding, model: str = _FEDERATED
) -> list[Note]:
    """Return the notes on a column's numbers [m]."""
    if wanted.kind not in ("number", "yes-no"):
        return []
    name, there = wanted.name, values[~np.isnan(values)]
    # Where the others write 0 and 1, the centre is about 1 at most, even if they are only half.
    is_binary = wanted.kind == "yes-no" or (wanted.centre < 1.1 and 0.45 < wanted.scale < 0.75)
    ones, twos = (there == 1).sum(), (there == 2).sum()
    if is_binary and ones + twos == len(there) >= 30 and ones and 4 * twos > ones:
        text = f"values of {quoted(name)} are 1 or 2, where other sites seem to have 0 or 1; if "
        if wanted.kind == "yes-no":  # surveys often have 1 for Yes and 2 for No
            first, second = (
                mending_option("recode", (name, "1", one), (name, "2", two), site=site)
                for one, two in (("yes", "no"), ("no", "yes"))
            )
            text = f"values of {quoted(name)} are 1 or 2, where other sites have yes or no; which "
            text += "code means yes? If 1 does, " + adding(first) + "; if 2 does, " + adding(second)
        else:
            text += "these are codes, " + adding(recoding(name, (), ("1", "2"), ("0", "1"), site))
            text += (
                ", or " + mending_option("recode", (name, "2", "0"), site=site) + " if 2 means no"
            )
        return [Note("spellings", where, name, len(there), len(values), text)]
    return unit_notes(where, site, name, values, wanted, model=model, logs=wanted.log)


def _class_notes(
    parts: Sequence[tuple[Site, str, str, Rows]],
    name: str,
    encoding: Encoding,
    classes: Classes,
    *,
    is_new: bool,
) -> Iterator[Note]:
    listed = encoding.classes or (() if classes.positive else classes.names or ())
    spelled = []
    for site, where, at, rows in parts if listed else ():
        labels = Column(name, "text", site.labels.values, site.labels.names)
        known, unknown = names.counted(labels, rows, listed)
        spelled.append((where, at, known))
        if not classes.positive or is_yes_no((*listed, *unknown)):
            continue
        own = [*known, *unknown]
        # A first site's own labels are listed, too. Two beside two others are another spelling.
        is_first = len(known) == 2 and len(listed) == 4 and not is_comparison(classes.positive)
        theirs = [other for other in listed if not (is_first and other in known)]
        odd = own if is_first else [*unknown]
        text = f"labels in {quoted(name)} are {shown(odd)}, where the federation has "
        text, hint = text + shown(theirs), respelling_hint(name, own, theirs, at)
        is_foreign = len(odd) == len(own) > 1 and not positives(own, classes.positive).any()
        if is_new and is_foreign and len(rows) >= LEAST_ROWS:
            raise UserError(f"{where}: the {text}, so none would count as positive", hint)
        if unknown.total() >= LEAST_ROWS:
            yield Note("spellings", where, name, unknown.total(), len(rows), f"{text}; " + hint)
    yield from names.spelling_notes(spelled, name, listed, label=True)


def check_names(table: Table, encoding: Encoding, worded: Wording = Phrase) -> None:
    """Warn of every category in rows to predict that a model's encoding lacks.

    Raises UserError for a column that the table seems to have under another name.
    """
    used = {own.name for wanted in encoding.columns if (own := table.find(wanted.name))}
    spare = [column.name for column in table.columns if column.name not in used | table.index]
    check_no_side_lacks(table, encoding)
    names.check_columns(table, encoding, spare, worded=worded)
    notes = (
        note
        for wanted in encoding.columns[:MOST_COLUMNS]
        if wanted.categories and (column := table.find(wanted.name)) is not None
        for note in names.unknown_notes(
            table.source,
            "",
            column,
            np.arange(len(table)),
            wanted.categories,
            least=1,
            model="the model",
        )
    )
    tell(notes, worded)


def check_cells(
    where: str,
    x: Array,
    cells: Encoding,
    card: ModelCard,
    row_name: Callable[[int], str],
    *,
    worded: Wording = Phrase,
) -> None:
    """Warn of codes for missing, of other units, and of values out of range in rows to predict,
    x [m, columns of `cells`]. `row_name` names one of the rows.

    The site's own scales count where its `card` has some: it may have trained in its own unit.
    """
    own, rules = card.own and card.own.own, rules_of(card.dialect or Dialect())
    converted = {name_key(rule.column) for rule in rules if rule.key == "convert"}
    notes: list[Note] = []
    scales = {c.name: c for one in (cells, own) if one and one.clip for c in one.columns}
    # [choice] Where training met missing cells, a few rows may all lack one by chance.
    blank = compress(cells.columns, np.isnan(x).all(axis=0).ravel().tolist())
    if empty := [c.name for c in blank if not c.optional and len(x) >= (10 if c.indicator else 2)]:
        warn_once(f"{where}: no row has a value of {shown(empty)}, which the model takes")
    for column, values in zip(cells.columns[:MOST_COLUMNS], x.T, strict=False):
        found = []
        if (wanted := scales.get(column.name)) and wanted.kind == column.kind == "number":
            limits = card.site.ranges.get(column.name) if card.site else None
            is_converted = name_key(wanted.name) in converted
            found = _unfit_notes(where, values, wanted, limits, is_converted=is_converted)
        notes += found or range_notes(
            where, row_name, values, column, clip=cells.clip, site=card.site
        )
    tell(notes, worded)


def _unfit_notes(
    where: str,
    values: Array,
    wanted: ColumnEncoding,
    limits: tuple[float, float] | None,
    *,
    is_converted: bool,
) -> list[Note]:
    """Return the notes on codes and units in a column's numbers [m] to predict. `limits` are those
    of the values that are like the training's, if they are known."""
    is_few = len(values) < 30
    # A few rows do not show what is ordinary, least of all in a long tail.
    if is_few and limits and wanted.scale > abs(wanted.centre):
        if not ((values < limits[0]) | (values > limits[1])).any():
            return []
        if (values > limits[1]).any() and not numbers.missing_codes(np.append(values, limits)):
            return []
    usual = [wanted.centre + side * 2 * wanted.scale for side in (-1, 1) if is_few]
    codes = numbers.code_notes(where, wanted.name, values, tuple(usual))
    unfit = [] if codes and usual else _number_notes(where, "", values, wanted, "the model")
    if unfit and is_converted:
        # A guessed rule would replace the stored one, instead of following it.
        text = f"values of {quoted(wanted.name)} do not fit the scale of the model, which "
        text += "has stored a conversion for them; if they are in the federation's unit "
        text += "already, " + adding(mending_option("convert", (wanted.name, "1")))
        unfit = [unfit[0]._replace(text=text)]
    return codes + unfit
