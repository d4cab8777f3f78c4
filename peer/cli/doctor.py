"""`peer doctor`: checks a device's data, keys, version, reachability and disk, and says what to do.

It changes nothing: a ticket stays unused, and a running peer is not disturbed.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import textwrap
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from peer.base.logs import collected_warnings
from peer.cli.process import harmless
from peer.data.dataset.dataset import Dataset
from peer.errors import StateError, UserError
from peer.joining.preview import Preview
from peer.metrics.formatting import human_bytes
from peer.network.wire.contents import contents_of
from peer.plan import Plan
from peer.runtime.diagnosis import Finding, Level, check_network, known_plan
from peer.runtime.floors import Floors
from peer.runtime.last_data import with_last_data
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS, newest_checkpoint

LEAST_FREE: Final = 50 * 10**6
"""Bytes that a peer with a small model needs; a large one needs three more checkpoints."""


def doctor(settings: PeerSettings) -> bool:
    """Print a line per check, and a hint for each that needs one; return whether none failed."""
    network, preview = asyncio.run(check_network(settings))
    settings = with_last_data(settings, None)
    findings = [*check_data(settings, preview), *network, *_disk(settings)]
    findings += _floors(settings, preview)
    for check, level, text, hint in findings:
        print(harmless(f"{level:<8}{check + ':':<14}{text}"))
        if hint:
            print(harmless(f"{'':<22}hint: {hint}"))
    with suppress(UserError, StateError):  # the findings have said why
        if (plan := known_plan(settings, preview)) is not None:
            print("", *_what_leaves(plan), sep="\n")
    return all(finding.level is not Level.FAILED for finding in findings)


def _floors(settings: PeerSettings, preview: Preview) -> Iterator[Finding]:
    try:
        if (floors := Floors.of(settings)) != Floors():
            if (plan := known_plan(settings, preview)) is None:
                yield Finding("floors", Level.SKIPPED, f"{floors}; the plan is not known")
                return
            floors.check(plan)
            yield Finding("floors", Level.OK, f"{floors}; the plan keeps to that")
    except (UserError, StateError) as error:
        yield Finding.of("floors", error)


def _what_leaves(plan: Plan) -> Iterator[str]:
    """Yield in plain words what a plan will send, and to whom."""
    yield "This plan sends from this device:"
    for kind, (what, to) in contents_of(plan).items():
        text = f"{kind + ':':<12}{what[0].upper()}{what[1:]}. To {to}."
        yield textwrap.fill(text, 100, initial_indent="  ", subsequent_indent=" " * 14)
    if plan.by_sums:
        yield "No row leaves, nor a model or score of this site alone. The plan finds no clusters."
    else:
        yield "No row leaves, but a network can reveal rows that it was trained on."
    yield "Once the device has joined, peer audit shows what has left it."


def check_data(settings: PeerSettings, preview: Preview) -> list[Finding]:
    """Rehearse the peer's start, by what is known of the federation; each note is a warning."""
    from peer.runtime.rehearsal import rehearse

    if settings.data is None:
        return [Finding("data", Level.SKIPPED, "no data are given", "give --data FILE")]
    with collected_warnings() as notes:
        try:
            if (plan := known_plan(settings, preview)) is None:
                found = _without_plan(settings.data, is_invited=settings.is_invited)
            else:
                found = _rehearsed(*rehearse(settings, plan, preview))
        except (UserError, StateError) as error:
            found = Finding.of("data", error)
    return [found, *map(_noted, notes)]


def _noted(note: str) -> Finding:
    """Return a note's warning; the part that names an option is its hint."""
    text, _, hint = note.partition("; ")
    return Finding("data", Level.WARNING, *((text, hint) if "#" in hint else (note,)))


def _rehearsed(dataset: Dataset | None, unchecked: str) -> Finding:
    text = "they can be read"
    if dataset is not None:
        rows = f"{len(dataset.train_y):,} training and {len(dataset.test_y):,} test samples"
        kind = "a number as the label"
        if dataset.train_y.dtype.kind == "i":
            kind = f"{dataset.classes} classes"
        if (base := dataset.base) is not None:
            kind = f"{base.reads} for {base.title} (digest {base.digest})"
        text = f"{rows}, {kind}"
    if not unchecked:
        return Finding("data", Level.OK, text)
    hint = "check again once the first devices are learning"
    return Finding("data", Level.WARNING, f"{text}; not checked yet: {unchecked}", hint)


def _without_plan(spec: str, *, is_invited: bool) -> Finding:
    """Check that a table can be read; its label is the plan's to name. Raises UserError."""
    from peer.data.dataset.classes import ClassPlan
    from peer.data.sources.registry import parse_spec
    from peer.data.tables.reading import named_files, read_table

    request = parse_spec(spec, ClassPlan())[1]
    unchecked = "not checked yet: label, columns and classes, since the plan is not known"
    hint = "give --bootstrap or --plan; upgrade an older node, and make a keyless one --observable"
    if is_invited:
        hint = "the node shows the plan once it accepts the ticket, unless its release is older"
    if not request.text.startswith(("table:", "csv:")) or request.options:
        return Finding("data", Level.WARNING, unchecked, hint)
    tables = [read_table(path) for path in named_files(request.parts)]
    size = f"{sum(len(own.places) for own in tables):,} rows of {len(tables[0].columns)} columns"
    return Finding("data", Level.WARNING, f"{size}; {unchecked}", hint)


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
