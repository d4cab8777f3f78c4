"""All figures of a run, or of many runs, and the text beside each."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from safetensors.numpy import load_file

from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.storage.run_directory import COMPARISON, MODELS, read_json
from peer.storage.runs.summary import perplexity
from peer.text.figures import Figure
from simulations.reports.collection import Collection
from simulations.reports.curves import Values
from simulations.reports.figures.bags import evolution_figure, matching_figure, topology_figure
from simulations.reports.figures.cfl_splits import attempts_of, clustering_figure
from simulations.reports.figures.single_run import (
    accuracy_figure,
    cost_figure,
    heatmap_figure,
    perplexity_figure,
    similarity_figure,
)
from simulations.reports.figures.studies import (
    averaging_figure,
    bags_figure,
    learning_figure,
    shown_groups,
    study_figure,
)
from simulations.reports.figures.timelines import moments, scenario_figure
from simulations.reports.purity_theory import stage_one
from simulations.scenarios.spec.scenario import SCENARIO, load

DRAWN = 400
"""Peers of a run up to which pictures show all; of more they show so many, evenly by cluster."""
MAX_BYTES = 1 << 29
"""Final models of more bytes in all are not compared."""
REFERENCES = ("local", "random")
"""Methods whose mean is drawn beside the run's own, where its comparison has them."""


@dataclass(frozen=True)
class Drawn:
    """A picture that is not written yet."""

    name: str
    heading: str
    caption: str
    figure: Figure


def pictures_of_run(
    run: Path, plan: Plan, rows: Sequence[MetricRow], topology: Sequence[TopologyRow]
) -> Iterator[Drawn]:
    """Yield what there is to see of the run in a directory, whose plan and rows are given."""
    everyone = topology
    rows, topology = shown(plan, rows, topology)
    some = f" Shown are {DRAWN} of the {plan.n} peers." * (plan.n > DRAWN)
    scenario = load(run / SCENARIO) if (run / SCENARIO).exists() else None
    references = {
        method: [(float(t), float(mean)) for t, mean in summary["curve"] if mean is not None]
        for method, summary in read_json(run / COMPARISON).items()
        if method in REFERENCES and method != plan.method
    }
    coloured = ", in the colour of its true cluster" if plan.knows_clusters else ""
    framed = " Peers are ordered by true cluster, which the frames show." * plan.knows_clusters
    honest = [row for row in rows if not row.attacker]
    headline = headline_of(plan)
    judged = [row for row in honest if headline.of(row) is not None]
    has_gaps = len(rows) < len({row.index for row in rows}) * len({row.t for row in rows})
    if scenario is not None:
        yield Drawn(
            "scenario", "The scenario",
            "Who reaches whom, and what was to happen when.", scenario_figure(scenario),
        )  # fmt: skip
    if judged:
        yield Drawn(
            "accuracy" if headline.is_accuracy else "score", f"{headline.capitalised} over rounds",
            f"Each thin line is a peer on its own test set{coloured}; the thick one is the mean."
            + " An absent peer has a gap, and counts in the mean with its last score." * has_gaps
            + " Only a round that ends with a usable model shows its score; the others show the "
            "network in training." * plan.blends + some,
            accuracy_figure(plan, honest, references, scenario),
        )  # fmt: skip
    if perplexity(plan, 0.0) is not None:
        yield Drawn(
            "perplexity", "Perplexity over rounds",
            "Thin: each peer on its own test words; thick: of all their words together.",
            perplexity_figure(plan, honest, scenario),
        )  # fmt: skip
    if judged and any(row.payload_received for row in judged):
        events = [] if scenario is None else moments(scenario, rows)
        happened = [(str(getattr(event, "do", "")), second) for event, second in events]
        yield Drawn(
            "cost", f"What {headline.title} costs",
            "The mean over peers, and the band from the worst to the best, against what a peer has "
            "received in models and evidence, and against time where rounds took time of their "
            "own.", cost_figure(plan, honest, happened),
        )  # fmt: skip
    if any(row.precision is not None for row in rows):
        everybody = scenario is None or scenario.is_unhindered
        yield Drawn(
            "matching", "How true the bags are",
            "Precision: the share of a bag that is of the own cluster; recall: the share of the "
            "own cluster that is in the bag; right: the share of peers whose neighbours are all of "
            "their cluster. The dashed line: what the theory expects of stage 1 if peers of the "
            "own cluster are always the more similar.",
            matching_figure(plan, honest, everyone, stage_one(plan) if everybody else None),
        )  # fmt: skip
    if not plan.by_sums and any(row.neighbours for row in topology):  # a sum has everybody
        yield Drawn(
            "heatmap", "Who averaged with whom",
            f"In how many rounds the peer of a row took the model of the peer of a column.{framed}"
            + some,
            heatmap_figure(plan, topology),
        )  # fmt: skip
    if (cosines := model_cosines(run)) is not None:
        yield Drawn(
            "similarity", "How alike the final models are",
            f"Cosines between the ways that the final models lie off their mean.{framed}",
            similarity_figure(plan, *cosines),
        )  # fmt: skip
    if any(row.bag for row in topology):
        lines = "A line: two peers have each other in their bags; an arrow: only one has the other."
        if plan.knows_clusters:
            lines = f"Colours are true clusters. {lines} Dark ones lead to strangers."
        lines += some
        yield Drawn("topology", "The final bags", lines, topology_figure(plan, topology))
        yield Drawn(
            "evolution", "The bags as they formed",
            f"Some rounds, closer together at the beginning. {lines}",
            evolution_figure(plan, rows, topology),
        )  # fmt: skip
    if attempts_of(rows):
        yield Drawn(
            "clustering", "How the clusters came apart",
            f"{headline.capitalised}{' by true cluster' * plan.knows_clusters}; the two norms of "
            "updates against their thresholds; the "
            "cosines of each node's best cut. Upright lines are splits.",
            clustering_figure(plan, rows),
        )  # fmt: skip


def shown(
    plan: Plan, rows: Sequence[MetricRow], topology: Sequence[TopologyRow]
) -> tuple[Sequence[MetricRow], Sequence[TopologyRow]]:
    """Return the rows that pictures show: of all peers, or of DRAWN, evenly by true cluster."""
    if plan.n <= DRAWN:
        return rows, topology
    indices = {*range(plan.n), *(row.index for row in rows)}
    peers = sorted(indices, key=lambda i: (plan.cluster_of(i), i))
    drawn = {peers[place * len(peers) // DRAWN] for place in range(DRAWN)}
    return (
        [row for row in rows if row.index in drawn],
        [_among(row, drawn) for row in topology if row.index in drawn],
    )


def _among(row: TopologyRow, drawn: Container[int]) -> TopologyRow:
    """Return a row whose lists name the peers drawn alone."""
    lists = {"neighbours": row.neighbours, "bag": row.bag}
    return row.model_copy(
        update={name: [j for j in peers if j in drawn] for name, peers in lists.items()}
    )


def model_cosines(run: Path) -> tuple[list[int], Values] | None:
    """Return the peers, and the cosines [m, m] of the ways w_i - mean(w) of their final models.

    None for fewer than two models, for too large ones, or if all are equal. [choice] Relative to
    the mean of all, not to w_0 like h: w_0 is not among the files of a run.
    """
    files = sorted((run / MODELS).glob("peer-*.safetensors"))
    if len(files) < 2 or sum(file.stat().st_size for file in files) > MAX_BYTES:
        return None
    models = [load_file(file) for file in files]
    # Personal heads may differ in their names and shapes.
    layouts = [{(k, v.shape) for k, v in own.items() if v.dtype.kind == "f"} for own in models]
    if not (names := sorted(name for name, _ in set.intersection(*layouts))):
        return None
    w = np.stack([np.concatenate([own[name].ravel() for name in names]) for own in models])
    ways = w.astype(np.float64) - w.mean(axis=0, dtype=np.float64)
    norms = np.linalg.norm(ways, axis=1)
    if not norms.all():
        return None
    ways /= norms[:, None]
    return [int(file.stem.removeprefix("peer-")) for file in files], ways @ ways.T


def _score_pictures(collection: Collection) -> Iterator[Drawn]:
    metric = collection.headline.capitalised
    yield Drawn(
        "learning", "What the methods learn",
        "The mean over peers and seeds, and a band of one standard deviation over seeds: against "
        "rounds, what a peer has received in models and evidence, and time where rounds took time "
        "of their own. A method that receives nothing is drawn there as a level line.",
        learning_figure(collection),
    )  # fmt: skip
    yield Drawn(
        "final", "How it ends",
        f"{metric} at the last round: the mean over seeds and one standard deviation.",
        study_figure(
            [group.line for group in collection.groups],
            f"{metric} at the end: {collection.name}",
        ),
    )  # fmt: skip


def pictures_of_collection(collection: Collection) -> Iterator[Drawn]:
    """Yield what there is to see of many runs."""
    runs = [run for group in shown_groups(collection) for run in group.runs]
    if any(group.line.score_mean is not None for group in collection.groups):
        yield from _score_pictures(collection)
    if any(row.precision is not None for run in runs for row in run.rows):
        yield Drawn(
            "bags", "How true the bags are",
            "Precision: the share of a bag that is of the own cluster; recall: the share of the "
            "own cluster that is in the bag. The grey dashed line: what the theory expects of "
            "stage 1 if peers of the own cluster are always the more similar.",
            bags_figure(collection),
        )  # fmt: skip
    if any(row.neighbours for run in runs if not run.plan.by_sums for row in run.topology):
        yield Drawn(
            "averaging", "Who averaged with whom",
            "Of the first seed of each method: in how many rounds the peer of a row took the model "
            f"of the peer of a column{', by true cluster' * runs[0].plan.knows_clusters}.",
            averaging_figure(collection),
        )  # fmt: skip
