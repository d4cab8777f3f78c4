"""`peer doctor`: checks a device's data, keys, version, reachability and disk, and says what to do.

It changes nothing: a ticket stays unused, and a running peer is not disturbed.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from peer.cli.process import harmless
from peer.errors import StateError, UserError
from peer.metrics.formatting import human_bytes
from peer.plan import Plan
from peer.runtime.diagnosis import Finding, Level, check_network
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS, newest_checkpoint
from peer.storage.run_directory import PLAN

LEAST_FREE: Final = 50 * 10**6
"""Bytes that a peer with a small model needs; a large one needs three more checkpoints."""


def doctor(settings: PeerSettings) -> bool:
    """Print a line per check, and a hint for each that needs one; return whether none failed."""
    network, plan = asyncio.run(check_network(settings))
    findings = [_data(settings, plan), *network, *_disk(settings)]
    for check, level, text, hint in findings:
        print(harmless(f"{level:<8}{check + ':':<14}{text}"))
        if hint:
            print(harmless(f"{'':<22}hint: {hint}"))
    return all(finding.level is not Level.FAILED for finding in findings)


def _data(settings: PeerSettings, served: Plan | None) -> Finding:
    """Read the data as the peer would, by the federation's plan as far as it is known."""
    from peer.data.loading.loading import read_data
    from peer.learning.training.tasks import task_for
    from peer.storage.state import stored_card

    if settings.data is None:
        return Finding("data", Level.SKIPPED, "no data are given", "give --data FILE")
    try:
        file = settings.plan or settings.state / PLAN
        plan = served or (Plan.load(file) if settings.plan or file.exists() else None)
        if plan is None:
            return _without_plan(settings.data)
        card = stored_card(settings.state) if any(settings.state.glob(CHECKPOINTS)) else None
        targets = task_for(plan, settings.task).targets
        local = read_data(
            settings.data, plan, targets, dealt=settings.dealt, card=card, model=settings.model
        )
        dataset = local.dataset(quiet=True)
    except (UserError, StateError) as error:
        return Finding.of("data", error)
    rows = f"{len(dataset.train_y):,} training and {len(dataset.test_y):,} test samples"
    kind = f"{dataset.classes} classes" if targets == "classes" else "a number as the label"
    if dataset.base is not None:
        kind = f"{dataset.base.reads} for {dataset.base.title} (digest {dataset.base.digest})"
    return Finding("data", Level.OK, f"{rows}, {kind}")


def _without_plan(spec: str) -> Finding:
    """Check that a table can be read; its label is the plan's to name. Raises UserError."""
    from peer.data.dataset.classes import ClassPlan
    from peer.data.sources.registry import parse_spec
    from peer.data.tables.reading import named_files, read_table

    request = parse_spec(spec, ClassPlan())[1]
    if not request.text.startswith(("table:", "csv:")) or request.options:
        return Finding("data", Level.SKIPPED, "they are checked once the plan is known")
    tables = [read_table(path) for path in named_files(request.parts)]
    size = f"{sum(len(own.places) for own in tables):,} rows of {len(tables[0].columns)} columns"
    return Finding("data", Level.OK, f"{size}; the label is checked once the plan is known")


def _disk(settings: PeerSettings) -> Iterator[Finding]:
    state = settings.state
    nearest = next(path for path in (state, *state.resolve().parents) if path.exists())
    if not nearest.is_dir() or not os.access(nearest, os.W_OK | os.X_OK):
        yield Finding("disk", Level.FAILED, f"cannot write to {nearest}", "give another --state")
        return
    try:
        checkpoint = newest_checkpoint(state)
    except StateError as error:
        yield Finding.of("disk", error)
        return
    sizes = [0]
    with suppress(OSError):  # a running peer replaces them
        sizes += [file.stat().st_size for file in state.glob(CHECKPOINTS)]
    free, needed = shutil.disk_usage(nearest).free, LEAST_FREE + 3 * max(sizes)
    text = f"{human_bytes(free)} free for {state}"
    if free < needed:
        hint = f"free {human_bytes(needed)}, or give another --state"
        yield Finding("disk", Level.FAILED, text, hint)
    else:
        after = "" if checkpoint is None else f"; its checkpoint of round {checkpoint.t} is whole"
        yield Finding("disk", Level.OK, text + after)
