"""What a run has come to, for the first sentence of its pages: scores, a baseline, and groups."""

from __future__ import annotations

from peer.metrics import app_text
from peer.metrics.bag_groups import LastBag, groups_of_bags
from peer.metrics.found_groups import has_planted_groups
from peer.metrics.result_text import RunResult
from peer.metrics.verdict_figures import count_verdicts
from peer.observing.federation_log import FederationLog


def result_of(log: FederationLog) -> RunResult:
    """Return the result so far, or at the end. It leaves out attackers."""
    peers = log.peers if log.partial else log.members
    rows = [row for row in map(log.last, peers) if row is not None]
    attackers = {row.index for row in rows if row.attacker}
    score, alone = _scores(log, [index for index in peers if index not in attackers])
    who = "the peers"
    if log.partial:
        who = "this peer" if len(peers) == 1 else "these peers"
    return RunResult(
        log.headline,
        score,
        alone=None if log.plan.traits.is_alone else alone,
        groups=0 if log.partial else _count_groups(log),
        who=who,
        setting="training alone" if log.plan.traits.is_alone else "",
        is_finished=log.is_over,
        is_optimistic=any(app_text.mark(row.by_app) for row in rows),
    )


def _scores(log: FederationLog, peers: list[int]) -> tuple[float | None, float | None]:
    """Return the mean score of the usable models, and that alone where it is known."""
    counts = count_verdicts(told.verdict for told in log.verdicts()).get("verdicts", {})
    if counts.get("federated_mean") is not None:
        return counts["federated_mean"], counts["alone_mean"]
    plan = log.plan
    newest = log.headline.mean(log.sighting(index).score for index in peers)
    if newest is not None and (log.is_over or not plan.blends):
        return newest, log.alone.get(log.round)
    # Not every round is scored, and between two blends a score is of a network that nobody uses.
    for t in reversed(log.rounds):
        if (plan.periods.ends(t) or not plan.blends) and (scores := log.values(t, "score")):
            return log.headline.mean(map(scores.get, peers)), log.alone.get(t)
    return None, None


def _count_groups(log: FederationLog) -> int:
    """Return how many groups the peers have found. Bags form patterns by chance, too, so they count
    only if a test has shown that they pay, or if they are the clusters that a simulation made."""
    plan = log.plan
    if (tested := log.groups()) is not None:
        return len(tested.grouping.groups)
    if plan.groups_by_gain and (formed := log.bag_groups()) is not None:
        return sum(len(group) > 1 for group in formed.groups)
    if not has_planted_groups(plan):
        return 0
    bags = []
    clusters: dict[int | None, list[int]] = {}
    for index in log.members:
        clusters.setdefault(plan.cluster_of(index), []).append(index)
        bags.append(LastBag(index, log.sighting(index).round, log.partners_of(index) or ()))
    formed = groups_of_bags(plan, bags)
    if formed is None or {*formed.groups} != {*map(tuple, clusters.values())}:
        return 0
    return sum(len(group) > 1 for group in formed.groups)
