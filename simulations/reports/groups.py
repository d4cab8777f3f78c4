"""The groups of a run, as its report and `groups.json` have them."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from peer.metrics.bag_groups import BagGroups, LastBag, groups_of_bags
from peer.metrics.found_groups import FoundGroups
from peer.metrics.verdict_figures import PeerVerdict, partners_in
from peer.observing.run_groups import groups_of_run
from peer.plan import Plan
from peer.storage.run_directory import HEALTH, read_plan
from peer.storage.runs.rows import final_rows, read_metrics, read_topology
from peer.views.web import groups


def groups_among(runs: Iterable[Path]) -> FoundGroups | None:
    """Return the groups of the first run directory that has any answer, or of peers' states."""
    states = []
    for run in runs:
        plan = read_plan(run)
        if plan.finds_groups and (run / HEALTH).exists():
            states.append(run)
        elif (found := groups_of_run(run, plan)) is not None:
            return found
    if not states:
        return None
    from peer.observing.directories import Directories

    return Directories(states).look().groups()


def bag_groups_of(run: Path, judged: Iterable[PeerVerdict] = ()) -> BagGroups | None:
    """Return which sites of a run directory learn together. As in status, a site's bag is that of
    its newest verdict, or else its last. `judged` has verdicts that the rows lack."""
    plan = read_plan(run)
    rows = read_metrics(run)
    last = {row.index: row for row in final_rows(rows)}
    last |= {row.index: row for row in final_rows(row for row in rows if row.verdict)}
    choices = {(choice.index, choice.t): choice for choice in read_topology(run)}
    bags = []
    for index, row in last.items():
        choice = choices.get((index, row.t))
        # Large central runs only count the members of a bag.
        if choice is not None and (choice.bag or not row.bag_size):
            has_left_nobody = plan.groups_by_gain and row.notes.get("stage") == "everybody"
            apart = () if has_left_nobody else None
            partners, differ = partners_in(plan, choice), row.notes.get("differ")
            bags.append(LastBag(index, row.t, partners, apart, differ=differ))
    verdicts = {index: row.verdict for index, row in last.items() if row.verdict}
    verdicts |= {told.index: told.verdict for told in judged}
    return groups_of_bags(plan, bags, verdicts)


def groups_section(plan: Plan, found: FoundGroups | BagGroups | None) -> str:
    """Return the HTML about the groups; nothing where the peers are no sites and seek none."""
    if isinstance(found, BagGroups):
        return groups.STYLE + groups.bag_section(plan, found)
    if found is None and not plan.finds_groups and plan.partition.kind != "sites":
        return ""
    return groups.STYLE + groups.section(plan, found)


def named_groups(plan: Plan, found: FoundGroups | None) -> dict[str, Any]:
    """Return `FoundGroups.to_json` with the sites' names. Every site is in exactly one list of
    `groups`, so that without groups there is one list of all."""
    by_group: dict[int | None, list[str]] = {}
    for index in range(plan.n):
        group = None if found is None else found.group_of(index)
        by_group.setdefault(group, []).append(plan.name_of(index))
    in_order = sorted(by_group, key=lambda group: (group is None, group))
    lists = {"groups": [by_group[group] for group in in_order]}
    if found is None:
        return {"answer": None} | lists
    return found.to_json() | lists | {"like_nobody": [*map(plan.name_of, found.like_nobody)]}
