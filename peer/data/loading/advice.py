"""Warnings about data that can be trained on, but whose scale or results would mislead."""

from __future__ import annotations

import logging
import re

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.dataset.dataset import Dataset, is_text
from peer.data.dataset.lazy_rows import makes_batches, unread
from peer.data.encoding.moments import LARGE, SMALL
from peer.data.sources.spec import shown_spec
from peer.plan import Plan
from peer.plan.catalog import DATA_SETS
from peer.system import shell
from peer.wording import either, flag, option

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
        if plan.has_noise:
            warn_once(f"{found}: scale them by numbers that do not come from them")
        elif "standardise=" not in spec:
            remedy = either(flag("data", shell.quoted(advised)), python=option("standardise", True))
            warn_once(f"{found}: " + remedy + " is recommended")
    if dataset.features and dataset.schema.encoding and not dealt:
        log.info(
            "the federation's model has %d inputs from %d columns; peer inspect --state lists them",
            dataset.shape[0], len(dataset.features),
        )  # fmt: skip
    if dealt and len(dataset.groups) > 1 and plan.partition.kind not in ("natural", "sites"):
        warn_once(
            f"the rows of {len(dataset.groups)} groups are mixed before they are dealt: for a peer "
            'per group set partition.kind = "sites", or use simulate sites'
        )
    if dataset.train_y.dtype.kind == "i":
        _warn_of_classes(dataset, printable(shown_spec(source)), plan)


def _warn_of_classes(dataset: Dataset, source: str, plan: Plan) -> None:
    names = dataset.class_names or [str(number) for number in range(dataset.classes)]
    train, test = (np.bincount(y, minlength=len(names)) for y in (dataset.train_y, dataset.test_y))
    share, task = train.max() / train.sum(), plan.task
    may_be_balanced = makes_batches(dataset.train_x)  # by the user's sampler or loss
    if share >= IMBALANCED and not (task.metric or task.class_weights or may_be_balanced):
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


INFLATING = re.compile(
    "reveal their label|label in every row|known subjects only|promise too much|may be too good"
)
"""The words of the notes on faults that make scores better than they will be in use."""
