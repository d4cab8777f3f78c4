"""`peer doctor`: checks a device's data, keys, version, reachability and disk, and says what to do.

It changes nothing: a ticket stays unused, and a running peer is not disturbed.
"""

from __future__ import annotations

import logging
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from peer.base.files.secrets import check_keeps_secrets
from peer.base.files.shelf import SHELF
from peer.base.home import Home
from peer.base.logs import collected_warnings
from peer.base.user_code import with_place
from peer.cli import what_leaves
from peer.cli.needs_findings import needs_findings
from peer.cli.own_code_findings import own_code_findings
from peer.data.dataset.dataset import Dataset
from peer.data.loading.local_data import LocalData
from peer.errors import ConsentError, MetricError, StateError, UserError
from peer.joining.leaving import joins_again
from peer.joining.preview import Preview
from peer.metrics.formatting import human_bytes
from peer.network.security.identity import KEY_FILE, IdentityKey
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, FLOWER, OWN
from peer.plan.tables.common import LEAST_MEMBERS
from peer.runtime.health.diagnosis import Finding, Level, check_network, known_plan
from peer.runtime.owner.floors import Floors
from peer.runtime.owner.guard import Guard
from peer.runtime.owner.joined_plan import check_protection
from peer.runtime.owner.last_data import spare_of, with_last_data
from peer.runtime.owner.limits import with_kept_limits
from peer.runtime.start.first_round import FirstRound
from peer.runtime.start.own_measure import with_own_measure, word_for_device
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS, newest_checkpoint, shelved_for
from peer.storage.kept_models import MOST_KEPT, kept_models
from peer.storage.state import stored_spent
from peer.system import event_loop
from peer.text.terminal import print

LEAST_FREE: Final = 50 * 10**6
"""Bytes that a peer with a small model needs; a large one needs three more checkpoints."""
_LOADERS: Final = "they are loaders, which only your own step and evaluation read"
_MODULE_NOT_COMPARED: Final = Finding(
    "module", Level.SKIPPED, "only peer itself compares it with the members' modules, as it starts"
)


def doctor(settings: PeerSettings) -> bool:
    """Print a line per check, and a hint for each that needs one; return whether none failed."""
    settings = with_kept_limits(settings)
    network, preview = event_loop.run(check_network(settings))
    settings = with_last_data(settings, None)
    guard = Guard(settings, is_trial=True)
    with Home().in_use():
        findings = check_data(settings, preview, guard)
    is_opaque = findings[0].text == _LOADERS
    are_read = guard.data is not None or is_opaque
    has_data = are_read and findings[0].level is not Level.FAILED
    findings[1:1] = map(_noted, what_leaves.personal_notes(guard.data))
    findings += [*network, *_disk(settings), *_floors(settings, preview, has_data=has_data)]
    findings += _protection(settings, preview)
    for check, level, text, hint in findings:
        print(f"{level:<8}{check + ':':<14}{text}")
        if hint:
            print(f"{'':<22}hint: {hint}")
    with suppress(UserError, StateError):  # the findings have said why
        _print_what_leaves(settings, preview, guard.data, is_opaque=is_opaque)
    return all(finding.level is not Level.FAILED for finding in findings)


def _floors(settings: PeerSettings, preview: Preview, *, has_data: bool) -> Iterator[Finding]:
    try:
        if (floors := Floors.of(settings)) != Floors():
            if (plan := known_plan(settings, preview)) is None:
                yield Finding("floors", Level.SKIPPED, f"{floors}; the plan is not known")
                return
            is_unknown = settings.data is None and plan.data == OWN
            floors.check(plan, None if is_unknown else settings)
            if has_data:
                yield Finding("floors", Level.OK, f"{floors}; the plan keeps to that")
            else:
                text = (
                    f"{floors}; the plan has that level, but the data have not passed their check"
                )
                yield Finding("floors", Level.SKIPPED, text)
            if plan.has_noise and stored_spent(settings.state, spare_of(settings)):
                text = "these rows have spent epsilon already, which counts against the plan's"
                yield Finding("floors", Level.OK, text)
            joined = (preview.members.keys() & floors.members) - {_fingerprint(settings)}
            if floors.members and len(joined) + 1 < LEAST_MEMBERS:
                text = "fewer than two other listed members are known to have joined"
                hint = "until they have, this device gives to no sum; compare the fingerprints"
                if _fingerprint(settings) in floors.members:
                    hint += ", of which one is this device's own"
                yield Finding("floors", Level.WARNING, text, hint)
    except (UserError, StateError) as error:
        yield Finding.of("floors", error)


def _protection(settings: PeerSettings, preview: Preview) -> Iterator[Finding]:
    try:
        if (plan := known_plan(settings, preview)) is not None:
            check_protection(plan, settings, is_trial=True)
    except ConsentError as error:
        yield Finding.of("consent", error)
    except (UserError, StateError):  # another finding has said why
        return


def _fingerprint(settings: PeerSettings) -> str:
    """Return this device's id; nothing if it has no key yet, or is about to get another."""
    file = settings.state / KEY_FILE
    has_key = file.exists() and not joins_again(settings.state, settings.given_ticket())
    return IdentityKey.load(file).peer if has_key else ""


def _count_others(settings: PeerSettings, preview: Preview) -> int:
    """Return how many members are known beside this device."""
    others = set(preview.members)
    with suppress(UserError, StateError):  # the check of the keys says why
        others.discard(_fingerprint(settings))
    return len(others)


def _print_what_leaves(
    settings: PeerSettings, preview: Preview, data: LocalData | None, *, is_opaque: bool
) -> None:
    """Raises UserError or StateError."""
    floors = Floors.of(settings)
    parts = [[*what_leaves.member_lines(preview.members, _fingerprint(settings), floors)]]
    if (plan := known_plan(settings, preview)) is not None:
        as_run = plan.model_copy(update={"model": FLOWER}) if settings.flower else plan
        parts.append([*what_leaves.content_lines(as_run, is_opaque=is_opaque)])
        parts.append([*what_leaves.name_lines(data)])
        parts.append(what_leaves.promise_lines(plan, floors, is_opaque=is_opaque))
    for lines in filter(None, parts):
        print("", *lines, sep="\n")


def check_data(
    settings: PeerSettings, preview: Preview, guard: Guard | None = None
) -> list[Finding]:
    """Rehearse the peer's start, by what is known of the federation; each note is a warning."""
    from peer.runtime.start.rehearsal import rehearse

    if settings.flower is not None:
        return _check_app(settings, preview)
    if settings.data is None:
        return [Finding("data", Level.SKIPPED, "no data are given", "give --data FILE")]
    first = FirstRound()
    plan = None
    failures = []
    with _unprinted_notes() as notes:
        try:
            if (plan := known_plan(settings, preview)) is not None:
                guard = guard or Guard(settings, is_trial=True)
                found = _rehearsed(*rehearse(settings, plan, preview, guard, first))
            else:
                _try_without_plan(settings, first)
                found = _without_plan(settings.data, is_invited=settings.is_invited)
        except (UserError, StateError) as error:
            if isinstance(error, MetricError):
                word_for_device(error, settings)
            found = Finding.of("consent" if isinstance(error, ConsentError) else "data", error)
            if first.has_begun:
                check = "evaluation" if first.stepped else "step"
                failures = [Finding(check, Level.FAILED, with_place(error), error.hint)]
                found = _rehearsed(None, "")
    if first.is_opaque and first.has_begun:
        found = Finding("data", Level.OK, _LOADERS)
    of_code = own_code_findings(first, plan, has_failed=bool(failures))
    if plan is not None and plan.model == CUSTOM and plan.model_digest is None:
        of_code.append(_MODULE_NOT_COMPARED)
    if first.timed is not None and plan is not None:
        of_code += needs_findings(first.timed, plan, settings, _count_others(settings, preview))
    return [found, *of_code, *failures, *map(_noted, notes)]


def _try_without_plan(settings: PeerSettings, first: FirstRound) -> None:
    """Run the first round of opaque sources, whose code reads no plan. Raises UserError."""
    from peer.runtime.start.offline import build_learner

    if settings.model is None:
        return
    index = settings.index or 0
    plan = Plan(data=OWN).model_copy(update={"model": CUSTOM})  # without the ending of auto
    settings = with_own_measure(settings.for_index(index), plan)
    if settings.sources.is_opaque:
        settings = first.watching(settings)
        learner, _ = build_learner(plan, index, settings, None, budget=None, start=None)
        with suppress(MetricError):
            first.run(learner)


def _check_app(settings: PeerSettings, preview: Preview) -> list[Finding]:
    from peer.runtime.start.flower_start import rehearse_app

    with _unprinted_notes() as notes:
        try:
            index = preview.index or settings.index or 0
            text = rehearse_app(settings, known_plan(settings, preview), index).text
            found = Finding("app", Level.OK, text)
        except (UserError, StateError) as error:
            found = Finding.of("app", error)
    return [found, *(Finding("app", Level.WARNING, note) for note in notes)]


@contextmanager
def _unprinted_notes() -> Iterator[list[str]]:
    """Collect the notes that become findings. A logger without a handler would print them, too."""
    logger = logging.getLogger("peer")
    logger.addHandler(handler := logging.NullHandler())
    try:
        with collected_warnings() as notes:
            yield notes
    finally:
        logger.removeHandler(handler)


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

    request = parse_spec(spec, ClassPlan())[1]
    unchecked = "not checked yet: label, columns and classes, since the plan is not known"
    hint = "give --bootstrap or --plan; make a node without keys --observable"
    if is_invited:
        hint = "the node shows the plan once it accepts the ticket"
    if not request.text.startswith(("table:", "csv:")) or request.options:
        return Finding("data", Level.WARNING, unchecked, hint)
    from peer.tables.files.reading import named_files, read_table

    tables = [read_table(path) for path in named_files(request.parts)]
    size = f"{sum(len(own.places) for own in tables):,} rows of {len(tables[0].columns)} columns"
    return Finding("data", Level.WARNING, f"{size}; {unchecked}", hint)


def _size_with_shelf(checkpoint: Path) -> int:
    shelved = (checkpoint.parent / SHELF / name for name in shelved_for([checkpoint]))
    return sum(file.stat().st_size for file in (checkpoint, *shelved))


def _disk(settings: PeerSettings) -> Iterator[Finding]:
    state = settings.state
    nearest = next(path for path in (state, *state.resolve().parents) if path.exists())
    if not nearest.is_dir() or not os.access(nearest, os.W_OK | os.X_OK):
        yield Finding("disk", Level.FAILED, f"cannot write to {nearest}", "give another --state")
        return
    try:
        check_keeps_secrets(state)
    except UserError as error:
        needs_key = settings.is_invited or settings.federation is not None
        yield Finding("disk", Level.FAILED if needs_key else Level.WARNING, str(error), error.hint)
    try:
        checkpoint = newest_checkpoint(state)
    except StateError as error:
        yield Finding.of("disk", error)
        return
    sizes = [0]
    with suppress(OSError):  # a running peer replaces them
        sizes += [*map(_size_with_shelf, state.glob(CHECKPOINTS))]
    kept = len(kept_models(state))
    still_to_keep = max(0, MOST_KEPT - kept) if kept else 0
    free = shutil.disk_usage(nearest).free
    needed = LEAST_FREE + (3 + still_to_keep) * max(sizes)
    text = f"{human_bytes(free)} free for {state}"
    if free < needed:
        hint = f"free {human_bytes(needed)}, or give another --state"
        yield Finding("disk", Level.FAILED, text, hint)
    else:
        after = "" if checkpoint is None else f"; its checkpoint of round {checkpoint.t} is whole"
        yield Finding("disk", Level.OK, text + after)
