"""A federation in words, for terminals and the page: health, gain, and who learns with whom.

Names are users' text: callers show all of it as text.
"""

from __future__ import annotations

from collections import Counter

from peer.metrics import verdict_text
from peer.metrics.formatting import (
    clock_time,
    duration,
    peer_names,
    peer_title,
    round_of,
    site_name,
)
from peer.metrics.headline import positive_of, row_cells
from peer.observing.federation_log import Event, FederationLog
from peer.observing.presence import GONE, Presence

MOST_PROBLEMS = 8
"""Peers whose problems are told one by one."""
OPTIONAL = ("cluster", "balanced", "bag", "precision", "recall", "sent", "received", "path")
"""The keys of `health_cells` that a table leaves out where no peer has a value."""


def state_line(log: FederationLog) -> str:
    """Return how many peers are in which state, and how far they are."""
    plan, counts = log.plan, Counter(map(log.presence, log.peers))
    states = ", ".join(f"{counts[state]} {state}" for state in Presence if counts[state])
    if log.is_over:
        return f"finished after {log.round} rounds; {states}"
    if not log.round:
        here = counts[Presence.ALIVE] + counts[Presence.JOINING]
        is_short = here < plan.quorum and not log.partial and not log.trouble
        when = f"learning begins with {plan.quorum} present" if is_short else "before round 1"
        return f"{states or 'no device yet'}; {when}"
    pace = f", one every {duration(plan.pace)}" if plan.pace else ""
    return f"{states}; round {round_of(plan, log.round)}{pace}"


def problems(log: FederationLog) -> list[str]:
    """Return a line for each thing that is wrong, deaths first."""
    wrong = {index: why for index in log.peers if (why := log.wrong(index))}
    missing = [index for index, why in wrong.items() if why == Presence.WAITED]
    others = sorted(wrong.keys() - missing, key=lambda i: (log.presence(i) is not Presence.DEAD, i))
    lines = [log.trouble] if log.trouble and not log.is_over else []
    lines += [f"{peer_title(log.plan, i)}: {wrong[i]}" for i in others[:MOST_PROBLEMS]]
    if len(others) > MOST_PROBLEMS:
        lines.append(f"and {len(others) - MOST_PROBLEMS} more")
    if missing:
        lines.append(f"{peer_names(log.plan, missing)}: {Presence.WAITED}")
    return lines


def health_cells(log: FederationLog, index: int) -> dict[str, str]:
    """Return a peer's line of a table; a dash where there is nothing."""
    seen, cells = log.sighting(index), row_cells(log.plan, log.last(index))
    return {
        "peer": site_name(log.plan, index),
        "state": str(seen.presence),
        "since": "-" if seen.since is None else clock_time(seen.since),
        **cells,
        "cluster": "-" if log.plan.partition.names else cells["cluster"],
        # Others may have reported a later round than that of the last row.
        "round": str(seen.round or "-"),
        "score": log.headline.format(seen.score),
        "path": "-" if seen.presence in GONE else seen.path or "-",
        "wrong": log.wrong(index),
    }


def event_line(log: FederationLog, event: Event) -> str:
    """Return an event with its time."""
    return f"{clock_time(event.time)}  {peer_title(log.plan, event.peer)} {event.text}"


def titles(log: FederationLog) -> dict[str, str]:
    """Return the headings of the columns `peer` and `score`."""
    peer = "device" if log.plan.devices else "site" if log.plan.has_names else "peer"
    told = (own.verdict.positive for own in log.verdicts())
    positive = next(told, None) or positive_of(log.plan)
    return {"peer": peer, "score": log.headline.for_class(positive).title}


def gain_lines(log: FederationLog) -> list[str]:
    """Return the federation's verdict and the counts of the peers', or when the first are due."""
    plan, summed = log.plan, [verdict_text.summed_line(log.overall)] if log.overall else []
    if verdicts := log.verdicts():
        return summed or verdict_text.overall_lines(plan, verdicts)
    if plan.hides_scores and plan.has_verdict:
        return [*summed, "Each site's own scores and verdict stay on its device"]
    if not plan.has_verdict or log.round >= plan.last:
        return []
    return [f"The first verdicts come after round {plan.periods.end_of(log.round + 1)}"]


def partner_lines(log: FederationLog) -> list[str]:
    """Return who learns with whom. Peers that all learn with each other share a line."""
    if log.plan.epsilon:  # the rounds have no partners then
        return [f"The sites learn together by one fit from sums, with epsilon {log.plan.epsilon:g}"]
    groups: dict[frozenset[int], list[int]] = {}
    for index in log.members:
        if log.presence(index) not in GONE and (partners := log.partners_of(index)) is not None:
            circle = frozenset(j for j in (index, *partners) if log.presence(j) not in GONE)
            groups.setdefault(circle, []).append(index)
    plan, lines = log.plan, []
    for circle, members in groups.items():
        if len(members) == len(circle) > 1:
            lines.append(f"{peer_names(plan, members)} learn together")
            continue
        for index in members:
            others = peer_names(plan, sorted(circle - {index}))
            company = f"with {others}" if others else "alone"
            lines.append(f"{peer_names(plan, [index])} learns {company}")
    return lines
