"""What status says of a federation's learning, and which of that makes it unhealthy.

`findings` is pure: it is given all that was heard, and the time. Names are users' text.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from peer.base.code_probe import CodeProbe
from peer.base.condition import Cause, Ending
from peer.base.names import name_key, printable, shown
from peer.metrics.formatting import clock_time, peer_names
from peer.network.wire.conditions import ToldNotice
from peer.network.wire.devices import AWAITS_CONSENT
from peer.network.wire.stuck import MEETING, stuck_causes
from peer.observing.presence import GONE, NO_MEMBER, Presence, Sighting
from peer.plan import Plan
from peer.plan.choice import lack_of_choice
from peer.plan.quorum import quorum_of_round
from peer.plan.tables.common import LEAST_MEMBERS

PAUSED: Final = "paused"
"""The cause of the finding that too few members are running."""
NO_CHOICE: Final = "no-choice"
"""The cause of the finding that matching.k reaches the number of the other members."""
COPIED: Final = "copied"
"""The cause of the finding that a copy of a running device's state was started."""
COPY_IS_FAULT: Final = 3600.0
COPY_IS_NAMED: Final = 7 * 86_400.0
"""[choice] Seconds after a copy has ended. The node cannot see that its owner has dealt with it."""
OTHER_CODE: Final = "other-code"
"""The cause of the finding that modules with the same tensors compute different outputs."""
ENDINGS: Final[Mapping[Ending, str]] = {
    Ending.ALONE: "has ended without the others, with a model of the rounds so far; start it "
    "again together with them",
    Ending.ERROR: "has ended with an error; its own log has the reason",
    Ending.DISK_FULL: "has ended because its disk is full; make room, and start it again",
}
TOO_LATE: Final = (
    "has ended with an error before its first round, and the federation has finished without it; "
    "raise the rounds and start it again, or revoke it"
)
WORDS: Final[Mapping[str, str]] = {
    Cause.AWAITS_START: "the rounds begin when more devices are running",
    Cause.AWAITS_COMPANY: "the rounds are paused, because too few other devices are within reach",
    Cause.AWAITS_COORDINATOR: "the rounds are paused, because the coordinator does not answer",
    Cause.AWAITS_THREE: f"a fit of the common models waits until {LEAST_MEMBERS} members are "
    "running together; start or invite another. Any earlier common models stay in use, and still "
    "hold rows that were removed since",
    Cause.AWAITS_LISTED: "no sum is joined until two of the owner's --members are running",
    Cause.AWAITS_CONTRIBUTORS: "the next fit waits for {members}, whose rows it would lose; the "
    "present models stay in use. Start an absent member, or revoke it if it will not return",
    Cause.AWAITS_PEERS: "the round waits for {members}",
    Cause.PASSES_OVER: "the rounds go on without {members}",
    Cause.LAGS: "training takes longer than at other devices, so rounds may have to wait for it",
    Cause.TOO_SLOW: "training is too slow for the pace, so the others' rounds go on without it; "
    "a longer pace would bring it back",
    Cause.HANGS: "training takes far longer than expected, and may hang; if that lasts, restart "
    "the device",
    Cause.STARTS_SLOWLY: "the device has been started, but reading its data or trying its "
    "module takes long, and may hang",
    Cause.STANDS_IN: "the module has changed, and is first trained alone, to predict with",
    Cause.MISSED_ROUNDS: "over a third of the last rounds went on without it, so the others have "
    "learned little of its samples",
    Cause.RACING: "the optimiser and its rate are being chosen",
    Cause.FITTING: "a fit of the common models is running",
    Cause.FIT_FAILED: "the fit of the common models has failed, and is tried again",
    Cause.BUDGET_SPENT: "there is no common model, and too little epsilon is left to fit one; "
    "bootstrap change --epsilon sets a higher total",
    Cause.BYTES_SPENT: "has used its bytes for the day, and comes back by itself within 24 hours",
    Cause.UNKNOWN_TO_NODE: "the bootstrap node does not know this member",
    Cause.NODE_BEHIND: "the bootstrap node serves an earlier plan than the one in use here",
    Cause.OTHER_PROTOCOL: "a member speaks another version of the protocol; the device's log names "
    "it, and says which side to upgrade",
    Cause.PLAN_REFUSED: "cannot follow the changed plan; its own log has the reason",
    Cause.OTHER_MODULE: "the module is not the federation's, so nothing is learned there; install "
    "the federation's code. If this code is the newer one, run bootstrap change --module-of NAME",
    Cause.MODULE_FAILS: "the module fails, so the device cannot learn and may not predict; its own "
    "log has the error. Mend the code, and start the device again",
    Cause.AWAITS_CONSENT: AWAITS_CONSENT,
    Cause.TABLE_ABSENT: "the data are missing; any last model stays in use",
    Cause.TABLE_REFUSED: "the changed data are refused, so no new samples are learned; peer status "
    "--state on the device has the reason",
    Cause.TABLE_SHRUNK: "the data have lost most of their samples; the model stays until the owner "
    "restores them, or confirms the loss by peer agree",
    Cause.CLASSES_LEFT_OUT: "the samples of the class {names} are left out, because the models "
    "lack it; {change} would bring it in",
    Cause.COLUMNS_LEFT_OUT: "the column {names} is left out; {change} would bring it in",
    Cause.COLUMNS_LACKING: "the table lacks the column {names}, which counts as missing",
    Cause.KEPT_MODEL: "the last renewal was clearly worse, so an earlier model stays in use",
    Cause.STEP_FAILS: "the training step fails, or its schedule has ended, so nothing is trained "
    "there at present; the device's own log has the error",
    Cause.NO_EVALUATION: "there is no verdict, since the app's ClientApp evaluates nothing",
    Cause.NO_MODEL_ALONE: "there is no verdict, since the app cannot train a second "
    "model alone; the device's own log has the reason",
}
"""What others are told of each cause. An owner reads the notice's own text instead."""
_OF_TABLES: Final[Mapping[str, str]] = {
    Cause.TABLE_ABSENT: "the table is missing; any last model stays in use",
    Cause.TABLE_REFUSED: "the changed table is refused, so no new rows are learned; peer status "
    "--state on the device has the reason",
    Cause.TABLE_SHRUNK: "the table has lost most of its rows; the model stays until the owner "
    "restores the table, or confirms it by peer agree",
    Cause.CLASSES_LEFT_OUT: "the rows of the class {names} are left out, because the models lack "
    "it; {change} would bring it in",
}
"""The words where a plan names a label column. Any other plan may be for images or arrays."""
_BACK_WITHIN: Final = 25 * 3600.0
"""Seconds after which a device that has used its bytes is overdue."""
_OF_OTHERS: Final = (Cause.PASSES_OVER, Cause.AWAITS_PEERS)
_EXPLAINING: Final = (Cause.LAGS, Cause.TOO_SLOW, Cause.HANGS, Cause.FITTING)
"""Causes by which a device says itself why it is late."""
_RUNNING: Final = (Presence.ALIVE, Presence.JOINING)
_LASTING: Final = (Cause.CLASSES_LEFT_OUT, Cause.MISSED_ROUNDS)
"""Causes that still hold while their device is away, or has finished."""
_UNSURE: Final = (Presence.SUSPECT, Presence.UNKNOWN)
_ABOUT_ONE: Final = (Cause.BYTES_SPENT, Cause.PLAN_REFUSED, Cause.AWAITS_CONSENT)
"""Causes whose words have one device as their subject."""


class Finding(NamedTuple):
    """Something that holds at some `peers`, or of the federation if there are none, `since` a Unix
    time if that is known. If it `is_stuck`, learning needs a person, and status is unhealthy."""

    cause: str
    """Its name."""
    text: str
    """Its words for people."""
    is_stuck: bool
    """Whether it is a fault."""
    peers: tuple[int, ...] = ()
    """The peers that it is about; none if it is about the federation."""
    since: float | None = None
    """When it began, if that is known."""

    def line(self, plan: Plan) -> str:
        """Return it as people read it."""
        who = f"{peer_names(plan, self.peers)}: " if self.peers else ""
        since = "" if self.since is None else f" (since {clock_time(self.since)})"
        return f"{who}{self.text}{since}"


def findings(
    plan: Plan, sightings: Mapping[int, Sighting], now: float, *, partial: bool
) -> list[Finding]:
    """Return what there is to say at `now` Unix seconds; devices that say the same share a finding.

    `partial`: the sightings are of some members only, so nothing follows from the others' absence.
    """
    members = {i: seen for i, seen in sorted(sightings.items()) if seen.presence not in NO_MEMBER}
    pause = None if partial else _pause(plan, members)
    merged: dict[object, Finding] = {}
    for found in (
        *_noticed(plan, members, now, partial=partial),
        *_late(members),
        *_columns(plan, members),
        *_other_code(plan, members),
    ):
        if pause is not None and found.cause in (Cause.AWAITS_COMPANY, Cause.AWAITS_START):
            continue  # the pause says so, and names who is awaited
        key = (found.text, found.is_stuck, found.peers if found.cause in _ABOUT_ONE else ())
        if (same := merged.setdefault(key, found)) is not found:
            since = min(filter(None, (same.since, found.since)), default=None)
            merged[key] = same._replace(peers=same.peers + found.peers, since=since)
    if not partial and (warning := lack_of_choice(plan, plan.n or len(members))):
        merged[NO_CHOICE] = Finding(NO_CHOICE, warning, is_stuck=False)
    return [*([] if pause is None else [pause]), *merged.values(), *_copies(plan, members, now)]


def _pause(plan: Plan, members: Mapping[int, Sighting]) -> Finding | None:
    """Return that too few members run for the next round, if that is so. This needs no notice,
    since no device may be running to give one."""
    absent = [index for index, seen in members.items() if seen.presence in GONE]
    running = len(members) - len(absent)
    front = max((seen.round for seen in members.values()), default=0)
    needed = quorum_of_round(plan, front + 1).least
    if not front:
        needed = plan.quorum if len(members) >= plan.quorum else 1
    if running >= needed or not members:
        return None
    why = "no device is running"
    if any(members[index].needs_upgrade for index in absent):
        why = "no device of this protocol is running"
    if running:
        is_unsure = any(seen.presence in _UNSURE for seen in members.values())
        count = f"at most {running}" if is_unsure else running
        why = f"it needs {needed} running devices, and has {count}"
    remedy = f"it waits for {peer_names(plan, absent)}" if absent else "more must join"
    return Finding(PAUSED, f"learning is paused: {why}; {remedy}", is_stuck=True)


def _noticed(
    plan: Plan, members: Mapping[int, Sighting], now: float, *, partial: bool
) -> Iterator[Finding]:
    """Yield a finding for each notice that still holds, but for columns that others tell of."""
    has_begun = any(seen.round for seen in members.values())
    has_begun |= not partial and len(members) >= plan.quorum
    # The others may have waited for long, but the awaited device needs a moment to meet them.
    has_begun &= partial or not any(_is_arriving(seen, now) for seen in members.values())
    for index, seen in members.items():
        if seen.condition is None:
            continue
        spent = seen.condition.notice(Cause.BYTES_SPENT)
        if spent is not None and seen.presence is Presence.LEFT and not seen.texts:
            yield _offline(index, spent, now)
        stuck = stuck_causes(plan, seen.condition, now, has_begun=has_begun)
        for notice in seen.condition.notices:
            if seen.presence not in _RUNNING and notice.cause not in _LASTING:
                continue
            if notice.cause in _OF_OTHERS and notice.members and not partial:
                continue  # `_late` tells it of those members
            text = seen.texts.get(notice.cause)
            if not text and notice.cause != Cause.COLUMNS_LEFT_OUT:
                text = _words(plan, notice)
            if text:
                since = None if notice.names else notice.since
                is_stuck = notice.cause in stuck
                yield Finding(notice.cause, printable(text, 1000), is_stuck, (index,), since)


def _offline(index: int, spent: ToldNotice, now: float) -> Finding:
    """Return what is known of a device that has left at its cap, and gives no sign of life."""
    is_overdue = now > spent.since + _BACK_WITHIN
    text = "has used its bytes, and has not come back" if is_overdue else WORDS[spent.cause]
    return Finding(spent.cause, text, is_overdue, (index,), spent.since)


def _late(members: Mapping[int, Sighting]) -> Iterator[Finding]:
    """Yield a finding for each running device that others call late, unless it says why itself."""
    running = {i: seen.condition for i, seen in members.items() if seen.presence in _RUNNING}
    named: dict[Cause, set[int]] = {cause: set() for cause in _OF_OTHERS}
    for told in filter(None, running.values()):
        for cause in _OF_OTHERS:
            if notice := told.notice(cause):
                named[cause].update(notice.members)
    for index, own in running.items():
        if own is not None and any(map(own.notice, _EXPLAINING)):
            continue
        if index in named[Cause.PASSES_OVER]:
            text = "no model comes from there in time, so the others' rounds go on without it"
            yield Finding(Cause.TOO_SLOW.value, text, is_stuck=True, peers=(index,))
        elif index in named[Cause.AWAITS_PEERS]:
            text = "the others' round waits for a model from there"
            yield Finding(Cause.LAGS.value, text, is_stuck=False, peers=(index,))


def _copies(plan: Plan, members: Mapping[int, Sighting], now: float) -> Iterator[Finding]:
    """Yield a finding for each device whose state was lately started a second time."""
    remedy = "start it again with a ticket" if plan.devices else "start it again"
    for index, seen in members.items():
        if seen.copied_at is None or now >= seen.copied_at + COPY_IS_NAMED:
            continue
        text = (
            "a copy of this device's state was started while it ran, and the later of the two has "
            f"exited; delete the state there, and {remedy}. This counts as a fault for an hour"
        )
        is_stuck = now < seen.copied_at + COPY_IS_FAULT
        yield Finding(COPIED, text, is_stuck, (index,), seen.copied_at)


def _other_code(plan: Plan, members: Mapping[int, Sighting]) -> Iterator[Finding]:
    """Yield a finding for the running devices of each code but the most common one."""
    holders: dict[CodeProbe, list[int]] = {}
    for index, seen in members.items():
        code = None if seen.condition is None else seen.condition.code
        if code is not None and seen.presence in _RUNNING:
            alike = (own for own in holders if own.is_comparable(code) and own.is_like(code))
            holders.setdefault(next(alike, code), []).append(index)
    by_frequency = sorted(holders, key=lambda code: -len(holders[code]))
    for code in by_frequency:
        usual = next(own for own in by_frequency if own.is_comparable(code))
        if usual is not code:
            text = (
                f"the module's code differs from that of {peer_names(plan, holders[usual])}, "
                "so their weights do not go together; install the same code on all, and restart"
            )
            yield Finding(OTHER_CODE, text, is_stuck=True, peers=tuple(holders[code]))


def _is_arriving(seen: Sighting, now: float) -> bool:
    is_new = seen.since is not None and now < seen.since + MEETING
    return seen.presence is Presence.JOINING or (seen.presence is Presence.ALIVE and is_new)


def _words(plan: Plan, notice: ToldNotice) -> str:
    # Only a federation with tickets, whose devices have names, can be changed.
    change = "bootstrap change" if plan.devices else "a new start with fresh states"
    if notice.needs_outputs:
        rollout = f"{change} --module-of NAME" if plan.devices else change
        change = f"the module needs more outputs first, and then {rollout}"
    words = {**WORDS, **_OF_TABLES} if plan.table.label else WORDS
    return words.get(notice.cause, notice.cause).format(
        members=peer_names(plan, notice.members), names=shown(notice.names), change=change
    )


def _columns(plan: Plan, members: Mapping[int, Sighting]) -> Iterator[Finding]:
    """Yield which columns are left out, and whether enough members have them for a change."""
    cause = Cause.COLUMNS_LEFT_OUT
    holders: dict[str, dict[int, str]] = {}
    for index, seen in members.items():
        notice = None if seen.condition is None else seen.condition.notice(cause)
        if notice is not None and cause not in seen.texts:
            for name in notice.names:
                holders.setdefault(name_key(name), {})[index] = name
    names_at: dict[tuple[int, ...], list[str]] = {}
    for spellings in holders.values():
        names_at.setdefault(tuple(spellings), []).append(spellings[min(spellings)])
    needed = max(len(members) // 2 + 1, LEAST_MEMBERS if plan.by_sums else 1)
    for peers, names in names_at.items():
        text = _words(plan, ToldNotice(cause=cause, since=0, names=tuple(names)))
        if len(peers) < needed:
            text = f"the column {shown(names)} is left out; {needed} members must have it first"
        yield Finding(cause, text, is_stuck=False, peers=peers)
