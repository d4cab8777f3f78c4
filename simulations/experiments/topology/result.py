"""What `simulate_topology` returns."""

from __future__ import annotations

import base64
import textwrap
from collections.abc import Sequence
from functools import cached_property
from statistics import fmean, stdev
from typing import TYPE_CHECKING, Any

from peer.metrics import app_text
from peer.metrics.formatting import human_bytes
from peer.metrics.headline import Headline, headline_in
from peer.text.characters import harmless, harmless_line
from peer.text.markup import escape
from simulations.experiments.named_lines import describe
from simulations.experiments.topology.trial import Trial, by_setting
from simulations.reports import topology_text

if TYPE_CHECKING:
    from peer.text.figures import Figure

_TEXT_COLUMNS = 2
_OVER_SAMPLES = (
    "all samples: the same tests, in which each sample counts once instead of each peer."
)


class TopologyResult:
    """The runs of `simulate_topology`. It prints as a table; a notebook adds two figures.

    Examples:
        >>> import networkx as nx
        >>> from panmesh import simulate_topology
        >>> result = simulate_topology({"ring": nx.cycle_graph(5)}, {"rounds": 2})
        >>> len(result.rows), result.summary[0]["graph"]
        (10, 'ring')
    """

    def __init__(self, trials: Sequence[Trial]) -> None:
        self._trials = trials

    @property
    def runs(self) -> Sequence[Trial]:
        """The runs, in the order of `summary`. Each has its `graph`, `method`, `seed` and `nodes`.

        `mixing_matrix(t)` is the array [n, n] that round t has applied, in the order of `nodes`.
        `shares` has what each node counts in the consensus. With `keep_models=True`, `models` has
        each node's last weights, as a dict of arrays by name.
        """
        return self._trials

    @cached_property
    def rows(self) -> list[dict[str, Any]]:
        """A dict for each round that a peer has finished, ready for `pandas.DataFrame`.

        It has `graph`, `method`, `seed`, `round`, `node`, the true `cluster`, `accuracy` (0 to 1),
        `loss`, further metrics, `bag_precision`, `bag_recall`, and the `neighbours` that the peer
        averaged with. `virtual_s`, `bytes_sent` and `bytes_received` count from the start. On
        processes, `real_s` takes the place of `virtual_s`, and the laboratory has neither. The
        scores of a round that `evaluate_every` leaves out are None.

        Those scores are on the peer's own test set. `common_accuracy`, `common_loss` and so on are
        on the common one, or None if there is none. `consensus_distance` is the root mean square
        distance of the round's models from their mean, and `spectral_gap` (0 to 1) is the run's.
        """
        return [row for trial in self._trials for row in trial.rows()]

    @cached_property
    def summary(self) -> list[dict[str, Any]]:
        """A dict for each `graph`, `method` and `seed`.

        `mean` and `worst` are of the plan's `metric`, with each peer at its last round. It also has
        `bag_precision`, `bag_recall`, `virtual_s`, and, summed over the peers, `bytes_sent` and
        `rounds_missed`, the rounds in which they did not train. `common_mean` and `common_worst`
        are on the common test set. `consensus_distance` is the last round's, and `spectral_gap`
        the topology's. `least_share` and `largest_share` are of the consensus, from 0 to 1.
        `score_over_samples` is like `mean`, but counts each test sample once instead of each peer.
        It is None where that is not known.
        """
        return [trial.line() for trial in self._trials]

    @cached_property
    def figures(self) -> dict[str, Figure]:
        """The matplotlib figures by name.

        "scores" has the means on the peers' own test sets, and "peers" each peer of the first seed.
        "common" has the means on the common test set, and the consensus distance. "bytes" has the
        scores against the bytes sent so far. "graphs" draws the topologies.

        Each graph has its own panel. A figure is as wide as a paper's column or page, and
        `savefig("scores.pdf")` embeds its fonts as TrueType.
        """
        from simulations.experiments.topology import figures

        return {
            "scores": figures.scores_figure(self._trials),
            "peers": figures.peers_figure(self._trials),
            "graphs": figures.graphs_figure(self._trials),
            "common": figures.common_figure(self._trials),
            "bytes": figures.bytes_figure(self._trials),
        }

    @cached_property
    def _samples_differ(self) -> bool:
        """Whether some mean over all test samples reads otherwise than the mean over the peers."""
        number = headline_in(self._trials[0].summary).number
        known = [line for line in self.summary if line["score_over_samples"] is not None]
        return any(number(line["score_over_samples"]) != number(line["mean"]) for line in known)

    def _table(self) -> list[list[str]]:
        """Return the headings, and a line over the seeds of each graph and method."""
        headline = headline_in(self._trials[0].summary)
        scores = [headline.heading, *["all samples"] * self._samples_differ, "worst", "common"]
        clocks = [*filter(None, [self._trials[0].clock])]
        costs = ["rounds missed", *(clock.replace("_", " ") for clock in clocks), "sent"]
        table = [["graph", "method", *scores, "distance", "gap", "shares", *costs]]
        for setting, seeds in by_setting(self._trials).items():
            lines = [trial.line() for trial in seeds]
            over_samples = _spread(headline, [line["score_over_samples"] for line in lines])
            cells = [
                _spread(headline, [line["mean"] for line in lines]) + _mark(lines),
                *[over_samples] * self._samples_differ,
                headline.number(headline.worst(line["worst"] for line in lines)),
                _spread(headline, [line["common_mean"] for line in lines]),
                topology_text.significant(
                    headline.mean(line["consensus_distance"] for line in lines)
                ),
                topology_text.significant(headline.mean(line["spectral_gap"] for line in lines)),
                topology_text.share_range([trial.mixing.shares for trial in seeds]),
                f"{fmean(line['rounds_missed'] for line in lines):.0f}",
                *(f"{fmean(line[clock] for line in lines):.1f}" for clock in clocks),
                human_bytes(fmean(line["bytes_sent"] for line in lines)),
            ]
            table.append([*map(harmless_line, setting), *cells])
        return table

    def _notes(self) -> list[str]:
        """Return what the columns measure."""
        plan = self._trials[0].scenario.plan
        title = headline_in(self._trials[0].summary).title
        reported = [name for trial in self._trials for name in trial.summary.get("metrics", ())]
        common = f"each peer's {title} on {topology_text.common_test(plan)}"
        if all(line["common_mean"] is None for line in self.summary):
            common = topology_text.NO_COMMON_TEST
        graphs: dict[str, list[str]] = {}
        # The gap is of dpsgd's weights, so its run says best which these are.
        by_dpsgd = sorted(self._trials, key=lambda trial: trial.scenario.plan.method == "dpsgd")
        for name, trial in {trial.graph: trial for trial in by_dpsgd}.items():
            basis = f"with {topology_text.gap_basis(trial.scenario)}"
            is_known = trial.summary["spectral_gap"] is not None
            graphs.setdefault(basis if is_known else topology_text.NO_GAP, []).append(name)
        bases = [f"{basis} ({', '.join(names)})" for basis, names in graphs.items()]
        return [
            *self._line_notes(),
            f"{title}, worst: each peer on {topology_text.own_test(plan)}.",
            *[_OVER_SAMPLES] * self._samples_differ,
            f"common: {common}.",
            f"distance: {topology_text.DISTANCE}.",
            f"gap: the graph's spectral gap, {'; '.join(bases if len(bases) > 1 else graphs)}.",
            self._shares_note(),
            *self._count_note("rounds_diverged", "Rounds of single peers that diverged"),
            *self._count_note("messages_lost", "Messages that a peer awaited in vain"),
            "A peer that is away at the end counts with its last score.",
            *([app_text.OPTIMISTIC] if _mark(self.summary) else []),
            *filter(None, [app_text.differences_note(reported)]),
        ]

    def _line_notes(self) -> list[str]:
        """Return what each line runs, unless its name says all."""
        runs = {trial.method: describe(trial.variant) for trial in self._trials if trial.variant}
        return [harmless_line(f"{name}: {text}.") for name, text in runs.items() if text != name]

    def _count_note(self, key: str, title: str) -> list[str]:
        """Return a note with each setting's mean of a count in `summary`, unless all are 0."""
        counts = {
            f"{method} on {graph}": fmean(trial.line()[key] for trial in seeds)
            for (graph, method), seeds in by_setting(self._trials).items()
        }
        told = [f"{round(count, 1):g} of {setting}" for setting, count in counts.items() if count]
        return [f"{title}, in a run: {'; '.join(told)}."] if told else []

    def _shares_note(self) -> str:
        known = [trial for trial in self._trials if trial.mixing.shares is not None]
        if not known:
            return f"shares: {topology_text.NO_SHARES}."
        left_out = dict.fromkeys(
            name
            for trial in known
            for name in topology_text.beyond_shares(trial.scenario.plan, trial.metrics)
        )
        note = f"shares: {topology_text.shares_meaning([*left_out])}. Equal shares keep the mean."
        if len(known) < len(self._trials):
            note += f" A dash: {topology_text.NO_SHARES}."
        return note

    def __repr__(self) -> str:
        columns = []
        for place, column in enumerate(zip(*self._table(), strict=True)):
            pad = str.ljust if place < _TEXT_COLUMNS else str.rjust
            width = max(map(len, column))
            columns.append([pad(cell, width) for cell in column])
        lines = ["  ".join(line) for line in zip(*columns, strict=True)]
        notes = [textwrap.fill(note, 100, subsequent_indent="  ") for note in self._notes()]
        return harmless("\n".join([*lines, *notes]))

    def _repr_html_(self) -> str:
        from simulations.experiments.topology.figures import common_figure, scores_figure

        headings, *lines = self._table()
        body = "".join(_html_row(line, "td") for line in lines)
        pictures = {
            "The mean score on the common test set, and the consensus distance": common_figure,
            "The mean score over rounds, and over any time": scores_figure,
        }
        page = (
            f"<table><thead>{_html_row(headings, 'th')}</thead><tbody>{body}</tbody></table>"
            f"<p>{'<br>'.join(map(escape, self._notes()))}</p>"
        )
        for text, draw in pictures.items():
            png = base64.b64encode(draw(self._trials).png()).decode()
            page += f'<img src="data:image/png;base64,{png}" style="max-width: 100%" alt="{text}">'
        return page


def _mark(lines: Sequence[dict[str, Any]]) -> str:
    return max(app_text.mark(line.get("by_app")) for line in lines)


def _spread(headline: Headline, by_seed: Sequence[float | None]) -> str:
    means = [mean for mean in by_seed if mean is not None]
    return headline.spread(headline.mean(means), stdev(means) if len(means) > 1 else None)


def _html_row(cells: Sequence[str], tag: str) -> str:
    return "<tr>" + "".join(f"<{tag}>{escape(cell)}</{tag}>" for cell in cells) + "</tr>"
