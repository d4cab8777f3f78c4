"""One run of `simulate_topology`: a method with a seed on a graph."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from peer.metrics import app_text
from peer.metrics.headline import headline_in, scores_in
from peer.metrics.rows import MetricRow, TopologyRow
from simulations.scenarios.spec.scenario import Scenario


@dataclass(frozen=True)
class Trial:
    """A finished run on the graph named `graph`, whose `nodes` are listed by peer index."""

    graph: str
    nodes: Sequence[Hashable]
    scenario: Scenario
    metrics: Sequence[MetricRow]
    choices: Sequence[TopologyRow]
    summary: Mapping[str, Any]

    @property
    def method(self) -> str:
        """The method that it ran."""
        return self.scenario.plan.method

    @cached_property
    def common(self) -> list[MetricRow]:
        """The `metrics` with the scores on the common test set."""
        return [row.commonly_tested() for row in self.metrics]

    @property
    def _labels(self) -> dict[str, Any]:
        return {"graph": self.graph, "method": self.method, "seed": self.scenario.plan.seed}

    def rows(self) -> Iterator[dict[str, Any]]:
        """Yield its part of `TopologyResult.rows`."""
        neighbours = {(row.t, row.index): row.neighbours for row in self.choices}
        names = dict.fromkeys(name for row in self.metrics for name in row.metrics)
        for row in sorted(self.metrics, key=lambda row: (row.t, row.index)):
            common = row.on_common_test or {}
            yield self._labels | {
                "round": row.t,
                "node": self.nodes[row.index],
                "cluster": row.cluster,
                "accuracy": row.accuracy,
                "loss": row.loss,
                **{name: row.metrics.get(name) for name in names},
                "bag_precision": row.precision,
                "bag_recall": row.recall,
                "neighbours": tuple(self.nodes[j] for j in neighbours[row.t, row.index]),
                "virtual_s": row.time,
                "bytes_sent": row.payload_sent,
                "bytes_received": row.payload_received,
                **row.model_dump(include={"by_app"}),
                **{f"common_{name}": common.get(name) for name in ("accuracy", "loss", *names)},
                "consensus_distance": self.summary["consensus_distances"][row.t - 1],
                "spectral_gap": self.summary["spectral_gap"],
            }

    def line(self) -> dict[str, Any]:
        """Return its line of `TopologyResult.summary`."""
        plan = self.scenario.plan
        trained = sum(row.notes.get("took_part", True) for row in self.metrics)
        mean, worst = scores_in(self.summary)
        return self._labels | {
            "metric": headline_in(self.summary).name,
            "mean": mean,
            "worst": worst,
            "bag_precision": self.summary["precision"],
            "bag_recall": self.summary["recall"],
            "rounds_missed": plan.n * plan.rounds - trained,
            "virtual_s": self.summary["virtual_s"],
            "bytes_sent": self.summary["bytes_sent"],
            **app_text.app_summary(self.metrics),
            "common_mean": self.summary["common_mean"],
            "common_worst": self.summary["common_worst"],
            "consensus_distance": self.summary["consensus_distance"],
            "spectral_gap": self.summary["spectral_gap"],
        }


def by_setting(trials: Sequence[Trial]) -> dict[tuple[str, str], list[Trial]]:
    """Return the trials that differ in their seed alone, by graph and method."""
    settings: dict[tuple[str, str], list[Trial]] = {}
    for trial in trials:
        settings.setdefault((trial.graph, trial.method), []).append(trial)
    return settings
