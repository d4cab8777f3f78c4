"""Warnings about data that can be trained on, but whose columns or results would mislead."""

from __future__ import annotations

import logging
import shlex
from collections import Counter, defaultdict
from collections.abc import Sequence

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, printable, shown
from peer.data.dataset.dataset import Array, Dataset, is_text
from peer.data.dataset.lazy_rows import unread
from peer.data.encoding.columns import MANY, is_yes_no
from peer.data.encoding.summarising import LARGE, SMALL, summarise
from peer.data.encoding.summary import LEAST_ROWS, Summary, category_key
from peer.data.loading.labels import RowLabels
from peer.data.loading.sites import Site
from peer.data.tables.cells import is_missing
from peer.data.tables.spellings import is_value
from peer.data.tables.table import Column, Table
from peer.plan import Plan
from peer.plan.catalog import DATA_SETS
from peer.plan.tables.data import Encoding

log = logging.getLogger(__name__)


IMBALANCED = 0.9
"""[choice] Share of the largest class from which accuracy says little."""
SCALES_SEEN: set[str] = set()
"""Sources of data whose scale this process has looked at."""
_SAMPLES, _VALUES = 2048, 1 << 23


def advise(dataset: Dataset, spec: str, plan: Plan, *, dealt: bool) -> None:
    """Warn, once in a process, of a bad scale, of rare classes, and of sites that are mixed."""
    source = spec.partition("#")[0]
    if source in DATA_SETS or is_text(dataset.train_x):
        return
    if source not in SCALES_SEEN and (found := far_from_unit(dataset)):
        SCALES_SEEN.add(source)
        advised = f"{spec}{'&' if '#' in spec else '#'}standardise=yes"
        if plan.privacy.enabled:
            warn_once(f"{found}: scale them by numbers that do not come from them")
        elif "standardise=" not in spec:
            warn_once(f"{found}: --data {shlex.quote(advised)} is recommended")
    if dataset.features and dataset.schema.encoding and not dealt:
        log.info(
            "the federation's encoding makes %d inputs of %d columns; peer inspect shows how",
            dataset.shape[0], len(dataset.features),
        )  # fmt: skip
    if dealt and len(dataset.groups) > 1 and plan.partition.kind not in ("natural", "sites"):
        warn_once(
            f"the rows of {len(dataset.groups)} groups are mixed before they are dealt: for a peer "
            'per group set partition.kind = "sites", or use simulate sites'
        )
    if dataset.train_y.dtype.kind == "i":
        _warn_of_classes(dataset, printable(source), plan)


def _warn_of_classes(dataset: Dataset, source: str, plan: Plan) -> None:
    names = dataset.class_names or [str(number) for number in range(dataset.classes)]
    train, test = (np.bincount(y, minlength=len(names)) for y in (dataset.train_y, dataset.test_y))
    share, task = train.max() / train.sum(), plan.task
    if share >= IMBALANCED and task.metric is None and task.class_weights is None:
        warn_once(
            f"{source}: {100 * share:.0f} % of the training samples are of class "
            f"{printable(names[train.argmax()])!r}, so accuracy says little; give the plan [task] "
            'metric = "balanced_accuracy" and class_weights = "balanced"'
        )
    if untested := [names[number] for number in np.flatnonzero((train > 0) & (test == 0))]:
        warn_once(f"{source}: no test sample is of class {shown(untested)}: no score covers it")


def far_from_unit(dataset: Dataset) -> str | None:
    """Return in words which training input is farthest from unit scale; None where none is far.

    [choice] Evenly spaced samples, some 2,000 or fewer large ones, tell as much as all of them.
    """
    if is_text(dataset.train_x) or dataset.statistics or dataset.base or dataset.fields:
        return None
    if unread(dataset.train_x):
        return None
    if dataset.encoding is not None and dataset.features and not dataset.encoding.is_identity:
        return None
    count = min(_SAMPLES, max(1, _VALUES * len(dataset.train_x) // dataset.train_x.size))
    samples = dataset.train_x[:: -(-len(dataset.train_x) // count)]
    x = samples.reshape(len(samples), -1) * float(dataset.scale)
    mean, deviation = x.mean(axis=0, dtype=np.float64), x.std(axis=0, dtype=np.float64)
    reach = np.maximum(np.abs(mean), deviation)
    place = int(np.argmax(reach))
    if SMALL <= reach[place] <= LARGE or reach[place] == 0:
        return None
    names = dataset.features
    which = f"value {place}" if names is None else f"column {printable(names[place])!r}"
    return (
        f"inputs are far from unit scale ({which}: mean {mean[place]:.3g}, "
        f"standard deviation {deviation[place]:.3g})"
    )


_ROWS_A_CLASS = 5
"""Of fewer rows, a column may have a value for each class by chance."""
_GLANCE = 16
"""Rows that rule out most columns as copies of the label."""


def why_left_out(column: Column, site: Site) -> str:
    """Return why a column without a role is no feature."""
    if column.name in site.identifiers:
        return "an identifier (#keep=COLUMN keeps one)"
    (summary,), _ = summarise([column], site.train, identifiers=(), keep=())
    if summary.kind == "identifier":
        return "an identifier or free text"
    if summary.kind == "category" and not summary.categories:
        return f"no value has {LEAST_ROWS} training rows at a site"
    return "empty" if summary.kind == "empty" else "no feature at most of the sites"


def warn_of_leaks(source: str, features: Sequence[Column], labels: RowLabels) -> None:
    """Warn of features that repeat the label, as a renamed copy or in other words or numbers."""
    rows = np.flatnonzero(labels.present)
    y = labels.strata[rows] if labels.names else labels.values[rows, 0]
    few = np.array([column.values[rows[:_GLANCE]] for column in features])
    _, first, inverse = np.unique(y[:_GLANCE], return_index=True, return_inverse=True)
    suspect = (few == (few[:, first][:, inverse] if labels.names else y[:_GLANCE])).all(axis=1)
    if not suspect.any():
        return
    _, first, inverse = np.unique(y, return_index=True, return_inverse=True)
    equal, coded = [], []
    for column in (features[place] for place in np.flatnonzero(suspect).tolist() if len(first) > 1):
        values = column.values[rows]
        if column.kind == "number" and (values == y).all():
            equal.append(column.name)
        elif len(y) >= _ROWS_A_CLASS * len(first):
            codes = values[first]
            if len(np.unique(codes)) == len(first) and (values == codes[inverse]).all():
                coded.append(column.name)
    for names, what in ((equal, "equal to the label"), (coded, "one value for each label")):
        if names:
            warn_once(
                f"{source}: {what} in every row: {shown(names)}; #omit=COLUMN leaves a column out"
            )


def warn_of_label(source: str, y: Array) -> None:
    """Warn of standardised labels [m] that are far larger than the others', or vary far less."""
    if np.median(np.abs(y)) > 10 or (y.std(dtype=np.float64) < 0.02 and abs(y.mean()) > 1):
        warn_once(
            f"{printable(source, 200)}: the labels are far from the other sites'; "
            "are they in the same unit?"
        )


def warn_of_units(source: str, x: Array, encoding: Encoding) -> None:
    """Warn of columns whose inputs x [m, width] are nearly all clipped, as in another unit."""
    if encoding.clip is None or not len(x):
        return
    numbers = [column for column in encoding.columns if not column.categories]
    x = x[:: 1 + len(x) // 1000, : len(numbers)]
    centre, scale = np.array([(c.centre, c.scale) for c in numbers]).reshape(-1, 2).T
    raw = np.where(x == 0, 0, x * scale + centre)  # 0 stands for a missing cell
    fractions = (np.abs(raw) < 1.001).all(axis=0) & ((raw > 0.001) & (raw < 0.999)).any(axis=0)
    fractions &= (centre > 3) & (np.abs(100 * raw.mean(axis=0) - centre) < 2 * scale)
    if len(x) > MANY and (shares := [numbers[at].name for at in np.flatnonzero(fractions)]):
        warn_once(
            f"{printable(source, 200)}: the values of {shown(shares)} are a hundredth of the "
            "federation's; are they shares, where others have percent?"
        )
    clipped = (np.abs(x) >= encoding.clip).mean(axis=0)
    if far := [numbers[at].name for at in np.flatnonzero(clipped > 0.8)]:
        warn_once(
            f"{printable(source, 200)}: most values of {shown(far)} are far from the federation's "
            "scale, and are clipped; are they in the same unit? A plan's [encoding] sets the scale"
        )


def warn_of_lost_values(table: Table, features: Sequence[Column], keep: set[str]) -> None:
    """Warn of an index of dates, and of numbers that many words among them turn into text."""
    for name in sorted(table.index - keep):
        if (index := table.find(name)) is not None and index.kind == "date":
            warn_once(f"left out {shown([name])}: the index (#keep=COLUMN keeps its dates)")
    for column in features:
        if len(column.levels) > MANY and column.name not in keep:
            cells = [cell for cell in column.levels[:200] if not is_missing(cell)]
            words = [cell for cell in cells if not is_value(cell)]
            if 0 < 5 * len(words) <= len(cells):
                warn_once(
                    f"{table.source}: the numbers of {printable(column.name)!r} count as text, "
                    f"because many cells say {shown(words, 3)}; replace or empty these"
                )


def warn_of_spellings(sites: Sequence[Site], summaries: Sequence[Summary]) -> None:
    """Warn of a file whose labels or categories no other file has, where most share theirs."""
    if len({id(site.table) for site in sites}) < 2:
        return
    found: dict[str, list[tuple[str, Sequence[str]]]] = defaultdict(list)
    for site, summary in zip(sites, summaries, strict=False):
        found[""].append((f"{printable(site.name)}: the labels", site.labels.names))
        for column in summary.columns:
            if column.categories:
                what = f"{printable(site.name)}: in {printable(column.name)!r}, the categories"
                found[name_key(column.name)].append((what, column.categories))
    for lists in found.values():
        counts = Counter(key for _, names in lists for key in set(map(category_key, names)))
        alone = [own for own in lists if all(counts[category_key(n)] == 1 for n in own[1])]
        if (len(lists) == 2 or 2 * len(alone) <= len(lists)) and not is_yes_no(counts):
            for what, names in (own for own in alone if len(own[1]) > 1):
                warn_once(f"{what} {shown(names)} occur at no other site; another spelling?")
