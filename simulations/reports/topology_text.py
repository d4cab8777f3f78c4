"""Puts into words what a scenario's figures measure, for the terminal and for notebooks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from peer.metrics.headline import headline_in
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.plan.catalog import FLOWER
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.engine.common_samples import has_own_tests
from simulations.scenarios.applied_mixing import (
    AppliedMixing,
    Shares,
    are_equal,
    percent,
    warn_of_planned_bias,
)
from simulations.scenarios.spec.mixing import has_weights
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.spec.script import AddEdge, RemoveEdge
from simulations.scenarios.spec.topology import has_one_way_edges
from simulations.scenarios.spectral_gap import MOST_PEERS, draws_graph
from simulations.scenarios.virtual.serial_learning import COMMON_PEERS

DISTANCE = "the root mean square distance of the peers' last parameters from their mean"
NO_COMMON_TEST = "not measured, because these peers cannot be tested on common samples"
NO_GAP = f"not computed for more than {MOST_PEERS:,} peers"
SHARES = "what a peer's first model counts in the mean of the last ones, by the applied weights"
NO_SHARES = "not known, because some update was no weighted mean among peers"


def significant(value: float | None) -> str:
    """Return a distance or a gap with three significant digits, and a dash for None."""
    return "-" if value is None else f"{value:.3g}"


def own_test(plan: Plan) -> str:
    """Say what a peer's usual score is measured on."""
    if plan.partition.skews_classes and plan.partition.kind != "sites" and plan.model != FLOWER:
        return "its own test set, which has the peer's own class shares"
    return "its own test set"


def common_test(plan: Plan) -> str:
    """Say what the common score is measured on."""
    partition = plan.partition
    if plan.model == FLOWER:
        whose = "all peers" if plan.n <= COMMON_PEERS else f"up to {COMMON_PEERS} drawn peers"
        if partition.clusters > 1:
            return f"the evaluation data of {whose} of its cluster"
        return f"the evaluation data of {whose}, which is fair only if they label alike"
    if partition.kind in ("sites", "natural"):
        whose = "sites" if partition.kind == "sites" else "groups"
        return f"one test set drawn from all {whose}, which is fair only if they label alike"
    text = "one test set for all peers"
    if partition.clusters > 1:
        how = "rotation" if partition.kind == "rotation" else "labels"
        text = f"one test set for each cluster, with that cluster's {how}"
    return text + (", without skew" if has_own_tests(plan) else "; here that is also its own")


def gap_basis(scenario: Scenario) -> str:
    """Say which weights the spectral gap is of."""
    text = "Metropolis weights"
    if scenario.is_weighted:
        text = "the edges' weights"
    elif any(map(has_one_way_edges, scenario.graphs)):  # Metropolis's are symmetric
        text = "weights by the numbers of incoming arrows"
    if scenario.is_weighted and not all(has_weights(own) for own in scenario.graphs if own.edges):
        text += " where they have any"
    if scenario.plan.method != "dpsgd":
        text = "the weights that dpsgd would use"
    if draws_graph(scenario):
        text += f" on the graph of degree about {scenario.plan.matching.k} that dpsgd draws"
    if scenario.rewires or len(scenario.graphs) > 1:
        text += ", per round of the changing graph"
    if any(isinstance(own, AddEdge | RemoveEdge) and not own.round for own in scenario.script):
        text += ", without the events at a second"
    return text


def gap_line(scenario: Scenario, gap: float | None) -> str:
    """Return a line about a scenario's spectral gap."""
    text = NO_GAP if gap is None else f"{significant(gap)}, with {gap_basis(scenario)}"
    return f"Spectral gap: {text}"


def share_range(of_runs: Sequence[Shares | None]) -> str:
    """Return the least and the largest of some runs' shares in percent, "equal", or a dash."""
    known = [shares for shares in of_runs if shares is not None]
    if len(known) < len(of_runs):
        return "-"
    if all(map(are_equal, known)):
        return "equal"
    least, largest = min(own.min() for own in known), max(own.max() for own in known)
    return f"{percent(least)} to {percent(largest)} %"


def beyond_shares(plan: Plan, metrics: Sequence[MetricRow]) -> list[str]:
    """Name what has moved the models of a run beside training and the mixing matrices."""
    has_moved = {
        "outer momentum": bool(plan.outer_momentum),
        "the age of stale models": not plan.lockstep,
        "models taken to catch up": any("caught_up_with" in row.notes for row in metrics),
    }
    return [name for name, holds in has_moved.items() if holds]


def shares_meaning(left_out: Sequence[str]) -> str:
    """Say what shares are, and what is `left_out` of them."""
    return SHARES + (f", without {' or '.join(left_out)}" if left_out else "")


def shares_line(scenario: Scenario, run: Path) -> str:
    """Return a line about the shares in a run directory. Warns if an own method has a bias."""
    plan = scenario.plan
    mixing = AppliedMixing(plan, read_topology(run))
    if mixing.shares is None:
        warn_of_planned_bias(scenario, read_metrics(run))
        return f"Shares of the consensus: {NO_SHARES}"
    mixing.warn_of_bias()
    meaning = shares_meaning(beyond_shares(plan, read_metrics(run)))
    return f"Shares of the consensus: {share_range([mixing.shares])}, {meaning}"


def measure_lines(scenario: Scenario, summary: Mapping[str, Any], run: Path) -> list[str]:
    """Return the lines below the table of a scenario's run, whose directory is `run`."""
    headline, plan = headline_in(summary), scenario.plan
    lines = [f"The table tests each peer on {own_test(plan)}."]
    if summary["common_mean"] is None:
        lines.append(f"Common test: {NO_COMMON_TEST}")
    elif has_own_tests(plan) or plan.model == FLOWER:
        mean, worst = (
            headline.text(summary["common_mean"]),
            headline.format(summary["common_worst"]),
        )
        lines.append(f"Common test: {mean}, worst {worst}, on {common_test(plan)}")
    return [
        *lines,
        f"Consensus distance: {significant(summary['consensus_distance'])}, {DISTANCE}",
        gap_line(scenario, summary["spectral_gap"]),
        shares_line(scenario, run),
    ]
