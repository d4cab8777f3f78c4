"""The federation's columns that a late site may lack, as the sites that agreed on them may."""

from __future__ import annotations

from peer.data.encoding.summary import ColumnSummary, category_key, may_lack
from peer.data.loading.reading import Reading
from peer.errors import UserError
from peer.plan.tables.data import ColumnEncoding, Encoding
from peer.tables.checks.notes import quoted
from peer.tables.encoding.summarising import summary_for_others
from peer.tables.sources.labels import near
from peer.tables.sources.mending import mending_option
from peer.tables.sources.sites import Site
from peer.wording import option


def lacking_columns(site: Site, encoding: Encoding, reading: Reading) -> tuple[str, ...]:
    """Return the required columns of an encoding that count as missing at this site.

    A site with a model may lack only those that it lacked before: a column that vanishes is a
    broken export. Raises UserError where a new site seems to have one under another name.
    """
    absent = [column for column in encoding.columns if site.table.find(column.name) is None]
    required = [column for column in absent if not column.optional]
    if reading.card is not None and reading.request.resumed:
        return tuple(column.name for column in required if column.name in reading.card.lacking)
    # An encoding of the plan says itself which columns are optional.
    is_agreed = reading.request.encoding is None and not reading.dealt
    if not (required and is_agreed and may_lack(len(absent), len(encoding.columns))):
        return ()
    for spare in spare_columns(site, encoding):
        for wanted in required:
            if _resembles(spare, wanted):
                rename = mending_option("rename", (spare.name, wanted.name))
                raise UserError(
                    f"{site.table.source}: no column {quoted(wanted.name)}",
                    f"if {quoted(spare.name)} is that column, add "
                    + rename
                    + "; if not, name it in "
                    + option("omit")
                    + f", and {quoted(wanted.name)} counts as missing",
                )
    return tuple(column.name for column in required)


def spare_columns(site: Site, encoding: Encoding) -> list[ColumnSummary]:
    """Return the summaries of a site's columns that could be features, and an encoding lacks."""
    found = (site.table.find(wanted.name) for wanted in encoding.columns)
    used = {column.name for column in found if column is not None}
    unused = [column for column in site.features if column.name not in used]
    summaries, _ = summary_for_others(
        unused, site.train, site.subjects_of(site.train), identifiers=site.identifiers, keep=()
    )
    return [summary for summary in summaries if summary.moments or summary.categories]


def _resembles(spare: ColumnSummary, wanted: ColumnEncoding) -> bool:
    """Tell whether a column has nearly the name, or the values, of one of the federation's."""
    if near(wanted.name, [spare.name]):
        return True
    if wanted.categories:
        listed = set(map(category_key, wanted.categories))
        return not listed.isdisjoint(map(category_key, spare.categories))
    if spare.kind != wanted.kind or spare.moments is None:
        return False
    centre = wanted.centre if wanted.fill is None else wanted.fill
    is_centred = abs(spare.moments.mean - centre) < 2 * wanted.scale
    return is_centred and wanted.scale / 3 < spare.moments.deviation < 3 * wanted.scale
