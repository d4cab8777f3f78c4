"""Who learned with whom, once a run has settled: in the last half of its rounds."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from peer.metrics import group_text
from peer.metrics.formatting import site_name
from peer.metrics.found_groups import FoundGroups, has_planted_groups
from peer.metrics.headline import headline_of
from peer.plan import Plan
from peer.storage.run_directory import read_plan
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.reports.devices import is_open
from simulations.running.study import final_scores

LISTED = 6
"""Partners of a site that a table names."""
_WIDTH = 60


@dataclass(frozen=True)
class PartnerTable:
    """A run's partners as plain text; a line has a site, its score and its `named_partners`."""

    title: str
    metric: str
    relation: str
    lines: Sequence[tuple[str, str, Sequence[tuple[str, str]]]]
    caution: str = ""
    """What a reader must know first. A table with a caution is folded."""


def partners(run: Path) -> dict[int, list[tuple[int, float]]]:
    """Return for every peer of a run directory its (partner, share), the most frequent first.

    The share, in (0, 1], is that of the last half of the rounds run so far (3 of 5) in which the
    peer averaged with the partner's model; with a central method, in which both had one model.
    Where peers come and go, or drop old rows, it is the last half of each peer's own rows.
    Raises UserError when the directory holds no run.
    """
    plan = read_plan(run)
    choices = list(_choices(run, plan))
    last = max((t for t, _, _ in choices), default=0)
    taken: dict[int, dict[int, Sequence[int]]] = {index: {} for index in range(plan.n)}
    for t, index, others in choices:
        taken.setdefault(index, {})[t] = others
    found = {}
    for index, own in sorted(taken.items()):
        rounds = sorted(own) if is_open(plan) else range(1, last + 1)
        settled = rounds[len(rounds) // 2 :]
        counts = Counter(j for t in settled for j in set(own.get(t, ())) - {index})
        ranked = sorted(counts.items(), key=lambda pair: (-pair[1], pair[0]))
        found[index] = [(j, count / len(settled)) for j, count in ranked]
    return found


def _choices(run: Path, plan: Plan) -> Iterator[tuple[int, int, Sequence[int]]]:
    """Yield round, peer, and those it learned with then."""
    if not plan.traits.is_central:
        yield from ((row.t, row.index, row.neighbours) for row in read_topology(run))
        return
    # Large central runs list no bags, but every row names its model.
    sharing: dict[tuple[int, int | None], list[int]] = {}
    for row in read_metrics(run):
        model = row.notes.get("node", row.notes.get("model"))
        sharing.setdefault((row.t, model), []).append(row.index)
    for (t, model), members in sharing.items():
        yield from ((t, index, () if model is None else members) for index in members)


def named_partners(plan: Plan, found: Sequence[tuple[int, float]]) -> list[tuple[str, str]]:
    """Return one peer's `partners` as (name, share) texts: `LISTED`, and a count of the rest."""
    if not found:
        return [("nobody", "")]
    shares = [f"{100 * share:.0f} %" for _, share in found[:LISTED]]
    if len(found) == plan.n - 1 > LISTED and found[0][1] == found[-1][1]:
        return [("all other sites", shares[0])]
    named = [*zip((site_name(plan, j, _WIDTH) for j, _ in found[:LISTED]), shares, strict=True)]
    return named + [(f"and {len(found) - LISTED} more", "")] * (len(found) > LISTED)


def has_partners(plan: Plan) -> bool:
    """Return whether a report has the table: the peers are sites, and exchange their models."""
    sites = plan.partition.kind == "sites" or bool(plan.partition.names)
    return sites and not (plan.traits.is_alone or plan.by_sums)


def partner_table(run: Path, title: str, groups: FoundGroups | None = None) -> PartnerTable:
    """Return the table of a run directory, which has no lines if the test for `groups` has found
    the sites alike. Raises UserError when the directory holds no run."""
    if groups is not None and groups.grouping.answer == "alike":
        return PartnerTable(title, "", "", [], group_text.ONLY_CHANCE)
    plan = read_plan(run)
    headline = headline_of(plan)
    scores = final_scores(run, headline)
    lines = [
        (site_name(plan, i, _WIDTH), headline.number(scores.get(i)), named_partners(plan, found))
        for i, found in partners(run).items()
    ]
    relation = "shared a model with" if plan.traits.is_central else "averaged with"
    caution = "" if has_planted_groups(plan) else group_text.MAY_BE_CHANCE
    return PartnerTable(f"{title}, seed {plan.seed}", headline.heading, relation, lines, caution)
