"""What a peer tells the others of its training rows, and the one encoding that they make of it.

`merge` is pure, and the same for live and simulated peers. Every site counts once, whatever its
size: a count of rows is the easiest thing to overstate.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from itertools import zip_longest
from statistics import fmean, median, median_low
from typing import Annotated, Literal, NamedTuple

from pydantic import BaseModel, ConfigDict, Field

from peer.base.names import name_key, natural
from peer.data.encoding.votes import Logs, Tail, Votes, adapted
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.plan.tables.data import MAX_COLUMNS, ColumnEncoding, Encoding, Scale, Text

LEAST_ROWS = 5
"""Rows behind every number and every category of a summary, at least."""
MOST_CATEGORIES = 100
"""Categories of a column, in a summary and in an agreed encoding."""
MOST_CLASSES = 100_000

Kind = Literal["number", "yes-no", "category", "date", "date-time", "identifier", "empty"]
"""What a column holds at one site. Free text counts as an identifier."""


class Moments(NamedTuple):
    """Mean and standard deviation, without outliers and rounded."""

    mean: Annotated[float, Field(ge=-1e39, le=1e39)]
    deviation: Annotated[float, Field(ge=0, le=1e39)]


class ColumnSummary(NamedTuple):
    """One column: whether any cell is `missing`, and its frequent categories, the most frequent
    first. `moments` is None where too few rows would stand behind them."""

    name: Text
    kind: Kind
    missing: bool = False
    moments: Moments | None = None
    categories: Annotated[tuple[Text, ...], Field(max_length=MOST_CATEGORIES)] = ()


class Summary(BaseModel):
    """A site's columns, and its `classes` or the moments of its `target`. It holds no count.

    `ordered`: the order of the columns is the user's, as in a data frame. `standardise`: what the
    peer's option says. `far`: its numbers are far from unit scale. `offer`: the site's key for the
    masked sums of `peer.data.encoding.scales`. Under an adaptive plan, `tails` and
    `log_target` are what `peer.tables.encoding.tails` has found.
    """

    model_config = ConfigDict(extra="forbid", frozen=True)

    columns: tuple[ColumnSummary, ...] = Field(default=(), max_length=MAX_COLUMNS)
    classes: tuple[Text, ...] = Field(default=(), max_length=MOST_CLASSES)
    target: Moments | None = None
    ordered: bool = False
    standardise: bool | None = None
    far: bool = False
    offer: str = Field(default="", max_length=1024)
    tails: tuple[Tail, ...] = Field(default=(), max_length=MAX_COLUMNS)
    log_target: Logs | None = None


CLIP = 5.0
"""[choice] Scaled numbers are cut off at so many standard deviations."""
_FAR = 10.0
_GAP = 5.0
"""A site does not enter a scale if its values reach `_FAR` times as far as the median site's, and
`_GAP` times as far as the next site's. Sizes of towns or firms spread widely, but without a gap."""
_ROOM = 3.0
"""A scale is so wide that no site's values reach beyond so many units: else they are clipped."""
_FAR_OF_TWO = 100.0
_OWN_CLASSES = 50
"""Classes that a site may always have for itself alone."""
_PRECEDENCE: tuple[Kind, ...] = ("identifier", "number", "date", "category")
_FAMILY: dict[Kind, Kind] = {"yes-no": "number", "date-time": "date"}
_NUMBERS = ("number", "yes-no")


def merge(summaries: Mapping[int, Summary], plan: Plan) -> Encoding:
    """Return the encoding of the summaries, by peer index. It raises nothing.

    Columns and their kinds go by majority. [choice] Complete numbers stay as they are unless a
    peer, the plan or a built-in model needs them scaled: programs feed such models raw numbers.
    """
    sites = [summaries[index] for index in sorted(summaries)]
    columns = [column for found in _common(sites) if (column := _merged(found)) is not None]
    lacking = _lacking(columns, sites)
    columns = [c._replace(missing=True) if c.name in lacking else c for c in columns]
    plain = not plan.describes_data and all(c.kind in _NUMBERS and not c.missing for c in columns)
    if not all(site.ordered for site in sites):
        columns.sort(key=lambda c: natural(c.name if plain else name_key(c.name)))
    wishes = Counter(site.standardise for site in sites)
    needed = not plain or (plan.model != CUSTOM and any(site.far for site in sites))
    scaled = bool(wishes[True]) or (needed and 2 * wishes[False] <= len(sites))
    target = pooled([site.target for site in sites if site.target is not None])
    encoding = Encoding(
        columns=tuple(
            _encoded(c, scaled=scaled, optional=c.name in lacking) for c in columns[:MAX_COLUMNS]
        ),
        clip=CLIP if scaled else None,
        classes=merged_classes(sites),
        target=None
        if target is None or 2 * sum(bool(site.classes) for site in sites) >= len(sites)
        else Scale(centre=target.mean, scale=_divisor(target)),
    )
    if not plan.adaptive:
        return encoding
    if plan.has_noise:  # no site tells its tails, so all columns stay clipped
        return adapted(encoding, [Votes(idle=1)] * len(encoding.columns), None)
    tails = defaultdict(list)
    for site in sites:
        for key, tail in {name_key(tail.name): tail for tail in site.tails}.items():
            tails[key].append(tail)
    votes = [_votes(tails[name_key(column.name)], len(sites)) for column in encoding.columns]
    # No model has learned what another value does in a constant column, so it stays clipped.
    constant = {c.name for c in columns if c.moments is None or not c.moments.deviation}
    for at, encoded in enumerate(encoding.columns):
        if encoded.name in constant:
            votes[at] = votes[at]._replace(idle=votes[at].idle + 1)
    label = _pooled_logs([site.log_target for site in sites], len(sites))
    return adapted(encoding, votes, label, may_widen=plan.model != CUSTOM)


def _votes(tails: Sequence[Tail], sites: int) -> Votes:
    counts = Counter(tail.reach for tail in tails)
    logs = _pooled_logs([tail.logs for tail in tails], sites)
    return Votes(counts["real"], counts["stray"], counts["idle"], logs)


def _pooled_logs(given: Sequence[Logs | None], sites: int) -> Logs | None:
    """Return the logarithms of all `sites`, if at least half of them ask for these."""
    found = [logs for logs in given if logs is not None]
    moments = pooled([Moments(logs.mean, logs.deviation) for logs in found])
    if moments is None or 2 * len(found) < sites:
        return None
    return Logs(moments.mean, min(moments.deviation, 88), any(logs.has_zeros for logs in found))


def _common(sites: Sequence[Summary]) -> list[list[ColumnSummary]]:
    """Return each column that most sites have, as each of them describes it."""
    if len(sites) == 1:
        return [[column] for column in sites[0].columns]
    # A table may have both "x" and "X": then their spelling tells them apart.
    twins = Counter(
        key
        for site in sites
        for key, count in Counter(name_key(column.name) for column in site.columns).items()
        if count > 1
    )
    found: dict[str, dict[int, ColumnSummary]] = defaultdict(dict)
    for index, site in enumerate(sites):
        for column in site.columns:
            key = name_key(column.name)
            found[column.name if 2 * twins[key] > len(sites) else key].setdefault(index, column)
    return [list(own.values()) for own in found.values() if 2 * len(own) > len(sites)]


def may_lack(absent: int, columns: int) -> bool:
    """Tell whether a site may lack so many columns. Beyond a third, it has another table."""
    return 3 * absent <= columns


def _lacking(columns: Sequence[ColumnSummary], sites: Sequence[Summary]) -> set[str]:
    """Return the columns that some sites lack."""
    lacking: set[str] = set()
    for site in sites if len(sites) > 2 else ():
        keys = {name_key(column.name) for column in site.columns}
        absent = {column.name for column in columns if name_key(column.name) not in keys}
        if may_lack(len(absent), len(columns)):
            lacking |= absent
    return lacking


def _merged(found: Sequence[ColumnSummary]) -> ColumnSummary | None:
    """Return a column of the whole federation, None where it is no feature."""
    if len(found) == 1 and found[0].kind == "number" and not found[0].categories:
        return found[0]
    kind = _kind([column.kind for column in found if column.kind != "empty"])
    categories = _categories(found) if kind == "category" else ()
    if kind == "identifier" or (kind == "category" and not categories):
        return None
    alike = [c for c in found if _FAMILY.get(c.kind, c.kind) == _FAMILY.get(kind, kind)]
    return ColumnSummary(
        Counter(column.name for column in found).most_common(1)[0][0],
        kind,
        any(column.missing for column in found),
        pooled([column.moments for column in alike if column.moments is not None]),
        categories,
    )


def _kind(kinds: Sequence[Kind]) -> Kind:
    """Return the kind that most sites see; identifier where none sees any."""
    if "category" in kinds:  # yes and no are two of its categories
        kinds = ["category" if kind == "yes-no" else kind for kind in kinds]
    votes = Counter(_FAMILY.get(kind, kind) for kind in kinds)
    kind = max(_PRECEDENCE, key=votes.__getitem__)
    if kind == "number" and "number" not in kinds:
        return "yes-no"
    return "date-time" if kind == "date" and "date-time" in kinds else kind


def _categories(found: Sequence[ColumnSummary]) -> tuple[str, ...]:
    """Return the sites' categories, taken in turns: no site can crowd out the others'."""
    chosen: dict[str, str] = {}
    for turn in zip_longest(*(column.categories for column in found)):
        for name in filter(None, turn):
            chosen.setdefault(category_key(name), name)
    return tuple(chosen[key] for key in sorted(list(chosen)[:MOST_CATEGORIES], key=natural))


def category_key(name: str) -> str:
    """Return what categories are compared by: no letter case, but of short codes (AA, Aa)."""
    folded = name.casefold()
    return folded if len(name) > 2 or folded in ("no", "ok", "ja") else name


def pooled(sites: Sequence[Moments]) -> Moments | None:
    """Return the moments of the sites' equal mixture, without sites far from the others."""
    if len(set(sites)) < 2:
        return sites[0] if sites else None
    if len(sites) == 2:
        # Two have no majority. [choice] The more ordinary magnitude is the reference.
        centre, deviation = min(sites, key=_oddness)
        limit = _FAR_OF_TWO * (deviation or abs(centre) or 1.0)
    else:
        centre = median(site.mean for site in sites)
        reaches = [reach for site in sites if (reach := _reach(site, centre))]
        # Where most sites are constant, the few others cannot vouch for each other.
        limit = _FAR * median_low(reaches) if len(reaches) > 2 else 1e6 * (abs(centre) or 1.0)
        for reach in sorted(reaches):
            if reach <= limit:
                limit = max(limit, _GAP * reach)
    kept = [site for site in sites if _reach(site, centre) <= limit]
    mean = fmean(site.mean for site in kept)
    deviation = math.sqrt(fmean(_reach(site, mean) ** 2 for site in kept))
    deviation = max(deviation, *(_reach(site, mean) / _ROOM for site in kept))
    if deviation <= 1e-12 * abs(mean):
        return Moments(kept[0].mean, 0.0)
    digits = 2 - math.floor(math.log10(deviation))
    return Moments(round(mean, digits), round(deviation, digits))


def _reach(site: Moments, centre: float) -> float:
    """Return the root mean square distance of a site's values from `centre`."""
    return math.hypot(site.mean - centre, site.deviation)


def _oddness(site: Moments) -> float:
    """Return by how many powers of ten a site's numbers differ from 1; a constant counts as 6."""
    spread = abs(math.log10(site.deviation)) if site.deviation else 6.0
    return max(spread, math.log10(max(1.0, abs(site.mean))))


def _divisor(moments: Moments) -> float:
    """[choice] A constant is only centred."""
    return moments.deviation if moments.deviation > 1e-37 else 1.0


def _encoded(column: ColumnSummary, *, scaled: bool, optional: bool) -> ColumnEncoding:
    name, kind, missing, moments, categories = column
    keys: dict[str, object] = {"name": name, "kind": kind, "indicator": missing}
    if optional:
        keys["optional"] = True
    if categories:
        keys["categories"] = categories
    elif moments is not None and (scaled or kind not in _NUMBERS):
        keys |= {"centre": moments.mean, "scale": _divisor(moments)}
    elif moments is not None:
        keys["fill"] = moments.mean
    return ColumnEncoding.model_validate(keys)


def merged_classes(sites: Sequence[Summary]) -> tuple[str, ...]:
    """Return all sites' classes, but not a flood of them that one site alone names."""
    named = Counter(name for site in sites for name in set(site.classes))
    kept = set(named)
    for site in sites:
        alone = {name for name in site.classes if named[name] == 1}
        others = len(named) - len(alone)
        if others and len(alone) > max(_OWN_CLASSES, 2 * others):
            kept -= alone
    return tuple(sorted(kept))[:MOST_CLASSES]
