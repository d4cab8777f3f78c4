"""What the summary of a run says."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from peer.base.files.formats import RUN
from peer.base.recipe import TRAINING, Chosen, most_common
from peer.metrics.app_text import app_summary
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow, TopologyRow, clusters_found, is_untrained
from peer.metrics.verdict_figures import count_verdicts, verdict_in
from peer.plan import Plan
from peer.plan.catalog import model_of
from peer.plan.periods import OPEN
from peer.storage.run_directory import SUMMARY, panmesh_version, write_json
from peer.storage.runs.rows import read_metrics, read_topology


class RunTally:
    """The figures of a run, row by row: it keeps each peer's last row, not all rows.

    Each (peer, round) must be added once.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._last: dict[int, MetricRow] = {}
        self._judged: dict[int, MetricRow] = {}
        self._judged_choices: dict[int, TopologyRow] = {}
        self._bags: dict[int, tuple[int, frozenset[int]]] = {}
        self._late = self._missing = 0
        self._diverged: Counter[int] = Counter()
        self._untrained: dict[int, bool] = {}

    def add(self, row: MetricRow) -> None:
        """Count a row of metrics."""
        if row.index not in self._last or row.t >= self._last[row.index].t:
            self._last[row.index] = row
        if row.verdict is not None and row.t >= self._judged.get(row.index, row).t:
            self._judged[row.index] = row
        self._late += row.late
        self._missing += row.missing
        self._diverged[row.index] += row.diverged
        if row.notes.get("took_part", True):
            untrained = is_untrained([(row.diverged, row.notes)])
            self._untrained[row.index] = untrained and self._untrained.get(row.index, True)

    def add_topology(self, row: TopologyRow) -> None:
        """Take in a row of topology, after the metrics of its round."""
        if row.index in self._judged and self._judged[row.index].t == row.t:
            self._judged_choices[row.index] = row
        if row.index not in self._bags or row.t >= self._bags[row.index][0]:
            self._bags[row.index] = row.t, frozenset(row.bag)

    def summary(self, *, wall_s: float, extra: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Return the summary of a run: what was run, and its figures of merit at the last round.

        Figures are means over the peers with rows, each at its own last round (`finished` counts
        those that reached the plan's last); null where no peer has the figure. `bytes_sent` and
        `bytes_received` are payload (models and evidence), `wire_sent` and `wire_received`
        everything; all in bytes, summed over peers, attackers too; all other figures are of honest
        peers. `epsilon_most` is the largest that any has spent, null without privacy. Training
        diverged in `diverged_rounds` rounds of `diverged_peers` peers, which `diverged_at` names;
        `untrained_peers` counts those with no successful training. `extra` is added as it is.
        `score_mean` and
        `score_worst` are of the headline `metric`, which is better in its `direction`. So is
        `score_over_samples`, in which every test sample counts alike: see `Headline.over_samples`.
        """
        plan, headline = self._plan, headline_of(self._plan)
        last = [self._last[index] for index in sorted(self._last)]
        honest = [row for row in last if not row.attacker]
        accuracies = _present(row.accuracy for row in honest)
        scores = [headline.of(row) for row in honest]
        test_sizes = [row.scored_samples for row in honest]
        loss = _mean(_present(row.loss for row in honest))
        judged = (self._judged.get(row.index, row) for row in honest)
        verdicts = [verdict_in(plan, row, self._judged_choices.get(row.index)) for row in judged]
        common = most_common(filter(None, (Chosen.in_json(row.notes) for row in honest)))
        diverged_at = [plan.name_of(index) for index in sorted(+self._diverged)]
        return {
            "method": plan.method,
            "dataset": plan.data,
            "partition": plan.partition.label,
            "n": plan.n or len(last),
            "seed": plan.seed,
            "rounds": plan.rounds if plan.until == OPEN else plan.last,
            "options": plan.options,
            "accuracy_mean": _mean(accuracies),
            "accuracy_worst": min(accuracies, default=None),
            **headline.summary(scores),
            "score_over_samples": headline.over_samples(scores, test_sizes),
            "precision": _mean(_present(row.precision for row in honest)),
            "recall": _mean(_present(row.recall for row in honest)),
            "clusters_found": self._clusters_found(),
            "bytes_sent": sum(row.payload_sent for row in last),
            "bytes_received": sum(row.payload_received for row in last),
            "wire_sent": sum(row.wire_sent for row in last),
            "wire_received": sum(row.wire_received for row in last),
            "loss_mean": loss,
            "perplexity": perplexity(plan, loss),
            **_own_metrics(honest),
            **app_summary(honest),
            **count_verdicts(told.verdict for told in verdicts if told),
            "epsilon_most": max(_present(row.epsilon for row in honest), default=None),
            "peers": len(last),
            "finished": sum(row.t >= plan.last for row in last),
            "late": self._late,
            "missing": self._missing,
            "diverged_rounds": self._diverged.total(),
            "diverged_peers": sum(count > 0 for count in self._diverged.values()),
            **({"diverged_at": diverged_at} if diverged_at else {}),
            "untrained_peers": sum(self._untrained.values()),
            **({TRAINING: common[0].to_json()} if common else {}),
            "wall_s": round(wall_s, 3),
            "version": panmesh_version(),
            **RUN.fields,
            **(extra or {}),
        }

    def _clusters_found(self) -> int | None:
        """Return the number of clusters: of mutual bags, or of models where rows name no bags."""
        bags = {index: bag for index, (_, bag) in self._bags.items()}
        if len(bags) > 1 and any(bags.values()):
            return clusters_found(bags)
        listed = any(row.bag_size for row in self._last.values())
        names = [row.notes.get("node", row.notes.get("model")) for row in self._last.values()]
        return len(set(names)) if listed and None not in names else None


def summarise(
    plan: Plan,
    rows: Iterable[MetricRow],
    topology: Iterable[TopologyRow],
    *,
    wall_s: float,
    extra: Mapping[str, Any] | None = None,
) -> dict[str, Any]:
    """Return the summary of the rows of a run, see `RunTally.summary`."""
    tally = RunTally(plan)
    for row in rows:
        tally.add(row)
    for choice in topology:
        tally.add_topology(choice)
    return tally.summary(wall_s=wall_s, extra=extra)


def _own_metrics(rows: Sequence[MetricRow]) -> dict[str, dict[str, float | None]]:
    """Return the means of metrics of one's own; no entry where there are none."""
    names = dict.fromkeys(name for row in rows for name in row.metrics)
    means = {n: _mean(_present(row.metrics.get(n) for row in rows)) for n in names}
    return {"metrics": means} if means else {}


def perplexity(plan: Plan, loss: float | None) -> float | None:
    """Return exp(loss), where the plan's model is one of text: else it means nothing.

    [choice] Of several peers, exp of their mean loss: that of all their test words together, where
    they are equally many.
    """
    return None if loss is None or not model_of(plan.model).text else math.exp(min(loss, 700.0))


def write_summary(
    run: Path, plan: Plan, *, wall_s: float, extra: Mapping[str, Any] | None = None
) -> dict[str, Any]:
    """Write summary.json of a run directory from its rows, and return it."""
    summary = summarise(plan, read_metrics(run), read_topology(run), wall_s=wall_s, extra=extra)
    write_json(run / SUMMARY, summary)
    return summary


def _present(values: Iterable[float | None]) -> list[float]:
    return [value for value in values if value is not None and math.isfinite(value)]


def _mean(values: Sequence[float]) -> float | None:
    return sum(values) / len(values) if values else None
