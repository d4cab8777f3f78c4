"""A peer's tables, or those of all sites, before and after the encoding is known."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, natural, printable, shown
from peer.data.dataset.classes import class_numbers, one_class, without_spares
from peer.data.dataset.dataset import Array, Dataset
from peer.data.dataset.labels import Classes, is_comparison
from peer.data.dataset.schema import plan_line
from peer.data.dataset.splits import Keys, Sides
from peer.data.dataset.units import count_of, row_keys
from peer.data.encoding.column import Column, Rows
from peer.data.encoding.layout import with_optional
from peer.data.encoding.moments import moments_of
from peer.data.encoding.summary import LEAST_ROWS, ColumnSummary, Summary
from peer.data.loading.fixed_head import room_in_module, with_spare_classes
from peer.data.loading.local_data import LocalData, UnknownClasses, scaled_target, statistics_of
from peer.data.loading.reading import Reading
from peer.data.sources.spec import SPLITTING, named_by
from peer.errors import UserError
from peer.plan.catalog import CUSTOM
from peer.plan.tables.data import Encoding
from peer.tables.checks.check import check_fit, check_tables, in_other_units
from peer.tables.checks.clipping import clipping_notes, without_repeats
from peer.tables.checks.left_out import warn_of_lost_values
from peer.tables.checks.notes import Note, tell
from peer.tables.checks.numbers import is_dated
from peer.tables.encoding.columns import dates_of, is_identifier
from peer.tables.encoding.inputs import as_they_are, cells_of, check_complete, inputs_of
from peer.tables.encoding.subjects import subjects_behind
from peer.tables.encoding.summarising import moments_for_others, summary_for_others
from peer.tables.encoding.tails import Tails
from peer.tables.files.table import Table
from peer.tables.loading.disclosure import TableDisclosure
from peer.tables.loading.lacking import lacking_columns
from peer.tables.loading.own_inputs import with_own_encodings
from peer.tables.loading.planned_labels import planned_classes, planned_labels
from peer.tables.loading.site_table import site_table_of
from peer.tables.loading.site_tails import rare_value_notes, site_tails, without_mistyped
from peer.tables.loading.split.by_row import check_no_row_numbers, input_keys
from peer.tables.loading.split.sides import mended_sides, split_site, warn_of_split
from peer.tables.sources.labels import RowLabels, read_labels, respelling_hint
from peer.tables.sources.mending import of_site
from peer.tables.sources.roles import check_not_omitted, without_omitted
from peer.tables.sources.sites import Site, file_names, groups_of
from peer.tables.sources.tables import Tables, column_of, joined
from peer.wording import flag, option

MAX_SITES = 1000


class TableData(LocalData):
    """Tables as `sites`: all sites of a dealt partition "sites", else one.

    A site is split and summarised by itself, so that the laboratory equals the live peers.
    """

    item_columns: tuple[str, ...] = ()
    """The columns whose texts a pretrained model reads."""

    def __init__(self, read: Tables, reading: Reading) -> None:
        """Raises UserError for labels, sites or a split that cannot be used."""
        super().__init__(reading)
        self.read, self.roles = read, read.roles
        self._groups: dict[str, Rows] = {}
        self._tails: dict[str, Tails] = {}
        self._picks_by_group = False
        partition = self.plan.partition
        self._apart = reading.dealt and partition.kind == "sites"
        if self._apart and self.roles.group is None:
            sources = [table.source for table in read.tables]
            names = sources if read.named else file_names(sources)
            found = [s for pair in zip(read.tables, names, strict=True) for s in self._sites(*pair)]
            self.sites = sorted(found, key=lambda site: natural(site.name))
        else:
            self.sites = list(self._sites(joined(read.tables), ""))
        if self._apart:
            # The plan's sites come first, in its order. A site without training rows is no peer.
            place = {name: index for index, name in enumerate(partition.names or ())}
            self.sites.sort(key=lambda s: (not len(s.train), place.get(s.name, len(place))))
        elif reading.index is not None and partition.names:
            own = self.sites[0].name or file_names([read.tables[0].source])[0]
            if own in partition.names and (index := partition.names.index(own)) != reading.index:
                warn_once(
                    f"the data are of site {printable(own)}, but reports will call this peer "
                    f"{printable(self.plan.name_of(reading.index))}: start it with "
                    + flag("index", index)
                )
        if not len(self.sites[0].train):
            raise UserError(f"{self.name} has no training rows", "mark some rows as train")
        warn_of_split(self.name.removeprefix("table:"), self.sites, self.roles, reading)
        if not read.images:
            check_tables(self.name, self.sites, self.roles)

    @property
    def size(self) -> tuple[int, dict[str, int]]:
        """See `LocalData`."""
        site = self.sites[0]
        label = "|".join(map(name_key, self.roles.labels))
        return len(site.table), {label: len(site.train) + len(site.test)}

    @property
    def disclosure(self) -> TableDisclosure:
        """See `LocalData`."""
        site = self.sites[0]
        return TableDisclosure(self, site, self.item_columns, picks_by_group=self._picks_by_group)

    def unknown_classes(self, dataset: Dataset) -> UnknownClasses | None:
        """See `LocalData`. These are classes that the first sites did not have."""
        is_planned = self.plan.class_names is not None or self.plan.has_noise
        if dataset.encoding is None or self.targets != "classes" or is_planned:
            return None
        site = self.sites[0]
        names = site.labels.names
        numbers = Classes(dataset.classes, dataset.class_names, self.roles.positive).numbers(names)
        rows = _behind_labels(site, np.concatenate([site.train, site.test]))
        counts = {names[at]: int(rows[at]) for at in np.flatnonzero(rows) if numbers[at] < 0}
        if not counts:
            return None
        known = without_spares(dataset.class_names or class_numbers(dataset.classes))
        needed = len(known) + len(counts)
        needs_outputs = room_in_module(self.reading, dataset.shape, needed) < needed
        remedy = "the module needs more outputs to bring it in" if needs_outputs else ""
        return UnknownClasses(counts, needs_outputs, remedy)

    def known_sides(self, stored: Sides | None) -> Sides | None:
        """See `LocalData`."""
        return None if stored is None else mended_sides(self.sites[0].table, self.reading, stored)

    def row_keys(self, dataset: Dataset) -> list[Keys]:
        """See `LocalData`. The cells themselves outlast a change of the encoding."""
        table = self.sites[0].table
        columns = [column for column in table.columns if column.name not in table.index]
        return [*super().row_keys(dataset), row_keys(columns, np.arange(len(table)))]

    def _sites(self, table: Table, name: str) -> Iterator[Site]:
        labels = self._row_labels(table)
        rows = np.flatnonzero(labels.present)
        if not len(rows):
            raise UserError(f"{table.source} has no samples with a label")
        features, identifiers = self._features(table)
        if len(rows) == 1 and self.reading.dealt and not self._apart:
            raise UserError(f"{table.source} has one sample only: none is left to test on")
        unit = np.zeros(len(table), dtype=np.int64)  # one for all sites: they may be a thousand
        parts = self._parts(table, name, rows)
        taken = sum(len(part) for groups in parts.values() for part in groups.values())
        self._picks_by_group |= taken < len(rows)
        for own, groups in parts.items():
            whole = Site(
                own, of_site(table, own), labels, features, identifiers, rows[:0], rows[:0], unit
            )
            site = split_site(whole, groups, self.roles, self.reading, self._input_keys)
            if self.targets == "number":
                # Under noise, no row may decide whether another one counts.
                leaves_out = self.plan.adaptive and not self.plan.has_noise
                site = without_mistyped(site, self.roles.labels[0], leaves_out=leaves_out)
            yield site

    def _row_labels(self, table: Table) -> RowLabels:
        if self.targets == "classes" and self.reading.request.by_cell:
            return planned_labels(table, self.roles, self.reading)
        return read_labels(table, self.roles, self.targets, self.plan, named=self.read.images)

    def _input_keys(self, site: Site, rows: Rows) -> Keys:
        return input_keys(self.for_models(site), rows, self._fixed)

    def for_models(self, site: Site) -> Site:
        """Return a site whose table has only the columns that its owner lets a model read."""
        return site._replace(table=without_omitted(site.table, self.reading.request))

    def _features(self, table: Table) -> tuple[tuple[Column, ...], frozenset[str]]:
        """Return the columns without another role, and the names of the identifiers among them."""
        roles = self.roles
        others = (roles.group, roles.subject, roles.split_column)
        used = _names(table, (*roles.labels, *others, *roles.omit))
        keep = _names(table, (*roles.keep, *roles.categorical))
        used |= table.index - keep
        visible = without_omitted(table, self.reading.request).columns
        features = tuple(column for column in visible if column.name not in used)
        if not features:
            what = "label" if roles.group is None else "two"
            raise UserError(f"{table.source} has no column beside the {what}")
        identifiers = frozenset(c.name for c in features if is_identifier(c)) - keep
        if len(identifiers) == len(features):
            identifiers = frozenset()
        if identifiers and self._takes_all(features):
            warn_once(
                "kept as features, although they look like identifiers: "
                f"{shown(sorted(identifiers))}; "
                + option("omit", "COLUMN")
                + " leaves a column out"
            )
            identifiers = frozenset()
        warn_of_lost_values(table, features, keep)
        if self.reading.request.options.get("dates"):
            features = tuple(
                Column(c.name, "date", dates_of(c.values)) if is_dated(c) else c for c in features
            )
        return features, identifiers

    def row_names(self, site: Site, rows: Array) -> Sequence[object]:
        """Return the number of each of a site's rows [m] among the data rows of its file."""
        owners = getattr(site.table, "owners", None)
        starts = 0 if owners is None else np.searchsorted(owners, owners[rows])
        return [int(row) for row in rows - starts]

    def _takes_all(self, features: Sequence[Column]) -> bool:
        """Tell whether identifiers stay: under privacy no cell may decide on the inputs, and a
        user's model of plain numbers may be written for exactly these columns."""
        plan = self.plan
        if self._fixed is not None or self.reading.card is not None:
            return False
        plain = (c.kind == "number" and not np.isnan(c.values).any() for c in features)
        return plan.has_noise or (plan.model == CUSTOM and not plan.describes_data and all(plain))

    def _parts(self, table: Table, name: str, rows: Rows) -> dict[str, dict[str, Rows]]:
        """Return the rows of each site in a table, by group."""
        group, partition, index = self.roles.group, self.plan.partition, self.reading.index
        if group is None or (table.find(group) is None and not self._apart):
            return {name: {"": rows}}
        groups = groups_of(table, group, rows, partition)
        if partition.kind != "sites":
            self._groups = groups
            return {name: groups}
        if len(groups) > MAX_SITES:
            raise UserError(
                f"the column {printable(group)!r} names {len(groups):,} sites, over {MAX_SITES:,}",
                "name the column of the sites, not one of identifiers",
            )
        if not self._apart and len(groups) > 1 and index is not None:
            names = partition.names or tuple(groups)
            if index >= len(names) or names[index] not in groups:
                raise UserError(
                    f"{table.source} has no rows of site {printable(self.plan.name_of(index))}",
                    f"its sites are {shown(list(groups))}",
                )
            groups = {names[index]: groups[names[index]]}
        return {own: {"": part} for own, part in groups.items()}

    @cached_property
    def summaries(self) -> list[Summary]:
        """The summary of each site that has training rows."""
        return [self._summary(site) for site in self.sites if len(site.train)]

    def _without_other_units(self, encoding: Encoding) -> list[Summary] | None:
        """See `LocalData`."""
        sites = [site for site in self.sites if len(site.train)]
        odd = [in_other_units(site, self.roles, encoding) for site in sites] if self._apart else []
        if not any(odd):
            return None
        odd[0] -= set.intersection(*odd)  # where all suspect each other, the first site counts
        return [
            _without_scales(summary, keys, self.roles.labels[0])
            for summary, keys in zip(self.summaries, odd, strict=True)
        ]

    def public_summary(self) -> Summary:
        """Return the summary of a table that is no secret. Each row counts, and so often that no
        category or class is too rare to be named."""
        (site,) = self.sites
        rows = np.flatnonzero(site.labels.present)
        site = site._replace(subjects=None)
        once, often = (self._summary(site._replace(train=rows.repeat(n))) for n in (1, LEAST_ROWS))
        pairs = zip(once.columns, often.columns, strict=True)
        columns = tuple(own if own.kind == "identifier" else more for own, more in pairs)
        return often.model_copy(update={"columns": columns, "classes": self._labels(site, 1)})

    def _described(self, site: Site) -> tuple[tuple[ColumnSummary, ...], bool]:
        keep = _names(site.table, (*self.roles.keep, *self.roles.categorical))
        least_gaps = LEAST_ROWS if self.plan.averages else 1  # as for a category
        return summary_for_others(
            site.features,
            site.train,
            site.subjects_of(site.train),
            identifiers=site.identifiers,
            keep=keep,
            least_gaps=least_gaps,
        )

    def _tails_of(self, site: Site) -> Tails:
        if site.name not in self._tails:
            keep = _names(site.table, (*self.roles.keep, *self.roles.categorical))
            self._tails[site.name] = site_tails(site, keep)
        return self._tails[site.name]

    def _summary(self, site: Site) -> Summary:
        columns, far = self._described(site)
        # A class of one row is that row's value; it stays on the device unless all have the file.
        shared = (self.reading.dealt and not self._apart) or self.plan.partition.kind == "natural"
        target = None
        if self.targets == "number":
            (target,) = moments_of(site.labels.values[site.train].T)
        tails = self._tails_of(site) if self.plan.adaptive and not self.plan.has_noise else Tails()
        if (subjects := site.subjects_of(site.train)) is not None:
            if target is not None:
                target = moments_for_others(target, site.labels.values[site.train, 0], subjects)
            varying = {name_key(c.name) for c in columns if c.moments and c.moments.deviation}
            told = (
                own if name_key(own.name) in varying else own._replace(logs=None)
                for own in tails.columns
            )
            tails = tails._replace(columns=tuple(told))
        return Summary.model_construct(
            columns=columns,
            classes=self._labels(site, least=1 if shared else 2),
            target=target,
            ordered=self.read.frames,
            standardise=self.standardise,
            far=far,
            tails=tails.columns,
            log_target=None if target is None else tails.label,
        )

    def _labels(self, site: Site, least: int) -> tuple[str, ...]:
        """Return the labels of `least` subjects or more, where the classes depend on them."""
        positive = self.roles.positive
        given = is_comparison(positive) if positive else self.plan.class_names is not None
        if self.targets != "classes" or given:
            return ()
        whole = self.plan.partition.kind != "sites"  # a shard knows the classes of its file
        rows = np.concatenate([site.train, site.test])
        if whole and (least == 1 or site.subjects is None):
            counts = np.bincount(site.labels.values[site.labels.present])
        else:
            counts = _behind_labels(site, site.subjects[0] if whole and site.subjects else rows)
        return tuple(site.labels.names[place] for place in np.flatnonzero(counts >= least))

    def _encoded(self, encoding: Encoding) -> Dataset:
        if not encoding.columns and encoding == self.plan.encoding != Encoding():
            raise UserError(
                "the plan's encoding lists no columns", "peer inspect --toml lists them"
            )
        if not encoding.columns:
            raise UserError(
                f"{self.name}: no column is left as a feature",
                "peer inspect says why; most peers must have a column of the same name",
            )
        dataset = self._fitted(encoding)
        if encoding.clip is not None and all(column.is_plain for column in encoding.columns):
            if self._open and self.standardise is None and not self.plan.describes_data:
                warn_once(
                    "the numbers are scaled, and bare weights take them so; "
                    + option("standardise", False)
                    + " keeps them raw, "
                    + option("standardise", True)
                    + " ends this warning"
                )
            if self._scales_exactly(encoding):
                with suppress(UserError):  # a test row has a gap
                    return self._by_itself("")
            dataset = replace(dataset, statistics=statistics_of(encoding))
        return dataset

    def _fitted(self, encoding: Encoding) -> Dataset:
        """Return the data set by the federation's encoding, and warn of what does not fit it."""
        needed = [column.name for column in encoding.columns if not column.optional]
        check_not_omitted(self.sites[0].table, self.reading.request, needed, "encoding")
        classes = self._classes(encoding.classes)
        is_new = self.reading.card is None
        by_sums = self.plan.averages and not self.plan.encoding.columns
        lacking = lacking_columns(self.sites[0], encoding, self.reading)
        readable = with_optional(encoding, lacking)
        check_fit(
            self.sites,
            self.roles,
            readable,
            classes,
            is_new=is_new,
            by_sums=by_sums,
            guards_scale=self._open and not self.reading.dealt,
        )
        is_adapted = self.plan.adaptive and not (self.plan.has_noise or self.plan.encoding.columns)
        notes: list[Note] = []
        for site in self.sites:
            tails = partial(self._tails_of, site)
            notes += clipping_notes(site, encoding, tails, is_adapted=is_adapted)
            if is_adapted and self.targets == "number":
                keep = _names(site.table, (*self.roles.keep, *self.roles.categorical))
                notes += rare_value_notes(site, keep, tails())
        tell(without_repeats(notes))
        return self._dataset(encoding, classes, lacking=lacking)

    def _scales_exactly(self, encoding: Encoding) -> bool:
        """Tell whether #standardise takes exact moments, as of dealt arrays: every peer has this
        very table, so nothing has to be rounded."""
        plan = self.plan
        shared = self.reading.dealt and plan.partition.kind != "natural" and not plan.describes_data
        whole = len(encoding.columns) == len(self.sites[0].features)
        return bool(self.standardise) and self._open and shared and whole and not self.read.frames

    def _unencoded(self, hint: str) -> Dataset:
        names = [column.name for column in self.sites[0].features]
        card = self.reading.card
        if card is not None and card.schema.features is not None:
            names = list(card.schema.features)
        elif not self.read.frames:
            names.sort(key=natural)
        labels = sorted({name for site in self.sites for name in self._labels(site, 1)})
        try:
            dataset = self._dataset(as_they_are(names), self._classes(labels), complete=True)
        except UserError as error:
            raise UserError(error.message, hint) from None
        nameless = self.read.frames and not self.plan.has_noise
        if card is not None:
            nameless = card.schema.features is None
        return replace(dataset, encoding=None, features=None if nameless else dataset.features)

    def _classes(self, labels: Sequence[str]) -> Classes | None:
        if self.targets != "classes":
            return None
        if self.reading.request.by_cell:
            return planned_classes(self.reading, self.roles)
        if (card := self.reading.card) is not None:
            return Classes(card.schema.classes, card.schema.class_names, self.roles.positive)
        classes = Classes.of(labels, self.roles.positive, self.plan)
        if classes.size < 2 and self.plan.encoding.columns:
            raise UserError("the plan's encoding has no classes", "list them: class_names = [...]")
        if classes.size < 2:
            raise one_class(self.name)
        return classes

    def _dataset(
        self,
        encoding: Encoding,
        classes: Classes | None,
        *,
        complete: bool = False,
        lacking: tuple[str, ...] = (),
    ) -> Dataset:
        parts: dict[str, list[Array]] = defaultdict(list)
        sides: list[tuple[Rows, Rows]] = []
        for place, site in enumerate(self.sites):
            rows = np.concatenate([site.train, site.test])
            count, y = len(site.train), site.labels.values[rows]
            if classes is not None:
                y = self._numbered(site, rows, classes)
                if not (known := y >= 0).all():
                    count, rows, y = int(known[:count].sum()), rows[known], y[known]
            else:
                y = scaled_target(y, self.targets, encoding, self.name)
            x = self._inputs(site, rows, with_optional(encoding, lacking), complete=complete)
            sides.append((rows[:count], rows[count:]))
            group = np.full(len(site.table), place)
            for number, own in enumerate(self._groups.values()):
                group[own] = number
            unit = rows if site.unit is None else site.unit[rows]
            arrays = {"x": x, "y": y, "group": group[rows], "unit": unit}
            if self.reading.request.has_plain_split:
                arrays["place"] = rows + (place << 32)
            for key, values in arrays.items():
                parts[f"train_{key}"].append(values[:count])
                parts[f"test_{key}"].append(values[count:])
        whole = {
            key: own[0] if len(own) == 1 else np.concatenate(own) for key, own in parts.items()
        }
        groups = tuple(site.name for site in self.sites) if self._apart else tuple(self._groups)
        first, features = self.sites[0].table, tuple(column.name for column in encoding.columns)
        if self.reading.is_private and not self.reading.request.resumed:
            check_no_row_numbers(first, (*features, *named_by(self.roles, "label", *SPLITTING)))
        labels = tuple(column_of(first, name).name for name in self.roles.labels)
        used, tied = _names(first, features), any(site.unit is not None for site in self.sites)
        others = (*labels, *self.roles.omit, *(name for name in first.header if name not in used))
        dataset = Dataset(
            whole["train_x"], whole["train_y"], whole["test_x"], whole["test_y"],
            classes=len(labels) if classes is None else classes.size,
            shape=whole["train_x"].shape[1:],
            class_names=None if classes is None else classes.names,
            groups=groups,
            train_group=whole["train_group"] if groups else None,
            test_group=whole["test_group"] if groups else None,
            train_unit=whole["train_unit"] if tied else None,
            test_unit=whole["test_unit"] if tied else None,
            train_place=whole.get("train_place"),
            test_place=whole.get("test_place"),
            in_time=tuple(site.in_time for site in self.sites),
            left_out=tuple(dict.fromkeys(others)),
            features=features,
            encoding=encoding,
            dialect=first.dialect,
            labels=labels,
            lacking=lacking,
            drawn=self.roles.split_column is None and not any(site.in_time for site in self.sites),
        )  # fmt: skip
        if not encoding.columns:
            return dataset
        if classes is not None and not self.roles.positive:
            dataset = with_spare_classes(dataset, self.reading)
        sites = [*map(self.for_models, self.sites)]
        if not complete and (self._apart or not self.reading.dealt):
            keep = (*self.roles.keep, *self.roles.categorical)
            tails = [*map(self._tails_of, self.sites)] if self.plan.adaptive else None
            dataset = with_own_encodings(dataset, sites, sides, self.plan, keep, tails=tails)
        # The export of a model under [privacy] is private, and must hold nothing else of the rows.
        ranges = not self.plan.privacy.enabled
        tables = []
        for place, site in enumerate(sites):
            own_encoding = dataset.own_of(place)
            cells = encoding if own_encoding is None else own_encoding.cells
            tables.append(site_table_of(site, cells.columns, ranges=ranges))
        return replace(dataset, site_tables=tuple(tables))

    def _inputs(self, site: Site, rows: Array, encoding: Encoding, *, complete: bool) -> Array:
        x = cells_of(self.for_models(site).table, rows, encoding)
        if complete:
            check_complete(x, site.table, rows, encoding, "")
        return inputs_of(x, encoding)

    def _numbered(self, site: Site, rows: Rows, classes: Classes) -> Array:
        """Return the class numbers [m] of rows; -1, and a warning, for a class that the federation
        lacks. Raises UserError where that would cost a fifth of the rows, or all training rows."""
        labels = site.labels
        if self.plan.class_names is not None or self.reading.request.by_cell:
            return labels.strata[rows]  # numbered by the plan's list already
        y: Array = classes.numbers(labels.names)[labels.values[rows]]
        if len(lost := np.sort(rows[y < 0])):
            names = [labels.names[place] for place in np.unique(labels.values[lost])]
            known = without_spares(classes.names or class_numbers(classes.size))
            found = (
                f"{site.table.where(lost[0])}: the federation's classes ({shown(known)}) lack "
                f"{shown(names)}"
            )
            hint = f"list all class names in the plan: {plan_line([*known, *names])}"
            if not self.plan.n:  # a newcomer finds the classes fixed long ago
                hint = f"the operator can {hint}, and run bootstrap change"
            needed = len(known) + len(names)
            card = self.reading.card
            if card and room_in_module(self.reading, card.schema.shape, needed) < needed:
                hint = f"the module needs {needed} outputs first; then {hint}"
            column, at = self.roles.labels[0], site.name * self._apart
            if len(lost) > len(names):  # a class of one row is unknown in any spelling
                hint = respelling_hint(column, labels.names, known, at) + "; else " + hint
            untrained = len(site.train) and (y[: len(site.train)] < 0).all()
            if len(lost) > max(1, len(rows) // 5) or untrained or self.plan.classes is not None:
                raise UserError(found, hint)
            warn_once(f"{found}; left out {len(lost)} of {len(rows)} rows; " + hint)
        return y


def _without_scales(summary: Summary, keys: set[str], label: str) -> Summary:
    """Return a summary without the numbers of the columns and the `label` that have some `keys`."""
    columns = (c._replace(moments=None) if name_key(c.name) in keys else c for c in summary.columns)
    tails = (tail for tail in summary.tails if name_key(tail.name) not in keys)
    update: dict[str, object] = {"columns": tuple(columns), "tails": tuple(tails)}
    if name_key(label) in keys:
        update |= {"target": None, "log_target": None}
    return summary.model_copy(update=update)


def _behind_labels(site: Site, rows: Rows) -> Rows:
    """Return how many subjects of some rows [m] have each label. A site of only a few subjects
    counts its rows, or it could name no class."""
    labels, subjects = site.labels.values[rows], site.subjects_of(rows)
    if subjects is None or count_of(subjects) < LEAST_ROWS:
        return np.bincount(labels)
    return subjects_behind(labels, subjects)


def _names(table: Table, names: Sequence[str | None]) -> set[str]:
    """Return those of the columns that a table has, as it spells them."""
    return {column.name for name in names if name and (column := table.find(name)) is not None}
