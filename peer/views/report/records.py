"""What a state's own records say: the verdict, the site's group, and what has left the device."""

from __future__ import annotations

from collections import Counter, defaultdict
from pathlib import Path
from typing import Any

from peer.base.audit import FILE, read_audit
from peer.data.dataset.card import ModelCard
from peer.export.model import LearnedModel
from peer.learning.blend.blend import groups_in
from peer.metrics import verdict_text
from peer.metrics.found_groups import FoundGroups
from peer.metrics.headline import headline_named
from peer.observing.federation_log import FederationLog
from peer.plan import Plan
from peer.runtime.owner.floors import Floors
from peer.storage.admission import Admission
from peer.storage.checkpoint import usable_checkpoint
from peer.storage.runs.rows import read_metrics
from peer.storage.sent import contents_sent
from peer.views.web import groups, intervals


def name_of(state: Path) -> str:
    """Return the name on a device's ticket, else that of its directory. Raises StateError."""
    admission = Admission.of(state)
    return (admission and admission.name) or state.resolve().name


def gain(log: FederationLog, federation: FederationLog | None) -> Any:
    """Return the newest verdict of a log's only peer; None before its first. The verdict over all
    sites comes from the log's masked sum, or else from what was heard of the `federation`."""
    if (told := next(iter(log.verdicts()), None)) is None:
        return None
    return {
        "verdict": told.verdict,
        "untold": verdict_text.why_untold(told.verdict),
        "round": log.sighting(told.index).verdict_round,
        "metric": log.headline.name,
        "own": intervals.comparison(log.plan, [told]),
        "overall": _over_all_sites(log, federation),
        "style": intervals.STYLE,
    }


def _over_all_sites(log: FederationLog, federation: FederationLog | None) -> list[str]:
    if log.overall is not None:
        return [verdict_text.summed_line(log.overall)]
    # After a change, the others' verdicts are of other models than the one on the page.
    if federation is None or federation.plan.digest != log.plan.digest:
        return []
    verdicts = federation.verdicts()
    return verdict_text.overall_lines(verdicts, log.headline) if len(verdicts) > 1 else []


def measured(log: FederationLog, folder: Path, card: ModelCard | None) -> Any:
    """Return the numbers that the user's `evaluate` has given the model in a folder; None if it has
    given none."""
    checkpoint = usable_checkpoint(folder)
    rows = [row for row in read_metrics(folder) if checkpoint and row.t == checkpoint.t]
    if not rows or card is None:
        return None
    row = rows[-1]
    if not (card.is_opaque or (row.verdict and row.verdict.measured_by == "evaluate")):
        return None
    values = {"accuracy": row.accuracy, "loss": row.loss} | row.metrics
    headline = log.headline
    numbers = [
        headline_named(name).text(value)
        for name, value in values.items()
        if value is not None and name != headline.name
    ]
    if (score := headline.of(row)) is None:
        return None
    return {"score": headline.text(score), "maximise": headline.maximise, "others": numbers}


def likeness(log: FederationLog, model: LearnedModel | None) -> str:
    """Return the HTML that says whom a log's only peer is like: by the `model` in use, or else by
    the newest fit, which no model may use yet."""
    found = log.groups()
    site = next(iter(log.peers), None)
    if model is not None and (records := groups_in(model.checkpoint.local)) is not None:
        grouping, place = records
        site = model.checkpoint.index
        classes = dict(enumerate(model.card.schema.class_names or ()))
        found = FoundGroups(grouping, {site: place}, class_names=classes)
    return groups.STYLE + groups.section(log.plan, found, site)


def departures(state: Path, plan: Plan) -> Any:
    """Return the audit's totals by kind and recipient; None without an audit. Raises StateError."""
    if not (state / FILE).exists():
        return None
    entries, damaged = read_audit(state)
    sizes: dict[str, Counter[str]] = defaultdict(Counter)
    for entry in entries:
        sizes[entry.kind][entry.to] += entry.bytes
    return {
        "entries": entries,
        "damaged": damaged,
        "kinds": sorted(sizes.items(), key=lambda kind: -kind[1].total()),
        "contents": contents_sent(state),
        "spent": max((own.epsilon for own in entries if own.epsilon is not None), default=None),
        "plan": plan,
        "floors": Floors.stored(state),
    }
