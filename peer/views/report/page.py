"""Gathers the sections of a site's report, and fills its template, which holds the wording."""

from __future__ import annotations

import logging
import math
import re
import time
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import jinja2
import numpy as np

from peer.base.logs import collected_warnings, warn_once
from peer.base.names import printable
from peer.data.dataset.calling import is_uncertain
from peer.data.dataset.dataset import Array
from peer.errors import UserError
from peer.export.answers.printing import class_labels
from peer.export.held_out import HeldOut, find_held_out
from peer.export.model import LearnedModel, load_model
from peer.learning.training.tasks import unscaled
from peer.metrics.curves import Line, curves_of, rounds_sentence
from peer.metrics.formatting import human_bytes, percent
from peer.observing.directories import Directories
from peer.observing.federation_log import FederationLog
from peer.observing.outcome import result_of
from peer.plan import Plan
from peer.storage.checkpoint import usable_checkpoint
from peer.storage.generations import directory_in_use, stored_plan
from peer.storage.kept_models import KEPT
from peer.storage.state import NOTES, stored_card
from peer.text.templates import Environment
from peer.views.curves import curves_figure
from peer.views.report import quality, records
from peer.views.report.digits import number, odds, points
from peer.views.report.sections import Sections
from peer.views.report.thresholds import Tested, of_two_classes

log = logging.getLogger(__name__)

MOST_ROWS = 10_000
"""[choice] Held-out samples that are scored. More would change no figure that is shown."""

_FOLDER = re.compile(r"^(\w+:){0,2}[/\\][^:]*[/\\]")
"""The source, the drive and the folders with which a note begins."""


def site_report(
    state: Path,
    data: str | None = None,
    threshold: float | None = None,
    federation: FederationLog | None = None,
    device: str = "cpu",
) -> str:
    """Return the HTML page of a peer's state, which may be in use.

    `data` replaces the data that the state remembers. Where those cannot be used, the page says
    why, and has what the state alone can tell. With a `threshold`, the second of two classes is
    the answer from that probability on. What an observer has heard of the `federation` gives the
    verdict over all sites.

    Raises UserError for `data` or a `threshold` that cannot be used and for a directory that is no
    state, and StateError for a damaged one.
    """
    folder = directory_in_use(state)
    seen = Directories([folder]).look()
    plan = seen.plan
    page: dict[str, Any] = {"notes": [], "why_not": "the peer has not finished a round yet"}
    with suppress(OSError):
        page["notes"] = (folder / NOTES).read_text("utf-8", "replace").splitlines()
    model = None
    card = stored_card(folder)
    if card is not None and card.is_opaque and data is None and threshold is None:
        page["why_not"] = "only your own code knows how to call it"
    elif threshold is not None or usable_checkpoint(folder) is not None:
        try:
            model = load_model(folder, threshold=threshold, device=device)
            warn_once.cache_clear()
            with collected_warnings() as notes:
                found = find_held_out(folder, model, data)
            notes = [_FOLDER.sub("", note) for note in notes]  # a file's name will do
            sections = _sections_of(model, found, plan)
            page |= {"notes": notes, "found": found, **_of_model(sections)}
            page |= sections.of_training(folder)
        except UserError as error:
            if data is not None or threshold is not None:
                raise
            page["why_not"] = "; ".join(filter(None, (error.message, error.hint)))
            log.warning("the report does not examine the model: %s", page["why_not"])
    rows = [row for index in seen.peers for row in seen.rows_of(index)]
    line = Line(plan.method, curves_of(rows), plan)
    return _template().render(
        curves=curves_figure([line], seen.headline, plan.name_of),
        on_rounds=rounds_sentence(line, seen.headline),
        plan=plan, seen=seen, name=records.name_of(state),
        opening=replace(result_of(seen), who="this site").sentence,
        gain=records.gain(seen, federation), measured=records.measured(seen, folder, card),
        is_earlier=folder != state, sent=records.departures(state, stored_plan(state) or plan),
        is_alone=folder.parent == state / "alone", groups=records.likeness(seen, model),
        pinned=folder.name if folder.parent == state / KEPT else None,
        today=time.strftime("%Y-%m-%d %H:%M"), **page,
    )  # fmt: skip


def _sections_of(model: LearnedModel, found: HeldOut, plan: Plan) -> Sections:
    """Choose the sections for the kind of data that were found."""
    if found.raw is None:
        return Sections(model, found, plan)
    from peer.views.report.tables.sections import TableSections

    return TableSections(model, found, plan)


def _of_model(sections: Sections) -> dict[str, Any]:
    """Return the sections that need the model and the held-out samples."""
    model = sections.model
    card, dataset = model.card, sections.found.dataset
    rows = np.sort(np.random.default_rng(0).permutation(len(dataset.test_y))[:MOST_ROWS])
    page: dict[str, Any] = {"rows": len(rows), "round": model.checkpoint.t, "card": card}
    if card.task not in ("classification", "regression") or card.is_tallied:
        return page | {"why_not": "its task is neither a class nor a number"}
    if is_uncertain(card.calling):
        return page | {"why_not": "panmesh is not sure what its outputs mean"}
    y, positive = dataset.test_y[rows], None
    with _silenced():
        inputs = sections.inputs(rows)
        if card.task == "regression":
            y, train = (unscaled(own, card.label_scale) for own in (y, dataset.train_y))
            label = next(iter(card.labels), "value")
            page["numbers"] = quality.of_numbers(y, model.scores_of(inputs), train, label)
        else:
            labels = class_labels(card)
            names = [*map(str, card.schema.class_names or labels)]
            answers = model.classes_of(inputs)
            shares = model.scores_of(inputs)
            page["classes"] = quality.of_classes(y, answers, shares, dataset.train_y, names)
            if len(names) == 2:
                tested = Tested(y == 1, shares[:, 1], _units(sections)[rows])
                page["binary"] = of_two_classes(tested, answers == 1, card.threshold, names)
            y, positive = labels[y], labels[1]
        page |= sections.of_reliance(rows, y, positive)
    return page


@contextmanager
def _silenced() -> Iterator[None]:
    """Predict without notes. What is odd in the held-out rows was said as they were read, shuffled
    rows are odd on purpose, and their arrays are in the estimator's order."""
    logging.getLogger("peer").addFilter(silent := lambda _: False)
    try:
        with warnings.catch_warnings(action="ignore", category=UserWarning):
            yield
    finally:
        logging.getLogger("peer").removeFilter(silent)


def _units(sections: Sections) -> Array:
    """Return a number [m] for each test row, which is equal for rows that are not independent."""
    dataset = sections.found.dataset
    unit, count = sections.units(), len(dataset.test_y)
    if unit is None or len(unit) != count:
        unit = np.arange(count)
    if not any(dataset.in_time):
        return unit
    # Neighbours in time have like errors, so a block of them is one observation.
    _, first, number = np.unique(unit, return_index=True, return_inverse=True)
    return np.asarray(first.argsort().argsort()[number] // math.isqrt(len(first)))


def _template() -> jinja2.Template:
    loader = jinja2.FileSystemLoader(Path(__file__).parent)
    environment = Environment(loader=loader, trim_blocks=True)
    environment.filters |= {
        "bytes": human_bytes,
        "percent": lambda share: percent(share).replace(" ", "\N{NO-BREAK SPACE}"),
        "count": "{:,}".format,
        "number": number,
        "points": points,
        "odds": odds,
        "day": lambda when: time.strftime("%Y-%m-%d", time.localtime(when)),
        "name": partial(printable, most=200),
    }
    return environment.get_template("report.html.jinja")
