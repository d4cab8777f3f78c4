"""The notes on a split: on copies and subjects, and on those that are on both of its sides."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import printable
from peer.data.dataset.units import SUBJECT, count_of, known, words_of
from peer.data.loading.splitting import warn_of_copies
from peer.plan.tables.data import TablePlan
from peer.tables.checks.remedies import column_option
from peer.tables.sources.sites import Site


def warn_of_split(source: str, sites: Sequence[Site], roles: TablePlan) -> None:
    """Warn of the copies and the subjects of all sites that were read together."""
    found = [site.evidence for site in sites if site.evidence is not None]
    warn_of_copies(source, found)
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
                + " makes the column a plain feature"
            )
    for name in roles.omit if not any(own.column for own in found) else ():
        if SUBJECT.fullmatch(words_of(name)):
            warn_once(
                f"{source}: the omitted column {printable(name)!r} is not read; if it "
                "repeats, " + column_option("subject", name) + " keeps a subject's rows on one side"
            )
