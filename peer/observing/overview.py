"""A federation in words, for terminals and the page: health, gain, and who learns with whom.

Names are users' text: callers show all of it as text.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from peer.base.condition import Cause, Ending
from peer.metrics import app_text, group_text, verdict_text
from peer.metrics.formatting import (
    clock_time,
    duration,
    peer_names,
    peer_title,
    round_of,
    site_name,
)
from peer.metrics.found_groups import partners_may_be_chance
from peer.metrics.headline import positive_of, row_cells
from peer.observing.federation_log import Event, FederationLog
from peer.observing.findings import PAUSED
from peer.observing.presence import GONE, PAST_MEMBER, Presence
from peer.plan.catalog import FLOWER
from peer.plan.tables.common import LEAST_MEMBERS

MOST_PROBLEMS = 8
"""Peers whose problems are told one by one."""
OPTIONAL = (
    "cluster",
    "score",
    "balanced",
    "bag",
    "precision",
    "recall",
    "sent",
    "received",
    "path",
)
"""The keys of `health_cells` that a table leaves out where no peer has a value."""
METHODS = {
    "auto": "averages a site's network with those that fit its rows, and then combines it with "
    "other models",
    "panm-loss": "averages a site's network with those that have the least loss on its rows",
    "panm-grad": "averages a site's network with those that training changes in the same direction",
    "cfl": "has a coordinator, which splits the sites into groups with one network each",
    "fedavg": "trains one network for all sites",
    "local": "trains the network at each site alone",
}
"""What the usual methods do, as the rest of a sentence."""
OTHER_METHOD = "decides whose networks a site averages with its own"
SUMMED = "learns from masked sums here, so no site chooses partners for its network"
PRECISION_AND_RECALL = (
    "The simulation has made clusters of similar peers. Precision is the share of a peer's "
    "partners that are of its own cluster, and recall is the share of that cluster that it has as "
    "partners. Both are 1 at best."
)
_ORDER = {state: place for place, state in enumerate(Presence)}
_PAUSES = (PAUSED, Cause.AWAITS_COMPANY, Cause.AWAITS_COORDINATOR, Cause.AWAITS_START)
_TITLES = {"balanced": "balanced accuracy", "bag": "partners", "path": "connection"}


def state_line(log: FederationLog) -> str:
    """Return how many peers are in which state, and how far they are."""
    plan, counts = log.plan, Counter(map(log.presence, log.peers))
    in_order = sorted(map(log.sighting, log.peers), key=lambda seen: _ORDER[seen.presence])
    words = Counter(seen.word for seen in in_order)
    states = ", ".join(f"{count} {word}" for word, count in words.items())
    total = counts.total()
    states = states and f"{total} {titles(log)['peer']}{'s' * (total > 1)} ({states})"
    if log.is_over:
        return f"finished after {log.round} rounds; {states}"
    if not log.round:
        here = counts[Presence.ALIVE] + counts[Presence.JOINING]
        is_short = here < plan.quorum and not log.partial and not log.trouble
        when = f"learning begins when {plan.quorum} are running" if is_short else "before round 1"
        return f"{states or 'no device yet'}; {when}"
    since = " since the federation was changed" * (plan.generation > 1)
    pace = f", one every {duration(plan.pace)}" if plan.pace and log.round >= plan.rounds else ""
    if not log.members:
        return f"{states}; the last round was {log.round}{since}"
    return (
        f"{states}; round {round_of(plan, log.round)}{since}{', paused' if _rests(log) else pace}"
    )


def training_lines(log: FederationLog) -> list[str]:
    """Return a sentence on each recipe that a race has chosen."""
    recipes = log.recipes()
    if len(recipes) == 1:
        return [f"The training is {chosen}" for chosen in recipes]
    return [
        f"The training at {peer_names(log.plan, peers)} is {chosen}"
        for chosen, peers in [*recipes.items()][:MOST_PROBLEMS]
    ]


def _rests(log: FederationLog) -> bool:
    """Tell whether it is known that no member runs rounds now."""
    pauses = [found for found in log.findings if found.cause in _PAUSES]
    resting = {index for found in pauses for index in found.peers}
    return any(not found.peers for found in pauses) or all(
        index in resting or log.presence(index) in GONE or log.sighting(index).is_outside
        for index in log.members
    )


def problems(log: FederationLog) -> list[str]:
    """Return a line for each thing that is wrong, deaths first."""
    wrong = {index: why for index in log.peers if (why := log.fault(index))}
    missing = [index for index, why in wrong.items() if why == Presence.WAITED]
    others = sorted(wrong.keys() - missing, key=lambda i: (log.presence(i) is not Presence.DEAD, i))
    lines = [log.trouble] if log.trouble and not log.is_over else []
    lines += [f"{peer_title(log.plan, i)}: {wrong[i]}" for i in others[:MOST_PROBLEMS]]
    if len(others) > MOST_PROBLEMS:
        lines.append(f"and {len(others) - MOST_PROBLEMS} more")
    if missing:
        lines.append(f"{peer_names(log.plan, missing)}: {Presence.WAITED}")
    return lines + finding_lines(log, are_stuck=True)


def finding_lines(log: FederationLog, *, are_stuck: bool) -> list[str]:
    """Return the findings that make a federation unhealthy, or the others."""
    lines = [found.line(log.plan) for found in log.findings if found.is_stuck == are_stuck]
    if len(lines) > MOST_PROBLEMS + 1:
        lines[MOST_PROBLEMS:] = [f"and {len(lines) - MOST_PROBLEMS} more"]
    return lines


def health_cells(log: FederationLog, index: int) -> dict[str, str]:
    """Return a peer's line of a table; a dash where there is nothing."""
    seen, cells = log.sighting(index), row_cells(log.plan, log.last(index))
    is_usable = shows_score(log, index)
    by_app = row.by_app if (row := log.last(index)) else None
    if row is None and log.plan.model == FLOWER:  # the node knows a score, but not its mark
        by_app = "optimistic" if log.plan.judges_by_loss else "fair"
    mark = "" if seen.score is None else app_text.mark(by_app)
    return {
        "peer": site_name(log.plan, index),
        "state": seen.word,
        "since": "-" if seen.since is None else clock_time(seen.since),
        **cells,
        "cluster": "-" if log.plan.partition.names else cells["cluster"],
        # Others may have reported a later round than that of the last row.
        "round": str(seen.round or "-"),
        "score": log.headline.format(seen.score if is_usable else None) + mark,
        "balanced": cells["balanced"] if is_usable else "-",
        "path": "-" if seen.presence in GONE else seen.path or "-",
        "wrong": log.wrong(index),
    }


def shows_score(log: FederationLog, index: int) -> bool:
    """Tell whether the score of a peer's last round is worth showing beside that round. With a
    blend it is the bare network's between renewals, and the verdict has the usable model's."""
    plan = log.plan
    if (row := log.last(index)) is not None and row.by_app:
        return True
    return not plan.blends or (
        not plan.has_verdict and plan.periods.ends(log.sighting(index).round)
    )


def event_line(log: FederationLog, event: Event) -> str:
    """Return an event with its time."""
    return f"{clock_time(event.time)}  {peer_title(log.plan, event.peer)} {event.text}"


def titles(log: FederationLog) -> dict[str, str]:
    """Return the headings of `health_cells`, where they differ from its keys."""
    peer = "device" if log.plan.devices else "site" if log.plan.has_names else "peer"
    told = (own.verdict.positive for own in log.verdicts())
    positive = next(told, None) or positive_of(log.plan)
    return {"peer": peer, "score": log.headline.for_class(positive).title, **_TITLES}


def gain_lines(log: FederationLog) -> list[str]:
    """Return the federation's verdict and the counts of the peers', or when the first are due."""
    plan, summed = log.plan, [verdict_text.summed_line(log.overall)] if log.overall else []
    of_app = app_text.row_lines(map(log.last, log.members))
    if verdicts := log.verdicts():
        return [*of_app, *(summed or verdict_text.overall_lines(verdicts, log.headline, log.plan))]
    if of_app:
        return of_app
    if not plan.has_verdict:
        return []
    due = []
    # There are models after round T, though only the node may know of their verdicts.
    last = plan.rounds if plan.hides_scores or log.trouble else plan.last
    has_ended_alone = any(log.sighting(index).failure is Ending.ALONE for index in log.members)
    is_first_due = log.round < last and not summed and not has_ended_alone
    # Only its device knows whether an app can have a verdict.
    if is_first_due and plan.model != FLOWER:
        due = [f"The first usable models come after round {plan.periods.end_of(log.round + 1)}"]
        due[0] += ", with their verdicts" * (not plan.hides_scores)
        if not log.round and plan.generation == 1 and plan.table.labels:
            due.append("While a device waits for the others, it learns from its own rows")
        due += ["Until then, each device uses its model from before the change"] * (
            plan.generation > 1
        )
    if not plan.hides_scores:
        return due
    private = "Each site's own scores and verdict stay on its device"
    private += ". With noise, there is no verdict over all sites either" * plan.has_noise
    return [*summed, *due, private]


def method_line(log: FederationLog) -> str:
    """Return a sentence that says what the plan's method does."""
    name = log.plan.method
    return f"The method {name} {SUMMED if log.plan.by_sums else METHODS.get(name, OTHER_METHOD)}."


def past_member_lines(log: FederationLog) -> list[str]:
    """Return what a past member can do, or else what the others' models hold of such ones."""
    plan = log.plan
    if log.partial and log.peers and all(log.presence(i) in PAST_MEMBER for i in log.peers):
        return [
            "This device is no longer a member, and any model of it stays usable. To join again, "
            "start it with a new ticket and the same --state."
        ]
    # A restored node knows no round of one that has joined since the backup.
    contributors = {index for fit in log.fits() for index in fit.members}
    past = [
        index
        for index in log.peers
        if log.presence(index) in PAST_MEMBER
        and (log.sighting(index).round or index in contributors)
    ]
    if not past or log.partial or plan.traits.is_alone:
        return []
    who = f"the past member{'s' * (len(past) > 1)} {peer_names(plan, past)}"
    said = f"The models still hold what they learned from {who}"
    newest = next(iter(log.fits()), None)
    if newest is not None and not any(index in newest.members for index in past):
        return [] if plan.epsilon else [f"The networks keep what they learned from {who}."]
    if plan.epsilon:
        return [f"{said}: with epsilon, the models from sums are not fitted again."]
    if plan.has_sums and len(log.members) < LEAST_MEMBERS:
        return [f"{said}: a new fit from sums needs {LEAST_MEMBERS} members."]
    refit = " The models from sums drop those rows at the next fit." * plan.has_sums
    return [f"The networks keep what they learned from {who}.{refit}"]


def group_lines(log: FederationLog) -> list[str]:
    """Return the groups of the bags, or of the newest fit. Of a fit, a device's own record also
    says whom it is like."""
    if (formed := log.bag_groups()) is not None:
        return formed.lines(log.plan)
    if (found := log.groups()) is None:
        return []
    if not log.partial or len(log.peers) != 1:
        return group_text.lines(log.plan, found)
    of_all = group_text.lines(log.plan, replace(found, places={}))
    return of_all + group_text.site_lines(log.plan, found, log.peers[0])


def chance_lines(log: FederationLog) -> list[str]:
    """Return the caution that must stand beside partners, if any peer has chosen among others."""
    plan = log.plan
    if plan.by_sums or not partners_may_be_chance(plan):
        return []
    everybody = (plan.n or len(plan.devices) or plan.places) if log.partial else len(log.members)
    counts = (len(log.partners_of(index) or ()) for index in log.members)
    return [group_text.MAY_BE_CHANCE] if any(0 < count < everybody - 1 for count in counts) else []


def partner_lines(log: FederationLog) -> list[str]:
    """Return who learns with whom. Peers that all learn with each other share a line."""
    if log.plan.epsilon:  # the rounds have no partners then
        return [f"The plan allows one fit from sums, with epsilon {log.plan.epsilon:g}"]
    # Single bags are noisy, and would seem to contradict the groups that are made of them.
    if _rests(log) or (log.plan.groups_by_gain and log.bag_groups()):
        return []
    groups: dict[frozenset[int], list[int]] = {}

    def learns(index: int) -> bool:
        seen = log.sighting(index)
        # A device's own record names its partners, but does not know how they are.
        return seen.takes_part or seen.presence is Presence.WAITED

    for index in log.members:
        if learns(index) and (partners := log.partners_of(index)) is not None:
            circle = frozenset(filter(learns, (index, *partners)))
            groups.setdefault(circle, []).append(index)
    found = log.groups()
    if found and found.grouping.answer == "alike" and len(groups) > 1 and chance_lines(log):
        return [group_text.ONLY_CHANCE]
    plan, lines = log.plan, []
    without_partners = (
        "from the others by the common models, not by their networks" if log.fits() else "alone"
    )
    if plan.groups_by_gain and not log.fits():
        without_partners = "in no group"
    together = "average their networks" if found and found.grouping.groups else "learn together"
    for circle, members in groups.items():
        if len(members) == len(circle) > 1:
            lines.append(f"{peer_names(plan, members)} {together}")
            continue
        for index in members:
            others = peer_names(plan, sorted(circle - {index}))
            company = f"with {others}" if others else without_partners
            lines.append(f"{peer_names(plan, [index])} learns {company}")
    return lines
